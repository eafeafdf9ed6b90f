"""Takes a fraction of a trace's counts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import astuple, replace

from neuro_engine.trace import EngineCount, TensorClass, TensorCount, Trace


def average_steps(trace: Trace) -> Trace:
    """The mean batch of a trace that has at least one, with a whole number of mean examples."""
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
    )
