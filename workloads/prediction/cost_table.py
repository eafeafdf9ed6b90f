"""The time and energy of many predictions of one network. The cost model would take longer than a small network."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final, NamedTuple

from neuro_engine.chip import Chip
from neuro_engine.cost import cost, list_loads
from neuro_engine.cost.cycles import EngineLoad, describe_step
from neuro_engine.geometry import Geometry
from neuro_engine.mapping import MappingSetup
from neuro_engine.mapping.plan import PredictionTimer
from neuro_engine.trace import Engine, EngineCount, Trace
from workloads.prediction.chip_cost import prediction_cost

_GRID_BITS: Final = 5
"""A table has the numbers of operations with this many significant bits. Neighbours differ by 3 to 6 %."""


class PredictionCost(NamedTuple):
    """The modelled time of the chip, and the energy of the chip and its DRAM."""

    chip_s: float
    energy_j: float


class _LayerTable:
    """A layer's cycles and energy without DRAM, by its executed operations. An entry is computed when it is needed."""

    def __init__(self, count: EngineCount, shape: Geometry | None, chip: Chip) -> None:
        self._count = replace(count, reads={}, writes={})
        self._shape = shape
        self._chip = chip
        self._entries: dict[int, tuple[int, float]] = {}

    def interpolate(self, ops: int) -> tuple[int, float]:
        spacing = 1 << max(0, ops.bit_length() - _GRID_BITS)
        low = ops - ops % spacing
        high = min(low + spacing, self._count.dense_ops)
        if not low < ops < high:
            return self._look_up(ops)
        low_cycles, low_j = self._look_up(low)
        high_cycles, high_j = self._look_up(high)
        share = (ops - low) / (high - low)
        return round(low_cycles + share * (high_cycles - low_cycles)), low_j + share * (high_j - low_j)

    def _look_up(self, ops: int) -> tuple[int, float]:
        if ops not in self._entries:
            trace = Trace()
            trace.steps = trace.samples = 1
            trace.record("layer", Engine.FP, replace(self._count, executed_ops=ops))
            if self._shape:
                trace.describe("layer", self._shape)
            modelled = cost(trace, self._chip)
            self._entries[ops] = modelled.engine_cycles.get(Engine.FP, 0), modelled.energy_j
        return self._entries[ops]


class CostTable:
    """Interpolates `prediction_cost` for single examples.

    Examples of one shape differ only in each layer's executed operations. The energy is linear in them, and so it is
    exact. The time is within 2 %. No result depends on the examples before it.
    """

    def __init__(self, chip: Chip) -> None:
        self._chip = chip
        self._shapes: object = None
        self._layers: list[_LayerTable] = []
        self._dram_bytes = 0
        self._timer: PredictionTimer | None = None

    def look_up(self, trace: Trace) -> PredictionCost:
        """The cost of the forward pass of one example."""
        chip = self._chip
        counts = list(trace)
        geometry = trace.geometry
        shapes = [(layer, geometry.get(layer), count.dense_ops, count.neuron_updates) for layer, _, count in counts]
        if shapes != self._shapes:
            self._layers = [_LayerTable(count, geometry.get(layer), chip) for layer, _, count in counts]
            whole = prediction_cost(trace, chip)
            self._dram_bytes = whole.dram_total_bytes
            loads = {(layer, engine): EngineLoad(0, 0) for layer, engine, _ in counts} | list_loads(whole.layers)
            work, setup = describe_step(loads, trace, chip), MappingSetup.of(chip, 1)
            self._timer = PredictionTimer(work, setup, waits_for_batch=trace.waits_for_batch) if work else None
            self._shapes = shapes
        energy_j = 8e-12 * self._dram_bytes * chip.energy.dram_pj_per_bit
        busy: dict[str, float] = {}
        for table, (layer, _, count) in zip(self._layers, counts, strict=True):
            layer_cycles, layer_j = table.interpolate(count.executed_ops)
            busy[layer] = busy.get(layer, 0) + layer_cycles / trace.steps
            energy_j += layer_j
        cycles = math.ceil(trace.steps * self._timer.time(list(busy.values()))) if self._timer else 0
        return PredictionCost(cycles / chip.clock.frequency_hz, energy_j)
