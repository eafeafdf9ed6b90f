"""Makes traces from traces: a typical batch, changed counts, or a fraction of the counts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import astuple, replace

from neuro_engine.trace import EngineCount, TensorClass, TensorCount, Trace


def change_each_kind(trace: Trace, change: Callable[[Trace], Trace]) -> Trace:
    """Apply a function to the batches of each kind, so that the result keeps them apart too."""
    first, *others = map(change, trace.split_by_kind())
    if not others:
        return first
    total = Trace()
    total.is_prediction = first.is_prediction
    for batches in (first, *others):
        total += batches
    return total


def select_usual_batches(trace: Trace) -> Trace:
    """The batches of the kind that has the most examples. The mean of unequal batches is one that never ran."""
    return max(trace.split_by_kind(), key=lambda batches: batches.samples)


def average_steps(trace: Trace) -> Trace:
    """The mean of the usual batches of a trace that has at least one, with a whole number of mean examples."""
    trace = select_usual_batches(trace)
    mean = trace.copy_shapes()
    mean.is_prediction = trace.is_prediction
    mean.steps = 1
    mean.samples = round(trace.samples / trace.steps)
    for layer, engine, count in trace:
        mean.record(layer, engine, scale_count(count, mean.samples / trace.samples))
    return mean


def scale_count(count: EngineCount, factor: float) -> EngineCount:
    """All numbers of a count times a factor, rounded."""

    def scale(number: int) -> int:
        return round(number * factor)

    def scale_tensors(tensors: Mapping[TensorClass, TensorCount]) -> dict[TensorClass, TensorCount]:
        return {kind: TensorCount(*map(scale, astuple(tensor))) for kind, tensor in tensors.items()}

    return replace(
        count,
        dense_ops=scale(count.dense_ops),
        executed_ops=scale(count.executed_ops),
        neuron_updates=scale(count.neuron_updates),
        reads=scale_tensors(count.reads),
        writes=scale_tensors(count.writes),
        step_ops=tuple(map(scale, count.step_ops)),
        step_events=tuple(map(scale, count.step_events)),
        value_ops=scale(count.value_ops),
        spikes=scale(count.spikes),
        paper_ops=count.paper_ops and count.paper_ops.scale_to(scale(count.paper_ops.dense)),
    )
