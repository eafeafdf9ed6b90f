"""Counts the step of an optimizer, layer by layer."""

from __future__ import annotations

import weakref
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from torch import Tensor, nn
from torch.optim import Optimizer

from neuro_engine.trace import Engine, TensorClass, TensorCount, Trace, gradients_written, weights_updated


class LayerUpdate(NamedTuple):
    """What an optimizer changes in a layer: so many weights, for which it keeps so many moments."""

    name: str
    weights: int
    moments: int

    @classmethod
    def of(cls, name: str, parameters: Iterable[Tensor], optimizer: Optimizer) -> LayerUpdate:
        """The update of some parameters, after the optimizer's step."""
        weights = moments = 0
        for parameter in parameters:
            shapes = [getattr(value, "shape", None) for value in optimizer.state.get(parameter, {}).values()]
            weights += parameter.numel()
            moments += parameter.numel() * shapes.count(parameter.shape)
        return cls(name, weights, moments)


class RepeatedUpdate:
    """Counts the updates of some layers. It counts again only if a step differs from the one before."""

    def __init__(self, layers: Iterable[tuple[str, nn.Module]]) -> None:
        self._layers = {name: list(layer.parameters()) for name, layer in layers}
        self._parameters = [parameter for own in self._layers.values() for parameter in own]
        self._step_form: object = None
        self._counted: tuple[LayerUpdate, ...] = ()

    def count(self, optimizer: Optimizer) -> tuple[LayerUpdate, ...]:
        """The update of the parameters that have a gradient, after the optimizer's step."""
        state = optimizer.state
        kinds = [p.grad is not None and (p.shape, *map(type, state.get(p, {}).values())) for p in self._parameters]
        if (form := (weakref.ref(optimizer), kinds)) != self._step_form:
            self._step_form = form
            self._counted = tuple(
                LayerUpdate.of(name, [p for p in own if p.grad is not None], optimizer)
                for name, own in self._layers.items()
            )
        return self._counted


@dataclass(frozen=True, slots=True)
class Update:
    """Records an update in a trace that has the gradients of so many batches. It is a `neuro_engine.trace.Recorder`."""

    batches: int
    layers: tuple[LayerUpdate, ...]

    def __call__(self, trace: Trace, _: Sequence[int] = ()) -> None:
        """Record it now."""
        for name, weights, moments in self.layers:
            summed = sum(
                trace.count(synapse, Engine.WG).writes.get(TensorClass.WEIGHT_GRADIENT, TensorCount()).elements
                for synapse in (name, f"{name}.recurrent")
            )
            # No array computes the gradients of gains and biases, but they are written too
            if (others := weights * self.batches - summed) > 0:
                trace.record(name, Engine.WG, gradients_written(others))
            trace.record(name, Engine.UPDATE, weights_updated(weights, moments))
