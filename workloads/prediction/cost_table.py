"""The time and energy of many predictions of one network. The cost model would take longer than a small network."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final, NamedTuple

from neuro_engine.chip import Chip
from neuro_engine.cost import Component, cost_layers
from neuro_engine.cost.activations import plan_buffers
from neuro_engine.cost.cycles import EngineLoad, describe_step
from neuro_engine.cost.dram import dram_traffic
from neuro_engine.cost.energy import EnergyTable
from neuro_engine.cost.prediction import disable_recomputing, trim_to_prediction
from neuro_engine.geometry import Geometry
from neuro_engine.mapping import MappingSetup
from neuro_engine.mapping.plan import PredictionTimer
from neuro_engine.trace import Engine, EngineCount, Trace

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
            modelled = cost_layers(trace, self._chip, {})
            self._entries[ops] = modelled.engine_cycles.get(Engine.FP, 0), modelled.energy_j
        return self._entries[ops]


class CostTable:
    """Interpolates `prediction_cost` for single examples.

    Examples of one shape and kind, spikes or analog values, differ only in each layer's executed operations. The
    energy is linear in them, and so it is exact. The time is within 2 %. No result depends on the examples before it.
    """

    def __init__(self, chip: Chip) -> None:
        self._chip = disable_recomputing(chip)
        self._shapes: object = None
        self._layers: list[_LayerTable] = []
        self._memory_j = 0.0
        self._timer: PredictionTimer | None = None

    def look_up(self, trace: Trace) -> PredictionCost:
        """The cost of the forward pass of one example."""
        chip = self._chip
        counts = list(trace)
        geometry = trace.geometry
        shapes = [
            (layer, geometry.get(layer), count.dense_ops, count.neuron_updates, count.multiplies)
            for layer, _, count in counts
        ]
        if shapes != self._shapes:
            self._layers = [_LayerTable(count, geometry.get(layer), chip) for layer, _, count in counts]
            self._plan(trim_to_prediction(trace, chip))
            self._shapes = shapes
        energy_j = self._memory_j
        busy: dict[str, float] = {}
        for table, (layer, _, count) in zip(self._layers, counts, strict=True):
            layer_cycles, layer_j = table.interpolate(count.executed_ops)
            busy[layer] = busy.get(layer, 0) + layer_cycles / trace.steps
            energy_j += layer_j
        cycles = math.ceil(trace.steps * self._timer.time(list(busy.values()))) if self._timer else 0
        return PredictionCost(cycles / chip.clock.frequency_hz, energy_j)

    def _plan(self, forward: Trace) -> None:
        """Compute what all examples of this shape share: the energy of storing tensors, and the possible splits."""
        chip = self._chip
        buffers = plan_buffers(forward, chip)
        moved = dram_traffic(forward, chip, buffers)
        prices = EnergyTable(chip)
        buffer_pj = prices.buffer_pj(sum(traffic.buffered_bytes for traffic in moved.values()))
        dram_bytes = sum(traffic.bytes for traffic in moved.values())
        self._memory_j = 1e-12 * sum(prices.total_pj({Component.SRAM: buffer_pj}, dram_bytes, 0.0).values())
        loads = {(layer, engine): EngineLoad(0, moved[layer, engine].bytes) for layer, engine, _ in forward}
        work, setup = describe_step(loads, forward, chip, buffers), MappingSetup.of(chip, 1)
        self._timer = PredictionTimer(work, setup, waits_for_batch=forward.waits_for_batch) if work else None
