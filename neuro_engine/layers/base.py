"""Common parts of all layers: parameters for the engines, checks of the input, and whether it is spikes or values."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from typing import Protocol, runtime_checkable

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.deferred import DeferredReads
from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.prepared import forget_weights
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import is_exporting, kernels_of
from neuro_engine.neuron import LIF
from neuro_engine.precision import FP32, Precision
from neuro_engine.surrogate import Surrogate
from neuro_engine.synapse import Synapse
from neuro_engine.trace import Trace

LEAK_KEYS = ("leak_logit", "raw_leak", "leak_tau")
"""The names under which a layer may store its learned leak. It has at most one of them."""
StateVariables = dict[str, Tensor]
"""The state of a layer after a time step, by name. Each tensor is (B, ...). A variable that is missing is 0."""


@mark_engine_module
class TemporalLayer(nn.Module):
    """A layer whose time steps depend on each other. `keep_state`, `record_membranes` and `Masked` act on it."""

    _kept: dict[nn.Module, StateVariables] | None = None
    _membranes: dict[str, Tensor] | None = None
    _mask: Tensor | None = None

    @property
    def _watched(self) -> bool:
        return self._kept is not None or self._membranes is not None

    def _variables(self, x: Tensor) -> StateVariables:
        """The state with which the input (T, B, ...) begins. The layer updates it."""
        if self._kept is None:
            return {}
        state = self._kept.setdefault(self, {})
        if other := {len(variable) for variable in state.values()} - {int(x.shape[1])}:
            raise ValueError(
                f"keep_state: expected a batch of {other.pop()} as in the call before, got {x.shape[1]}: call reset() "
                f"of the state before a new sequence"
            )
        return state


def apply_mask(x: Tensor, mask: Tensor | None) -> Tensor:
    """Set (T, B, ...) to 0 where the mask (T, B) is False. What is already reduced over time does not change."""
    if mask is None or len(x) != len(mask):
        return x
    return x.where(mask.view(*mask.shape, *[1] * (x.dim() - 2)), 0.0)


def read_leak(logit: Tensor | None, raw: Tensor | None, tau: Tensor | None) -> Tensor | None:
    """A layer's learned leak. Converted neurons may learn a raw leak that is clamped to 0..1, or a time constant."""
    if logit is not None:
        return torch.sigmoid(logit)
    if tau is not None:
        return torch.exp(-1 / tau)
    return None if raw is None else torch.clamp(raw, 0.0, 1.0)


def mean_over_time(x: Tensor, mask: Tensor | None) -> Tensor:
    """The mean of (T, B, ...) over the time steps where the mask (T, B) is True."""
    return x.mean(0) if mask is None else apply_mask(x, mask).sum(0) / apply_mask(x.new_ones(x.shape), mask).sum(0)


@mark_engine_module
class EngineLayer(TemporalLayer):
    """A layer that runs on the engines. A network sets its name, and its trace while `recording`.

    Args:
        synapse: the linear map.
        neuron: the neuron's parameters.
        surrogate: the surrogate gradient of the spike; None for a readout.
        analog_input: True if the input is analog values, not spikes.

    Attributes:
        precision: the number format in which the engines store values.
        input_spikes: most spikes of an input in a step; 1 also for values. A network sets it.
    """

    precision: Precision = FP32
    input_spikes: int = 1
    _has_constant_buffers: bool = False

    def __init__(self, synapse: Synapse, neuron: LIF, surrogate: Surrogate | None, analog_input: bool) -> None:
        super().__init__()
        self.synapse, self.neuron, self.surrogate, self.analog_input = synapse, neuron, surrogate, analog_input
        self.name = type(self).__name__
        self.trace: Trace | None = None
        self._deferred: DeferredReads | None = None

    @property
    def spec(self) -> LayerSpec:
        """The layer's parameters for the engines."""
        return LayerSpec(
            self.name, self.synapse, self.neuron, self.surrogate, self.analog_input, self.trace, self.precision,
            self._deferred, self.input_spikes,
        )  # fmt: skip

    def describe(self) -> LayerSpec:
        """`spec` without what changes from step to step, so that a plan can be kept for it."""
        return LayerSpec(
            self.name, self.synapse, self.neuron, self.surrogate, self.analog_input, None, self.precision, None,
            self.input_spikes,
        )  # fmt: skip

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. The output is spikes, except that of a readout, and numbers of spikes."""
        self.analog_input |= values
        return self.surrogate is None or self.neuron.max_spikes > 1

    @property
    def _stepwise(self) -> bool:
        """True if the neurons need what `run_neuron` does not do."""
        return self.neuron.learn_threshold or self._watched or is_exporting()

    @property
    def _has_more_state(self) -> bool:
        """True if the neurons have more than a membrane with a fixed leak."""
        return bool(self.neuron.synapse_leak or self.neuron.adaptation or self.neuron.learn_leak)

    def _can_prepare(self, x: Tensor, weight: Tensor) -> bool:
        """True if prepared weights serve this call. Otherwise they are freed."""
        learns = torch.is_grad_enabled() and (
            x.requires_grad or weight.requires_grad or any(p.requires_grad for p in self.parameters())
        )
        plain = not (learns or self.precision.stochastic or torch.float64 in (x.dtype, weight.dtype) or is_exporting())
        if plain and kernels_of(weight) is native:
            return True
        forget_weights(self)
        return False

    @property
    def _whole(self) -> bool:
        """True if nothing happens between synapse and neurons, so that the engines can run both in one call."""
        return not self._stepwise and self._mask is None

    def _record(self, membrane: Tensor) -> None:
        if self._membranes is not None:
            self._membranes[self.name] = membrane


def engine_layers(module: nn.Module) -> Iterator[tuple[str, EngineLayer]]:
    """The layers of a module that run on the engines, also nested ones, with their dotted names."""
    for name, layer in module.named_modules():
        if isinstance(layer, EngineLayer):
            yield name, layer


def counting_into(
    layers: Iterable[tuple[str, EngineLayer]], trace: Trace | None, deferred: DeferredReads
) -> AbstractContextManager[None]:
    """Context manager: the layers count into `trace`, and their numbers on a GPU wait in `deferred`."""
    return _Counting(layers, trace, deferred)


class _Counting:
    """A generator, or setting a module's attributes, would take as long as the prediction of a small network."""

    def __init__(self, layers: Iterable[tuple[str, EngineLayer]], trace: Trace | None, deferred: DeferredReads) -> None:
        self._before = [(layer.__dict__, layer.trace, layer._deferred) for _, layer in layers]
        self._trace = trace
        self._deferred = deferred

    def __enter__(self) -> None:
        for attributes, _, _ in self._before:
            attributes["trace"] = self._trace
            attributes["_deferred"] = self._deferred

    def __exit__(self, *_: object) -> None:
        for attributes, trace, deferred in self._before:
            attributes["trace"] = trace
            attributes["_deferred"] = deferred


@runtime_checkable
class PropagatesInputKind(Protocol):
    """A module that can tell whether its output is spikes or values."""

    def follow(self, values: bool) -> bool:
        """Tell the module whether its input is values (True) or spikes (False). Returns the same for its output."""
        ...


def follow(module: nn.Module, values: bool) -> bool:
    """Call `follow` of any module. Without that method its output counts as values, so that no cost is left out."""
    if isinstance(module, PropagatesInputKind):
        return module.follow(values)
    if isinstance(module, nn.Sequential):
        for layer in module:
            values = follow(layer, values)
        return values
    return values if isinstance(module, nn.Identity) else True


def check_input(name: str, x: Tensor, *features: int | str) -> None:
    """Raise an error unless the input is (T, B, *features) with at least one time step and one sample.

    Args:
        name: the layer's name for the message.
        x: the input.
        features: the axes after time and batch. A name allows any size.

    Raises:
        ValueError: if the shape is wrong; the message has the expected shape.
    """
    fits = x.dim() == 2 + len(features) and min(x.shape[:2]) >= 1
    if not fits or any(isinstance(f, int) and f != side for f, side in zip(features, x.shape[2:], strict=True)):
        wanted = ", ".join(str(f) for f in ("T", "B", *features))
        raise ValueError(f"{name}: expected an input ({wanted}) with T and B at least 1, got {tuple(x.shape)}")


def check_sequence(name: str, x: Tensor) -> None:
    """Raise a ValueError unless the input is (T, B, ...) with at least one time step and one sample."""
    if x.dim() < 3 or not min(x.shape[:2]):
        raise ValueError(f"{name}: expected an input (T, B, ...) with T and B at least 1, got {tuple(x.shape)}")
