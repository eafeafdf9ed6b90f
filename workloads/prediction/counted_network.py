"""Runs a trained network on one example, and counts its operations."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from neuro_engine.engines.deferred import DeferredReads
from neuro_engine.engines.prepared import FixedWeights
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

    def run(self, apply: Callable[..., T], *arguments: object) -> tuple[T, Trace]:
        """The result of `apply(network, *arguments)`, and this example's counts. Call it without gradients."""
        trace = Trace()
        trace.steps = trace.samples = 1
        if self._network.coverage is not None:
            with self._network.recording(trace):
                return apply(self._network, *arguments), trace
        deferred = DeferredReads()
        with counting_into(self._layers, trace, deferred):
            result = self._fixed.run(apply, self._network, *arguments)
            deferred.read()
        return result, trace
