"""Finds the linear layer in which a user's module ends, and reads its inputs for the last sums.

A module may call that layer once or in each time step, and may reduce the steps in several ways. So a trial gives the
layer random inputs, and looks for the way that explains the module's scores.
"""

from __future__ import annotations

import itertools
import math
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Any, Final, cast

import torch
from torch import Tensor, nn

from neuro_engine.layer_names import format_tensor_name
from neuro_engine.layers import Readout
from neurofed.errors import ConfigError
from workloads.base import Batch
from workloads.notices import warn_once
from workloads.torch_module.prepared import PreparedModule
from workloads.training.last_sums import LastLayer, weigh_time_steps

_MIN_LIMIT: Final = 64.0
_HEADROOM: Final = 16
"""Training may let the features grow by this factor before the sums clip them."""
_TOLERANCE: Final = 5e-3
"""The relative error of the scores that rounding to float16 can explain."""


@dataclass(frozen=True, slots=True)
class ModuleHead:
    """How a module's scores follow from the inputs of its last linear layer.

    Attributes:
        name: the layer's name in the network.
        batch_first: whether its input has the examples before the time steps.
        only_last_step: whether the scores are those of the last time step, and not of all.
        gain: as in `LastLayer`.
        limit: as in `LastLayer`.
    """

    name: str
    batch_first: bool
    only_last_step: bool
    gain: float = 1.0
    limit: float = _MIN_LIMIT

    def find_layer(self, model: nn.Module) -> LastLayer:
        """The layer in a copy of the network."""
        layer = cast("nn.Linear", model.get_submodule(self.name))
        return LastLayer(layer.weight, layer.bias, self.limit, self.gain)

    def compute_features(self, model: nn.Module, batch: Batch) -> Tensor:
        """(B, F) the layer's inputs, averaged over time as the scores weigh them."""
        layer = model.get_submodule(self.name)
        features = self.average_inputs(layer, _record_inputs(model, layer, batch)[0], batch.size)
        if features.abs().max() > self.limit:
            warn_once(f"last_sums: inputs of the last layer are clipped to ±{self.limit:g}: normalise them")
        return features

    def average_inputs(self, layer: nn.Module, inputs: Sequence[Tensor], examples: int) -> Tensor:
        """(B, F) from the inputs of the layer's calls."""
        if self.batch_first:
            steps = torch.cat([x.reshape(examples, -1, x.shape[-1]).transpose(0, 1) for x in inputs])
        else:
            steps = torch.cat([x.reshape(-1, examples, x.shape[-1]) for x in inputs])
        if self.only_last_step:
            leak = layer.spec.neuron.leak if isinstance(layer, Readout) else 0.0
            factors = leak ** torch.arange(len(steps), dtype=torch.float32).flip(0)
        else:
            factors = weigh_time_steps(layer, len(steps)) if isinstance(layer, Readout) else torch.ones(len(steps))
        return torch.einsum("t,tbf->bf", factors / factors.sum(), steps)


@torch.no_grad()
def find_head(prepared: PreparedModule) -> ModuleHead:
    """Find the last linear layer by trial.

    Raises:
        ConfigError: with the cause, if the module does not end in a linear layer that sums can refit.
    """
    model = prepared.adapted.build_network().eval()
    batch = prepared.draw_batch(prepared.adapted.call.fixed_batch or 8)
    name = _find_last_linear(model, batch)
    layer = cast("nn.Linear", model.get_submodule(name))
    if not name or len(layer.weight) != prepared.adapted.outputs:
        raise _create_error(prepared, "its scores come from neurons or another kind of layer")
    title = format_tensor_name(name)
    if obstacle := _find_obstacle(model, layer):
        raise _create_error(prepared, f"its layer {title} {obstacle}")
    real_inputs, _ = _record_inputs(model, layer, batch)
    layer.weight.normal_()  # small weights would hide a tanh or a softmax
    layer.bias.normal_()
    inputs, scores = _record_inputs(model, layer, batch, randomise=True)
    if any(x[..., 0].numel() % batch.size for x in inputs):
        raise _create_error(prepared, f"its layer {title} does not get all examples of a batch at once")
    for batch_first, only_last_step in itertools.product((False, True), repeat=2):
        head = ModuleHead(name, batch_first, only_last_step)
        features = head.average_inputs(layer, inputs, batch.size)
        if gain := _fit_gain(features @ layer.weight.float().cpu().T + layer.bias.cpu(), scores):
            largest = float(head.average_inputs(layer, real_inputs, batch.size).abs().max())
            limit = 2.0 ** math.ceil(math.log2(max(_MIN_LIMIT, _HEADROOM * largest)))  # equal on all machines
            return replace(head, gain=gain, limit=limit)
    raise _create_error(prepared, f"its scores are not the sum, the mean or the last time step of its layer {title}")


def _find_last_linear(model: nn.Module, batch: Batch) -> str:
    """The name of the linear layer that runs last; empty if there is none."""
    names: dict[nn.Module, str] = {x: name for name, x in model.named_modules() if isinstance(x, nn.Linear | Readout)}
    called = [""]
    with ExitStack() as hooks:
        for layer in names:
            hooks.enter_context(layer.register_forward_pre_hook(lambda part, _: called.append(names[part])))
        model(batch.inputs)
    return called[-1]


def _find_obstacle(model: nn.Module, layer: nn.Linear) -> str:
    """Why new values cannot replace a layer's weight and bias; empty if they can."""
    if not isinstance(layer.weight, nn.Parameter):
        return "computes its weight from other tensors"
    if not layer.weight.requires_grad:
        return "is frozen"
    if not (isinstance(layer.bias, nn.Parameter) and layer.bias.requires_grad):
        return "has no bias that trains"
    owners = Counter(id(x) for part in model.modules() for x in part.parameters(recurse=False))
    return "shares its weight with another layer" if owners[id(layer.weight)] > 1 else ""


def _record_inputs(
    model: nn.Module, layer: nn.Module, batch: Batch, *, randomise: bool = False
) -> tuple[list[Tensor], Tensor]:
    """The input of each call of a layer, and the model's scores. `randomise` replaces the inputs by random spikes."""
    inputs = []

    def record(_layer: nn.Module, arguments: tuple[Any, ...], named: dict[str, Any]) -> tuple[Any, dict[str, Any]]:
        x, *others = *arguments, *named.values()
        x = torch.randint_like(x, 2) if randomise else x
        inputs.append(x.to("cpu", torch.float32, copy=True))
        return (x, *others), {}

    with layer.register_forward_pre_hook(record, with_kwargs=True):
        scores = model(batch.inputs)
    return inputs, scores.float().cpu()


def _fit_gain(logits: Tensor, scores: Tensor) -> float:
    """The positive factor from logits to scores, or 0. An offset of all classes, as of a log-softmax, is allowed."""
    logits = logits - logits.mean(1, keepdim=True)
    scores = scores - scores.mean(1, keepdim=True)
    gain = float((logits * scores).sum() / logits.square().sum())
    return gain if gain > 0 and (scores - gain * logits).norm() <= _TOLERANCE * scores.norm() else 0.0


def _create_error(prepared: PreparedModule, cause: str) -> ConfigError:
    return ConfigError(
        f"last_sums: cannot refit {prepared.name}, because {cause}: end it in a plain nn.Linear or Readout, or remove "
        "last_sums"
    )
