"""State that lasts from one call of a network to the next, and recordings of membranes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from torch import Tensor, nn

from neuro_engine.layers.base import StateVariables, TemporalLayer, engine_layers


class KeptState:
    """The state of all layers of a network between two calls."""

    def __init__(self) -> None:
        self._layers: dict[nn.Module, StateVariables] = {}

    def reset(self) -> None:
        """Begin a new sequence: all state is 0 at the next call."""
        self._layers.clear()

    def detach(self) -> None:
        """Keep the state, but let no gradient flow back to earlier calls (truncated back-propagation through time)."""
        for variables in self._layers.values():
            variables.update({name: x.detach() for name, x in variables.items()})


@contextmanager
def override_attribute(modules: Iterable[nn.Module], attribute: str, value: object) -> Iterator[None]:
    """Context manager: sets an attribute of the modules that are `TemporalLayer`."""
    before = {part: getattr(part, attribute) for part in modules if isinstance(part, TemporalLayer)}
    for part in before:
        setattr(part, attribute, value)
    try:
        yield
    finally:
        for part, old in before.items():
            setattr(part, attribute, old)


@contextmanager
def keep_state(network: nn.Module, state: KeptState | None = None) -> Iterator[KeptState]:
    """Context manager: each call of the network continues the sequence of the call before.

    `ParallelNeurons` need `sliding=True` for this.

    Args:
        network: a network or a layer.
        state: the state of an earlier context, to continue its sequence.
    """
    state = state or KeptState()
    with override_attribute(network.modules(), "_kept", state._layers):
        yield state


@contextmanager
def record_membranes(network: nn.Module, names: Iterable[str] | None = None) -> Iterator[dict[str, Tensor]]:
    """Context manager: yields the membranes before the reset (T, B, ...) of the last call, by the layer's name.

    They are differentiable, so a loss can use them.

    While gradients are enabled, recorded neurons run step by step in torch, which is slower. Gated layers have no
    membrane to record.

    Args:
        network: a `SpikingNetwork`, or a single layer.
        names: the layers to record, by their names in a trace; None for all.

    Raises:
        ValueError: if there is no layer of a name, or several layers have the same.
    """
    layers = [layer for _, layer in engine_layers(network)]
    known = [layer.name for layer in layers]
    if len(set(known)) < len(known):
        raise ValueError(f"the layers' names {known} are not unique; put the layers into a SpikingNetwork")
    wanted = set(known if names is None else names)
    if unknown := wanted.difference(known):
        raise ValueError(f"no layers named {sorted(unknown)}; the layers are {known}")
    membranes: dict[str, Tensor] = {}
    with override_attribute((layer for layer in layers if layer.name in wanted), "_membranes", membranes):
        yield membranes
