"""The greedy mapping. From one load per layer, it gives a core whole layers or splits a layer over cores."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import accumulate

from neuro_engine.mapping.split import Split


@dataclass(frozen=True, slots=True)
class Stage:
    """A stage of the layer pipeline.

    Attributes:
        layers: one layer, or neighbours that share the stage's cores and take turns.
        cores: cores of one replica. Every layer of the stage is split over them, or over the first of them.
        load: sum of the layers' loads.
        replicas: number of copies of the stage. They take the micro-batches in turn.
        splits: how each layer is split over the cores; empty if only loads were given, and the split is even.
    """

    layers: tuple[str, ...]
    cores: int
    load: float
    replicas: int = 1
    splits: tuple[Split, ...] = ()

    @property
    def time(self) -> float:
        """Load of each core of the stage if the load is split evenly."""
        return self.load / (self.cores * self.replicas)


@dataclass(frozen=True, slots=True)
class CoreMapping:
    """The stages, in the order of the layers."""

    stages: tuple[Stage, ...]

    @property
    def bottleneck(self) -> float:
        """Load of the busiest core; 0.0 without layers."""
        return max((stage.time for stage in self.stages), default=0.0)

    @property
    def cores(self) -> int:
        """Number of cores in use."""
        return sum(stage.cores * stage.replicas for stage in self.stages)

    @property
    def balance(self) -> float:
        """Mean load of the cores in use, as a fraction of the busiest core's load; 1.0 if there is no load."""
        if not self.bottleneck:
            return 1.0
        return sum(stage.load for stage in self.stages) / (self.cores * self.bottleneck)


def map_layers(loads: Mapping[str, float], cores: int) -> CoreMapping:
    """Assign layers to cores so that the busiest core has as little load as possible.

    If there are enough cores for every layer, each spare core goes to the layer with the highest load per core. This is
    optimal for whole cores. If there are more layers than cores, neighbouring layers share a core. The layers are then
    cut into groups so that the largest load is smallest. A layer that is heavier than that is split over its own cores.

    Args:
        loads: the load of each layer in any unit, such as cycles, in the order of the network.
        cores: cores of the chip.

    Raises:
        ValueError: if there is no core, or a load is negative or not finite.
    """
    if cores < 1:
        raise ValueError(f"expected at least one core, got {cores}")
    for layer, load in loads.items():
        if not (load >= 0 and math.isfinite(load)):
            raise ValueError(f"layer {layer!r}: expected a finite load of at least 0, got {load}")
    return CoreMapping(_split_layers(loads, cores) if len(loads) <= cores else _partition(loads, cores))


def _split_layers(loads: Mapping[str, float], cores: int) -> tuple[Stage, ...]:
    """Give every layer its own cores."""
    shares = dict.fromkeys(loads, 1)
    per_core = dict(loads)
    for _ in range(cores - len(loads) if any(loads.values()) else 0):
        busiest = max(per_core, key=per_core.__getitem__)
        shares[busiest] += 1
        per_core[busiest] = loads[busiest] / shares[busiest]
    return tuple(Stage((layer,), shares[layer], load) for layer, load in loads.items())


def _partition(loads: Mapping[str, float], cores: int) -> tuple[Stage, ...]:
    """Fewer cores than layers: find the smallest limit on a core's load that `cores` cores can keep."""
    # The best limit is the load of a run of neighbours, or an even part of a single layer.
    values = tuple(loads.values())
    runs = {run for start in range(len(values)) for run in accumulate(values[start:])}
    shares = {load / count for load in values for count in range(1, cores + 1)}
    floor = sum(values) / cores * (1 - 1e-9)  # no limit below the mean is possible; 1e-9 allows for rounding errors
    limits = sorted(limit for limit in runs | shares if limit >= floor and limit > 0) or [1.0]
    fits = bisect_left(limits, True, key=lambda limit: sum(stage.cores for stage in _pack(loads, limit)) <= cores)
    return _pack(loads, limits[fits])


def _pack(loads: Mapping[str, float], limit: float) -> tuple[Stage, ...]:
    """Fill one core after the other up to `limit`. This needs the fewest cores."""
    stages: list[Stage] = []
    for layer, load in loads.items():
        last = stages[-1] if stages else None
        if last and last.cores == 1 and last.load + load <= limit:
            stages[-1] = Stage((*last.layers, layer), 1, last.load + load)
        else:
            # 1e-12 allows for rounding errors: load / (load / n) may be just above n.
            stages.append(Stage((layer,), max(1, math.ceil(load / limit * (1 - 1e-12))), load))
    return tuple(stages)
