"""Runs a trained network and counts the operations of each example."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from torch import Tensor

from neuro_engine.engines.deferred import DeferredReads
from neuro_engine.engines.prepared import FixedWeights
from neuro_engine.example_traces import ExampleTraces
from neuro_engine.layers.base import counting_into
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Trace

T = TypeVar("T")


class CountedNetwork:
    """A network whose layers and weights stay the same, so that they are prepared once. New ones need a new object."""

    def __init__(self, network: SpikingNetwork) -> None:
        self._network = network
        self._layers = list(network.engine_layers())
        self._fixed = FixedWeights()

    def run(self, apply: Callable[..., T], *arguments: object, trace: Trace | None = None) -> tuple[T, Trace]:
        """The result of `apply(network, *arguments)`, and this example's counts. Call it without gradients.

        `trace` has the counts of the example's earlier layers, see `run_batch`.
        """
        trace = _start_trace() if trace is None else trace
        if self._network.coverage is not None:
            with self._network.recording(trace):
                return apply(self._network, *arguments), trace
        deferred = DeferredReads()
        with counting_into(self._layers, trace, deferred):
            result = self._fixed.run(apply, self._network, *arguments)
            deferred.read()
        return result, trace

    def run_batch(self, apply: Callable[..., Tensor], inputs: Tensor) -> list[tuple[Tensor, Trace]] | None:
        """As `run` for inputs (T, B, ...): each example's result (T, 1, ...) and counts.

        None if an engine has counted the batch only as a whole.
        """
        batch = ExampleTraces([_start_trace() for _ in range(inputs.shape[1])])
        outputs, _ = self.run(apply, inputs, trace=batch)
        return None if batch.layers else list(zip(outputs.split(1, 1), batch.examples, strict=True))


def _start_trace() -> Trace:
    trace = Trace()
    trace.steps = trace.samples = 1
    return trace
