"""Finds the numbers of spikes among the inputs of NeuroFed's own layers, which the engines count as values."""

from __future__ import annotations

from dataclasses import replace

import torch
from torch import Tensor

from neuro_engine.meter.nonzeros import hide_operations, is_binary, is_whole
from neuro_engine.meter.spike_counts import MAX_MEAN_EVENTS, find_step
from neuro_engine.trace import Engine, EngineCount, PaperOps, Trace

_MAX_AVERAGED = 128
"""Most spikes in a window of a pool. Pixels that are divided by 255 have more levels."""


class InspectingTrace(Trace):
    """Adds `paper_ops` to the layers that multiply. It takes the spikes as evenly spread over the non-zero inputs."""

    def __init__(self) -> None:
        super().__init__()
        self._inspected: dict[str, tuple[float | None, bool]] = {}

    def inspect_input(self, layer: str, x: Tensor, *, is_constant: bool, has_integer_spikes: bool) -> None:
        """See `Trace`."""
        is_first = self.layers[:1] in ((), (layer,))
        with hide_operations():
            spikes = _measure_spikes_per_nonzero(x, is_first=is_first, is_constant=is_constant)
        self._inspected[layer] = spikes, has_integer_spikes

    def record(self, layer: str, engine: Engine, count: EngineCount) -> None:
        """Add a count of what `engine` did for `layer`."""
        super().record(layer, engine, self.complete(layer, engine, count))

    def complete(self, layer: str, engine: Engine, count: EngineCount) -> EngineCount:
        """The count with what is known of its input."""
        if engine is not Engine.FP or not count.dense_ops or layer not in self._inspected:
            return count
        spikes, has_integer_spikes = self._inspected.pop(layer)
        dense, executed = count.dense_ops, count.executed_ops
        multiply_adds = executed if has_integer_spikes else dense
        by_rate = (0, dense) if spikes is None else (executed * spikes, 0)
        return replace(count, paper_ops=PaperOps(dense, 0, multiply_adds, *by_rate))


def _measure_spikes_per_nonzero(x: Tensor, *, is_first: bool, is_constant: bool) -> float | None:
    """None for values. The engines' spikes have no factor, so fractions are the means of a pool."""
    if is_binary(x):
        return 1.0
    if not (is_whole(x) or (not is_first and find_step(x, _MAX_AVERAGED))):
        return None
    spikes = float(x.abs().sum(dtype=torch.float32))
    if is_first and (is_constant or spikes > MAX_MEAN_EVENTS * x.numel()):
        return None
    return spikes / max(1, int(x.count_nonzero()))
