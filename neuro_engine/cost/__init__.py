"""The cost of a trace on a chip: cycles, joules and DRAM bytes.

`cost(trace, chip)` is a pure function of integers and a chip, and does not need torch. The modules `dataflow`,
`arrays`, `bit_planes`, `cycles`, `energy`, `activations` and `dram` document how each part is computed.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from itertools import zip_longest
from typing import TypeVar

from neuro_engine.chip import Chip
from neuro_engine.cost.activations import BufferPlan, plan_buffers
from neuro_engine.cost.arrays import IDLE, array_work
from neuro_engine.cost.bit_planes import split_into_planes
from neuro_engine.cost.cycles import EngineLoad, describe_step, neuron_cycles, plan_trace
from neuro_engine.cost.dram import DramTraffic, dram_traffic, fp_runs
from neuro_engine.cost.energy import Component, Efficiencies, EnergyTable, is_mac, peak_dense_tflops_per_w
from neuro_engine.cost.prediction import resolve_prediction
from neuro_engine.mapping import compute_core_cycles
from neuro_engine.trace import Engine, TensorClass, Trace

__all__ = ["Component", "Cost", "Efficiencies", "LayerCost", "cost", "peak_dense_tflops_per_w"]

_Key = TypeVar("_Key")
_Number = TypeVar("_Number", int, float)


@dataclass(frozen=True, slots=True)
class LayerCost:
    """The cost of one engine for one layer. Costs of the same layer and engine can be added.

    Attributes:
        cycles: cycles that one core would need.
        balanced_cycles: the same if the lanes did not wait for each other.
        ideal_cycles: the same if also every lane worked in every cycle (the roofline).
        dense_ops: synaptic operations if nothing were skipped; for UPDATE, the number of weights.
        executed_ops: synaptic operations whose spike, input or gradient is not 0 and, in BP, whose result is needed;
            for UPDATE, the number of weights. With bit planes, one for each bit that is set.
        multiplies: True if an operation is a multiplication and an addition.
        energy_pj: energy by component, in pJ.
        dram_reads: bytes read from DRAM by tensor class.
        dram_writes: bytes written to DRAM by tensor class.
    """

    cycles: int = 0
    balanced_cycles: int = 0
    ideal_cycles: int = 0
    dense_ops: int = 0
    executed_ops: int = 0
    multiplies: bool = False
    energy_pj: Mapping[Component, float] = field(default_factory=dict)
    dram_reads: Mapping[TensorClass, int] = field(default_factory=dict)
    dram_writes: Mapping[TensorClass, int] = field(default_factory=dict)

    def __add__(self, other: LayerCost) -> LayerCost:
        return LayerCost(
            self.cycles + other.cycles,
            self.balanced_cycles + other.balanced_cycles,
            self.ideal_cycles + other.ideal_cycles,
            self.dense_ops + other.dense_ops,
            self.executed_ops + other.executed_ops,
            self.multiplies or other.multiplies,
            _sum_by_key(self.energy_pj, other.energy_pj),
            _sum_by_key(self.dram_reads, other.dram_reads),
            _sum_by_key(self.dram_writes, other.dram_writes),
        )

    @property
    def utilisation(self) -> float:
        """Fraction of the lanes' cycles that were used for a needed operation; 1.0 if there was no work."""
        return self.ideal_cycles / self.cycles if self.cycles else 1.0

    @property
    def imbalance(self) -> float:
        """How many times longer the work takes because lanes wait for each other; 1.0 if none waits."""
        return self.cycles / self.balanced_cycles if self.balanced_cycles else 1.0

    @property
    def energy_j(self) -> float:
        """Energy in joules, DRAM included."""
        return sum(self.energy_pj.values()) * 1e-12

    @property
    def dram_bytes(self) -> int:
        """Bytes moved to and from DRAM."""
        return sum(self.dram_reads.values()) + sum(self.dram_writes.values())


@dataclass(frozen=True, slots=True)
class Cost:
    """The cost of a trace on a chip. Costs for the same chip can be added, as for work done one after the other.

    Attributes:
        cycles: latency on the whole chip, in cycles.
        engine_cycles: cycles in which cores were busy, by engine, over all cores.
        energy_pj: energy by engine and component, in pJ.
        dram_reads: bytes read from DRAM by tensor class.
        dram_writes: bytes written to DRAM by tensor class.
        layers: the cost of each layer and engine.
        core_cycles: for each core in use, the cycles of its busiest engine and of its part of the update.
    """

    cycles: int = 0
    engine_cycles: Mapping[Engine, int] = field(default_factory=dict)
    energy_pj: Mapping[tuple[Engine, Component], float] = field(default_factory=dict)
    dram_reads: Mapping[TensorClass, int] = field(default_factory=dict)
    dram_writes: Mapping[TensorClass, int] = field(default_factory=dict)
    layers: Mapping[tuple[str, Engine], LayerCost] = field(default_factory=dict)
    core_cycles: tuple[float, ...] = ()

    def __add__(self, other: Cost) -> Cost:
        none = LayerCost()
        return Cost(
            self.cycles + other.cycles,
            _sum_by_key(self.engine_cycles, other.engine_cycles),
            _sum_by_key(self.energy_pj, other.energy_pj),
            _sum_by_key(self.dram_reads, other.dram_reads),
            _sum_by_key(self.dram_writes, other.dram_writes),
            {key: self.layers.get(key, none) + other.layers.get(key, none) for key in {**self.layers, **other.layers}},
            tuple(map(sum, zip_longest(self.core_cycles, other.core_cycles, fillvalue=0.0))),
        )

    @property
    def energy_j(self) -> float:
        """Energy in joules, DRAM included."""
        return sum(self.energy_pj.values()) * 1e-12

    @property
    def core_energy_j(self) -> float:
        """Energy of the chip in joules, without DRAM."""
        return sum(pj for (_, part), pj in self.energy_pj.items() if part is not Component.DRAM) * 1e-12

    @property
    def energy_by_engine_j(self) -> dict[Engine, float]:
        """Energy in joules by engine."""
        return {
            engine: sum(pj for (user, _), pj in self.energy_pj.items() if user is engine) * 1e-12 for engine in Engine
        }

    @property
    def energy_by_component_j(self) -> dict[Component, float]:
        """Energy in joules by component."""
        return {
            part: sum(pj for (_, component), pj in self.energy_pj.items() if component is part) * 1e-12
            for part in Component
        }

    @property
    def dram_bytes(self) -> dict[TensorClass, int]:
        """Bytes moved to and from DRAM by tensor class."""
        return _sum_by_key(self.dram_reads, self.dram_writes)

    @property
    def dram_total_bytes(self) -> int:
        """Bytes moved to and from DRAM."""
        return sum(self.dram_reads.values()) + sum(self.dram_writes.values())

    def seconds(self, chip: Chip) -> float:
        """Latency in seconds at the clock frequency of `chip`."""
        return self.cycles / chip.clock.frequency_hz

    def efficiencies(self, chip: Chip) -> Efficiencies:
        """The four efficiencies of this work on `chip`; 0.0 if no energy was spent."""
        synaptic = [layer for (_, engine), layer in self.layers.items() if engine is not Engine.UPDATE]
        dense = sum(2 * layer.dense_ops for layer in synaptic)
        executed = sum((2 if layer.multiplies else 1) * layer.executed_ops for layer in synaptic)
        core, system = self.core_energy_j, self.energy_j
        return Efficiencies(
            peak_dense_tflops_per_w(chip),
            dense / core * 1e-12 if core else 0.0,
            executed / core * 1e-12 if core else 0.0,
            dense / system * 1e-12 if system else 0.0,
        )


def cost(
    trace: Trace,
    chip: Chip,
    *,
    byte_hops: Mapping[tuple[str, Engine], float] | None = None,
    needed: Mapping[str, float] | None = None,
) -> Cost:
    """The cost of the work in `trace` on `chip`.

    Each kind of batch has its own use of the buffers and its own mapping, so a summed trace costs what its batches cost
    apart. Only the cycles can differ a little, because batches of one kind are computed with their mean sparsity.

    Args:
        trace: what the engines did.
        chip: the chip.
        byte_hops: traffic in the network on chip, by layer and engine: bytes times the links that they pass
            (`neuro_engine.cost.noc`). Without it, the network on chip costs no energy.
        needed: fraction of BP's operations whose result is needed, by layer. The default is 1.0.

    Raises:
        ValueError: if the trace has work but no steps, or fewer samples than steps, or a fraction is outside 0..1.
    """
    kinds = trace.split_by_kind()
    if len(kinds) == 1:
        return _cost_equal_batches(trace, chip, byte_hops, needed)
    total = Cost()
    for batches in kinds:
        hops = {key: value * batches.samples / max(1, trace.samples) for key, value in (byte_hops or {}).items()}
        total += _cost_equal_batches(batches, chip, hops, needed)
    return total


def _cost_equal_batches(
    trace: Trace, chip: Chip, byte_hops: Mapping[tuple[str, Engine], float] | None, needed: Mapping[str, float] | None
) -> Cost:
    trace, chip = resolve_prediction(trace, chip)
    buffers = plan_buffers(trace, chip)
    total = cost_layers(trace, chip, buffers, byte_hops=byte_hops, needed=needed)
    if not total.layers:
        return total
    work = describe_step(list_loads(total.layers), trace, chip, buffers)
    plan = plan_trace(work, trace, chip)
    core_cycles = tuple(trace.steps * cycles for cycles in compute_core_cycles(work, plan))
    return replace(total, cycles=math.ceil(trace.steps * plan.cycles), core_cycles=core_cycles)


def cost_layers(
    trace: Trace,
    chip: Chip,
    buffers: BufferPlan,
    *,
    byte_hops: Mapping[tuple[str, Engine], float] | None = None,
    needed: Mapping[str, float] | None = None,
) -> Cost:
    """As `cost`, for batches of one kind and a given use of the buffers. Without a mapping, it has no `cycles`."""
    prices, moved = EnergyTable(chip), dram_traffic(trace, chip, buffers)
    layers: dict[tuple[str, Engine], LayerCost] = {}
    for layer, engine, _ in trace:
        hops, part = (byte_hops or {}).get((layer, engine), 0.0), (needed or {}).get(layer, 1.0)
        layer_cost = _layer_cost(layer, engine, trace, chip, prices, moved[layer, engine], hops, part)
        if layer_cost.cycles or layer_cost.energy_pj:
            layers[layer, engine] = layer_cost
    engine_cycles: dict[Engine, int] = {}
    energy_pj: dict[tuple[Engine, Component], float] = {}
    reads: dict[TensorClass, int] = {}
    writes: dict[TensorClass, int] = {}
    for (_, engine), layer_cost in layers.items():
        _add_into(engine_cycles, {engine: layer_cost.cycles} if layer_cost.cycles else {})
        _add_into(energy_pj, {(engine, component): pj for component, pj in layer_cost.energy_pj.items()})
        _add_into(reads, layer_cost.dram_reads)
        _add_into(writes, layer_cost.dram_writes)
    return Cost(0, engine_cycles, energy_pj, reads, writes, layers)


def list_loads(layers: Mapping[tuple[str, Engine], LayerCost]) -> dict[tuple[str, Engine], EngineLoad]:
    """What the plan of a step needs to know of `Cost.layers`."""
    return {key: EngineLoad(part.cycles, part.dram_bytes) for key, part in layers.items()}


def _layer_cost(
    layer: str,
    engine: Engine,
    trace: Trace,
    chip: Chip,
    prices: EnergyTable,
    moved: DramTraffic,
    byte_hops: float,
    needed: float,
) -> LayerCost:
    count = trace.count(layer, engine)
    dense_ops = count.dense_ops
    neuron_unit_cycles = neuron_cycles(engine, count, chip)
    if engine is Engine.UPDATE:
        work, multiplies, runs = IDLE, True, 1
        dynamic = prices.update_pj(count.dense_ops)
    else:
        density = trace.gradient_density(layer) if engine is Engine.WG else 1.0
        count, shape = split_into_planes(engine, count, trace.geometry.get(layer), chip)
        work = array_work(engine, count, shape, trace.steps, chip, gradient_density=density, needed=needed)
        multiplies, runs = is_mac(engine, count.multiplies), fp_runs(trace, layer, chip) if engine is Engine.FP else 1
        dynamic = prices.array_pj(engine, multiplies, work)
        if count.value_ops and not multiplies:
            share = count.value_ops / max(1, count.executed_ops)
            for component, pj in prices.array_pj(engine, True, work).items():
                dynamic[component] += share * (pj - dynamic[component])
        dynamic[Component.NEURON] = count.neuron_updates * prices.neuron_pj(engine)
    dynamic = {part: runs * pj for part, pj in dynamic.items()}
    _add_into(dynamic, {Component.SRAM: prices.buffer_pj(moved.buffered_bytes)})
    return LayerCost(
        runs * max(work.cycles, neuron_unit_cycles),
        runs * max(work.balanced, neuron_unit_cycles),
        runs * max(work.ideal, neuron_unit_cycles),
        dense_ops,
        round(count.executed_ops * (needed if engine is Engine.BP else 1.0)),
        multiplies,
        prices.total_pj(dynamic, moved.bytes, byte_hops),
        moved.reads,
        moved.writes,
    )


def _add_into(total: dict[_Key, _Number], part: Mapping[_Key, _Number]) -> None:
    for key, value in part.items():
        total[key] = total.get(key, 0) + value


def _sum_by_key(a: Mapping[_Key, _Number], b: Mapping[_Key, _Number]) -> dict[_Key, _Number]:
    return {key: a.get(key, 0) + b.get(key, 0) for key in {**a, **b}}
