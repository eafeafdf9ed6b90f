"""Searches for the mapping with the fewest cycles in closed form."""

from __future__ import annotations

import heapq
import math
from dataclasses import replace
from functools import lru_cache

import numpy as np

from neuro_engine.mapping.closed_form import (
    Array,
    MappingSetup,
    StageCosts,
    Work,
    build_stage,
    estimate_cycles,
    stage_costs,
)
from neuro_engine.mapping.greedy import CoreMapping, map_layers


@lru_cache(maxsize=1024)
def greedy_mapping(work: Work, setup: MappingSetup) -> CoreMapping:
    """The mapping of `map_layers` for the load of each layer's slowest engine, without replicas."""
    stages, first = [], 0
    for greedy_stage in map_layers({layer.name: layer.load for layer in work}, setup.cores).stages:
        last = first + len(greedy_stage.layers)
        stages.append(build_stage(work[first:last], greedy_stage.cores, 1, setup))
        first = last
    return CoreMapping(tuple(stages))


@lru_cache(maxsize=1024)
def search_mapping(work: Work, setup: MappingSetup) -> CoreMapping:
    """Find the mapping with the lowest `estimate_cycles` among all pipelines of contiguous stages.

    A stage is a run of layers on n replicas of k cores. The search covers every division into stages with every k and
    n. `greedy_mapping` is one of them, so the result is never worse than `greedy_mapping`.

    `estimate_cycles` is a sum over the stages (fill) plus a maximum (steady). For a given limit on the maximum, dynamic
    programming over layers and cores finds the smallest sum. Branch and bound finds the best limit. The result is exact
    if all weights fit the buffers. If not, the refetches are a second sum, and the best of three mappings is returned:
    one that ignores refetches, one that adds them to the fill (both within 1 % of the best), and the greedy one.

    Args:
        work: the layers, in the order of the network.
        setup: the chip and how the batch runs. Some cores may stay without work.
    """
    if not work:
        return CoreMapping(())
    costs = stage_costs(work, setup)
    objectives = [costs]
    if costs.refetch.any():
        objectives.append(replace(costs, fill=costs.fill + costs.refetch))
    gap = 0.01 if len(objectives) > 1 else 0.0
    candidates = [_best_pipeline(work, objective, setup, gap) for objective in objectives] + [
        greedy_mapping(work, setup)
    ]
    return min(candidates, key=lambda mapping: estimate_cycles(work, mapping, setup).cycles)


def _best_pipeline(work: Work, costs: StageCosts, setup: MappingSetup, gap: float) -> CoreMapping:
    """The mapping with the smallest sum of fill and steady part, or one within the fraction `gap` of it."""
    limit = _best_limit(costs, setup.cores, gap)
    return CoreMapping(
        tuple(
            build_stage(work[first : last + 1], *costs.shapes[shape], setup)
            for first, last, shape in _best_stages(costs, limit, setup.cores)
        )
    )


def _best_limit(costs: StageCosts, cores: int, gap: float) -> float:
    """Find the limit on the steady part with the smallest sum of limit and fill.

    With a higher limit the fill can only get smaller. For all limits between two known ones, the sum is therefore at
    least the lower limit plus the fill at the upper one. If that is no better than the best known sum, none of them is
    tried.
    """
    limits = np.unique(costs.steady[np.isfinite(costs.fill)])
    fills = {-1: math.inf, len(limits) - 1: _min_fill(costs, limits[-1], cores)}
    best, chosen = fills[len(limits) - 1] + limits[-1], len(limits) - 1
    between = [(0.0, -1, len(limits) - 1)]  # smallest possible sum, and the positions of two known limits
    while between:
        bound, low, high = heapq.heappop(between)
        if bound >= best * (1 - gap) or high - low < 2:
            continue
        middle = (low + high) // 2
        fills[middle] = _min_fill(costs, limits[middle], cores)
        if fills[middle] + limits[middle] < best:
            best, chosen = fills[middle] + limits[middle], middle
        for start, end in ((low, middle), (middle, high)):
            heapq.heappush(between, (limits[start + 1] + fills[end], start, end))
    return float(limits[chosen])


def _min_fill(costs: StageCosts, limit: float, cores: int) -> float:
    return float(_fill_tables(costs, limit, cores)[0][-1, cores])


def _fill_tables(costs: StageCosts, limit: float, cores: int) -> tuple[Array, Array]:
    """The smallest fill of the first layers by number of cores, and that of each run of layers by exact number."""
    totals = np.array([k * n for k, n in costs.shapes])
    allowed = np.where(costs.steady <= limit, costs.fill, math.inf)
    runs = np.minimum.reduceat(allowed, np.flatnonzero(np.diff(totals, prepend=0)), axis=2)
    layers = len(runs)
    table = np.full((layers + 1, cores + 2), math.inf)  # the last column stands for a negative number of cores
    table[0, : cores + 1] = 0.0
    left = _remaining_cores(cores)
    for last in range(layers):
        options = table[: last + 1, left] + runs[: last + 1, last, None, :]
        table[last + 1, : cores + 1] = options.min(axis=(0, 2))
    return table, runs


@lru_cache(maxsize=64)
def _remaining_cores(cores: int) -> np.ndarray[tuple[int, int], np.dtype[np.int_]]:
    """Cores that are left: of a number of cores (rows) after a stage takes one, two, ... (columns)."""
    left = np.arange(cores + 1)[:, None] - np.arange(1, cores + 1)
    return np.where(left < 0, cores + 1, left)


def _best_stages(costs: StageCosts, limit: float, cores: int) -> list[tuple[int, int, int]]:
    """First layer, last layer and shape of each stage, with the smallest fill within the limit."""
    table, runs = _fill_tables(costs, limit, cores)
    left = _remaining_cores(cores)
    stages: list[tuple[int, int, int]] = []
    last = len(runs) - 1
    while last >= 0:
        options = table[: last + 1, left[cores]] + runs[: last + 1, last]
        first, taken = (int(place) for place in np.unravel_index(np.argmin(options), options.shape))
        total = taken + 1
        fitting = [
            place
            for place, (k, n) in enumerate(costs.shapes)
            if k * n == total and costs.steady[first, last, place] <= limit
        ]
        stages.append((first, last, min(fitting, key=lambda place: float(costs.fill[first, last, place]))))
        last, cores = first - 1, cores - total
    return stages[::-1]
