"""A spiking layer with a residual connection: a skip is added to its current, which can be the next layer's skip.

J[t] = W * s_in[t] + b + skip[t]        the current of the neurons
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine.engines import whole_layer
from neuro_engine.engines.forward import LayerSpec, neuron_forward, synapse_forward
from neuro_engine.engines.function import run_neuron, run_synapse
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.operand import is_constant
from neuro_engine.engines.prepared import PreparedWeights
from neuro_engine.engines.storage import round_weights

_Gradients = tuple[Tensor | None, Tensor | None, Tensor | None, Tensor | None, None]


class _ResidualLayer(torch.autograd.Function):
    """The whole layer, with one kernel call for BP and WG."""

    @staticmethod
    def forward(
        ctx: Any, x: Tensor, weight: Tensor, bias: Tensor | None, skip: Tensor | None, spec: LayerSpec
    ) -> tuple[Tensor, Tensor]:
        weight = round_weights(weight, spec.precision, spec.deferred)
        current, operand = synapse_forward(x, weight, bias, spec)
        if skip is not None:
            current.add_(skip)
        spikes, membrane = neuron_forward(current, spec)
        ctx.save_for_backward(weight, membrane, *operand.tensors())
        ctx.spec, ctx.operand = spec, operand.without_tensors()
        ctx.set_materialize_grads(False)
        return spikes, current

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad_spikes: Tensor | None, grad_current: Tensor | None) -> _Gradients:
        weight, membrane, *saved = ctx.saved_tensors
        operand, wanted = ctx.operand.with_tensors(tuple(saved)), ctx.needs_input_grad
        grad_x, grad_weight, result = whole_layer.run_backward(
            torch.zeros_like(membrane) if grad_spikes is None else grad_spikes,
            membrane, weight, operand, ctx.spec, (*wanted[:2], False), grad_current,
            total=wanted[3] or grad_current is not None,
        )  # fmt: skip
        order, grad_bias, grad_skip = _memory_order(grad_current), None, None
        if wanted[2]:
            grad_bias = ctx.spec.synapse.bias_gradient(result.gradient.to(torch.float32, memory_format=order))
        if wanted[3]:
            assert result.total is not None
            grad_skip = result.total.flatten(0, 1).to(torch.float32, memory_format=order).view(membrane.shape)
        return grad_x, grad_weight, grad_bias, grad_skip, None


def _memory_order(grad: Tensor | None) -> torch.memory_format:
    """The order in memory of a sum that begins with `grad`. Torch adds up the bias's gradient in this order."""
    planar = grad is not None and grad.dim() == 5 and grad.stride(2) > grad.stride(4)
    return torch.contiguous_format if planar else torch.preserve_format


def run_residual(
    x: Tensor, weight: Tensor | PreparedWeights, bias: Tensor | None, skip: Tensor | None, spec: LayerSpec
) -> tuple[Tensor, Tensor]:
    """Run a spiking layer on the engines, differentiably. It equals `run_synapse`, an addition and `run_neuron`.

    Args:
        x: input (T, B, ...).
        weight: weights of the synapse.
        bias: bias current per output channel, or None.
        skip: added to the current (T, B, ...), or None.
        spec: the layer.

    Returns:
        The spikes, and the current of the neurons (T, B, ...).
    """
    single = isinstance(weight, Tensor) and all(t is None or t.dtype == torch.float32 for t in (weight, bias, skip))
    if single and whole_layer.accepts(x, spec) and not is_constant(x):
        outputs: tuple[Tensor, Tensor] = _ResidualLayer.apply(x, weight, bias, skip, spec)  # type: ignore[no-untyped-call]
        return outputs
    current = run_synapse(x, weight, bias, spec)
    if skip is not None:
        # A new tensor costs more than the addition: its pages must be cleared, and it may get the skip's layout.
        is_own = isinstance(weight, PreparedWeights) and current.stride(0) > 0 and not skip.requires_grad
        fits = (skip.shape, skip.dtype) == (current.shape, current.dtype)
        current = current.add_(skip) if is_own and fits else current + skip
    return run_neuron(current, spec), current
