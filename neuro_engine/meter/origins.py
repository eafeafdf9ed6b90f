"""Where a tensor comes from: which synapses, neurons or parameters have flowed into it since the last product."""

from __future__ import annotations

import weakref
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple

from torch import Tensor


class NeuronsId(NamedTuple):
    """Tells neurons apart. Calls with the same id are time steps.

    Attributes:
        module: name of the module that fires.
        site: the place in its code that applies the threshold; empty if the whole module is the neurons.
        sources: the layers whose current the neurons receive.
    """

    module: str
    site: tuple[int, ...]
    sources: frozenset[str]


class WeightId(NamedTuple):
    """A parameter. A tensor that is computed from several has the name of the largest."""

    size: int
    name: str


@dataclass(frozen=True, slots=True, eq=False)
class Origin:
    """What has flowed into a tensor. Use `make_origin`, which returns one object for equal arguments.

    Attributes:
        currents: the layers whose products it contains.
        spikes: the neurons whose spikes it contains.
        is_input: whether it contains the network's input.
        weight: its parameter, if it depends on nothing of the above.
        is_pooled: whether its spikes have passed a pool.
        averaged_spike: the value of one spike before a pool or a mean has averaged it; 0 if none has.
    """

    currents: frozenset[str] = frozenset()
    spikes: frozenset[NeuronsId] = frozenset()
    is_input: bool = False
    weight: WeightId | None = None
    is_pooled: bool = False
    averaged_spike: float = 0.0

    @property
    def is_computed(self) -> bool:
        """Whether a layer has contributed to it."""
        return bool(self.currents or self.spikes)

    @property
    def is_signal(self) -> bool:
        """Whether it depends on the examples."""
        return self.is_input or self.is_computed

    def find_unfired_currents(self) -> frozenset[str]:
        """The currents that have passed no neurons. A surrogate gradient mixes a current into its own spikes."""
        return self.currents.difference(*(neurons.sources for neurons in self.spikes))


make_origin = lru_cache(maxsize=4096)(Origin)
UNKNOWN = Origin()
INPUT = Origin(is_input=True)


@lru_cache(maxsize=4096)
def join_origins(a: Origin, b: Origin) -> Origin:
    """The origin of a tensor that is computed from two others."""
    if a.is_signal and b.is_signal:
        pooled = a.is_pooled or b.is_pooled, max(a.averaged_spike, b.averaged_spike)
        return make_origin(a.currents | b.currents, a.spikes | b.spikes, a.is_input or b.is_input, None, *pooled)
    if a.is_signal or b.weight is None:
        return b if b.is_signal and not a.is_signal else a
    return a if a.weight is not None and a.weight > b.weight else b


class OriginTable:
    """The origins of living tensors. It neither marks a tensor nor keeps it alive."""

    def __init__(self) -> None:
        # Two tables, because a tuple for each tensor would keep the garbage collector busy
        self._tensors: dict[int, weakref.ref[Tensor]] = {}
        self._origins: dict[int, Origin] = {}

    def get(self, value: object) -> Origin:
        """The origin of one tensor; `UNKNOWN` for anything else."""
        key = id(value)
        return self._origins[key] if key in self._tensors and self._tensors[key]() is value else UNKNOWN

    def join(self, values: Any) -> Origin:
        """The origin of what is computed from some arguments, which may be lists of tensors."""
        joined, tensors = UNKNOWN, self._tensors
        for value in values:  # it repeats `get`, because it runs for each function that a module calls
            key = id(value)
            if key in tensors and tensors[key]() is value:
                origin = self._origins[key]
            elif type(value) is tuple or type(value) is list:
                origin = self.join(value)
            else:
                continue
            if joined is UNKNOWN:
                joined = origin
            elif origin is not joined and origin is not UNKNOWN:
                joined = join_origins(joined, origin)
        return joined

    def set(self, value: object, origin: Origin) -> None:
        """Give an origin to a tensor, or to those of a tuple or list."""
        if type(value) is Tensor or isinstance(value, Tensor):
            key = id(value)
            self._tensors[key] = weakref.ref(value)
            self._origins[key] = origin
        elif isinstance(value, tuple | list):
            for part in value:
                self.set(part, origin)
