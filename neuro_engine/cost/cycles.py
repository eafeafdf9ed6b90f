"""From the costs of single layers to the time on the whole chip: the work that `neuro_engine.mapping` plans."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from neuro_engine.chip import Chip
from neuro_engine.cost.activations import BufferPlan, BufferUse, measure_weights, plan_buffers
from neuro_engine.geometry import Geometry, ceil_div
from neuro_engine.mapping import (
    ExchangedBytes,
    LayerWork,
    MappingSetup,
    PerEngine,
    ResidentWeights,
    StepPlan,
    plan_step,
)
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace


class EngineLoad(NamedTuple):
    """What one engine needs for one layer: cycles on one core, and bytes to and from DRAM."""

    cycles: float
    dram_bytes: float


def neuron_cycles(engine: Engine, count: EngineCount, chip: Chip) -> int:
    """Cycles of the neuron unit, which works at the same time as the array. For UPDATE, cycles of the optimizer."""
    if engine is Engine.UPDATE:
        return ceil_div(count.dense_ops, chip.lanes.update)
    return ceil_div(count.neuron_updates, chip.lanes.neuron)


def describe_step(
    loads: Mapping[tuple[str, Engine], EngineLoad], trace: Trace, chip: Chip, buffers: BufferPlan | None = None
) -> tuple[LayerWork, ...]:
    """The work of each layer in the mean step of a trace.

    A layer whose geometry names no sources reads the layer before it. A layer without a geometry is split evenly over
    the cores, and exchanges nothing with others.

    Args:
        loads: the load of each layer and engine over all steps.
        trace: one or more batches.
        chip: the chip.
        buffers: the plan that the loads follow; None for that of `plan_buffers`.

    Raises:
        ValueError: if there is work, but the trace has no steps, or fewer samples than steps.
    """
    if loads and not 0 < trace.steps <= trace.samples:
        raise ValueError(
            f"expected a trace with at least one step, and at least one sample per step, "
            f"got steps={trace.steps}, samples={trace.samples}"
        )
    if buffers is None:
        buffers = plan_buffers(trace, chip)
    idle, shapes, grain = EngineLoad(0, 0), trace.geometry, chip.lanes.fp_rows
    work: list[LayerWork] = []
    places: dict[str, int] = {}
    for layer in buffers or dict.fromkeys(layer for layer, _ in loads):  # a plan counts positions in all its layers
        own = [loads.get((layer, engine), idle) for engine in Engine]
        cycles, dram = (PerEngine(*(value / trace.steps for value in values)) for values in zip(*own, strict=True))
        use = buffers.get(layer, BufferUse())
        if (shape := shapes.get(layer)) is None:
            even = Geometry(1, chip.cores.count)
            work.append(
                LayerWork(layer, cycles, even, ExchangedBytes(), ResidentWeights(), dram, (), 1, use.activations)
            )
            continue
        before = tuple(places.values())[-1:]
        places[layer] = len(work)
        inputs = tuple(places[source] for source in shape.sources if source in places) or before
        exchanged = _count_exchanged_bytes(trace, layer, shape, use.sent_bytes)
        resident = measure_weights(trace, layer, chip)
        work.append(LayerWork(layer, cycles, shape, exchanged, resident, dram, inputs, grain, use.activations))
    return tuple(work)


def plan_trace(work: tuple[LayerWork, ...], trace: Trace, chip: Chip) -> StepPlan:
    """The plan for the mean step of a trace. `work` is from `describe_step`, and has at least one layer."""
    batch = trace.samples / trace.steps
    return plan_step(work, MappingSetup.of(chip, 1), batch, waits_for_batch=trace.waits_for_batch)


def _count_exchanged_bytes(trace: Trace, layer: str, shape: Geometry, sent_bytes: float) -> ExchangedBytes:
    """Bytes of a layer that cores exchange in a step: spikes or kept values, sparse gradients, weight gradients."""
    passes = trace.count(layer, Engine.FP).dense_ops / shape.synapses / trace.steps
    outputs = passes * shape.neurons * (shape.steps if shape.static else 1)
    gradient = trace.count(layer, Engine.BP).writes.get(TensorClass.GRADIENT, TensorCount())
    is_trained = trace.count(layer, Engine.WG).dense_ops and not shape.per_sample
    return ExchangedBytes(
        max(outputs / 8, sent_bytes),
        outputs * (1 / 8 + 2 * gradient.nonzeros / gradient.elements) if gradient.elements else 0.0,
        4.0 * shape.weights if is_trained else 0.0,
    )
