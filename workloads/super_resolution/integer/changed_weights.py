"""Layers whose parameters are a change of converted weights.

A step adds the changes of all layers in one node of autograd. A few nodes for each would take longer than their sums.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine.built_in import mark_workload_module
from workloads.super_resolution.integer.graph import GraphConv


class Conversion(NamedTuple):
    """What a layer's parameters change, and their units.

    Attributes:
        base_weight: (O, I, K, K), for parameters of 0.
        base_bias: (O,), for parameters of 0.
        tap_gains: (O, I, K, K), the unit of each weight's change.
        output_gain: (O,), the unit of each bias's change.
        bias_centring: (I K K,). An output's parameters times this are added to the change of its bias.
        tap_centring: (I K K, K K). The same, for the weights of the last input, in the unit of the bias.
    """

    base_weight: Tensor
    base_bias: Tensor
    tap_gains: Tensor
    output_gain: Tensor
    bias_centring: Tensor | None = None
    tap_centring: Tensor | None = None


@mark_workload_module
class ChangedConv(GraphConv):
    """Its parameters begin as 0. It has the tensors of a `Conversion` as buffers."""

    def hold_conversion(self, conversion: Conversion) -> None:
        """Keep its tensors. The gains are kept for each tap, because torch broadcasts slowly over so few."""
        torch.nn.init.zeros_(self.weight)
        whole = conversion._replace(tap_gains=conversion.tap_gains.expand_as(self.weight).contiguous())
        for name, tensor in whole._asdict().items():
            self.register_buffer(name, tensor, persistent=False)

    def get_conversion(self) -> Conversion:
        """The tensors, on the layer's device."""
        tensors: list[Any] = [self._buffers[name] for name in Conversion._fields]
        return Conversion(*tensors)

    def synapse_weights(self) -> tuple[Tensor, Tensor]:
        return _add_changes([self])[self]


def list_synapse_weights(convs: Iterable[GraphConv]) -> list[tuple[Tensor, Tensor]]:
    """The `synapse_weights` of each layer."""
    convs = list(convs)
    # All results of a node need a gradient if one does, so frozen layers stay apart
    together = _add_changes([conv for conv in convs if isinstance(conv, ChangedConv) and conv.weight.requires_grad])
    return [together.get(conv) or conv.synapse_weights() for conv in convs]


def _add_changes(convs: Sequence[ChangedConv]) -> dict[GraphConv, tuple[Tensor, Tensor]]:
    if not convs:
        return {}
    parameters = [*(conv.weight for conv in convs), *(conv.bias for conv in convs)]
    results = _AddChanges.apply([conv.get_conversion() for conv in convs], *parameters)  # type: ignore[no-untyped-call]
    return {conv: (results[n], results[len(convs) + n]) for n, conv in enumerate(convs)}


class _AddChanges(torch.autograd.Function):
    """From the parameters to what the synapses use. Both are the weights of all layers, and then their biases."""

    @staticmethod
    def forward(ctx: Any, conversions: list[Conversion], *parameters: Tensor) -> tuple[Tensor, ...]:
        ctx.conversions = conversions
        weights, biases = [], []
        for of, change, bias in zip(conversions, parameters, parameters[len(conversions) :], strict=False):
            weights.append(weight := of.base_weight.addcmul(change, of.tap_gains))
            if of.tap_centring is not None:
                weight.flatten(2)[:, -1].addcmul_(change.flatten(1).mm(of.tap_centring), of.output_gain[:, None])
            centred = bias if of.bias_centring is None else bias.addmv(change.flatten(1), of.bias_centring)
            biases.append(of.base_bias.addcmul(centred, of.output_gain))
        return *weights, *biases

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, *grads: Tensor) -> tuple[Tensor | None, ...]:
        weight_grads, bias_grads = [], []
        for of, grad, of_bias in zip(ctx.conversions, grads, grads[len(ctx.conversions) :], strict=False):
            weight_grads.append(weight_grad := (grad * of.tap_gains).contiguous())
            bias_grads.append(bias_grad := of_bias * of.output_gain)
            if of.tap_centring is not None:
                weight_grad.flatten(1).addmm_(grad.flatten(2)[:, -1] * of.output_gain[:, None], of.tap_centring.T)
            if of.bias_centring is not None:
                weight_grad.flatten(1).addcmul_(bias_grad[:, None], of.bias_centring)
        return None, *weight_grads, *bias_grads
