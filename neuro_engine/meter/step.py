"""Counts a step of a run: the passes of its network, and those of any other module that the step calls."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from torch import nn

from neuro_engine.interop.rounding import round_products
from neuro_engine.meter.counters import Zeros
from neuro_engine.meter.coverage import Coverage
from neuro_engine.meter.forward_pass import BatchSize, choose_free_name
from neuro_engine.meter.other_modules import watch_other_modules
from neuro_engine.meter.recorder import Recorder
from neuro_engine.meter.tally import Tally
from neuro_engine.meter.update_counter import UpdateCounter
from neuro_engine.precision import Precision
from neuro_engine.trace import OTHER_MODULE, Trace


@contextmanager
def record_module(
    module: nn.Module, trace: Trace | None, coverage: Coverage, precision: Precision, size: BatchSize | None = None
) -> Iterator[None]:
    """Context manager: count all passes of a module into one trace, as `SpikingNetwork.recording` does.

    The caller sets the trace's steps and samples, and scales the loss as the precision needs it. With a `size`, all
    passes are one batch. The layers of other modules follow the module's, and their names begin with `OTHER_MODULE`.
    """
    with round_products(precision):
        if trace is None:
            yield
            return
        step = _Step(coverage, Zeros.of(precision), size)
        with step.watch(module) as counted:
            yield
        steps, samples = trace.steps, trace.samples
        trace += counted
        trace.steps, trace.samples = steps, samples


class _Step:
    """Each module has a recorder of its own."""

    def __init__(self, coverage: Coverage, zeros: Zeros, size: BatchSize | None) -> None:
        self._coverage, self._zeros, self._size = coverage, zeros, size
        self._stack = ExitStack()
        self._recorders: list[Recorder] = []
        self._others: dict[str, tuple[Trace, UpdateCounter]] = {}

    @contextmanager
    def watch(self, module: nn.Module) -> Iterator[Trace]:
        """Context manager: yields a trace that has all counts at its end."""
        tally = Tally()
        with self._stack:
            self._begin_recording(module, tally, self._coverage)
            with watch_other_modules(module, self._add_other, lambda: any(x.is_running for x in self._recorders)):
                yield tally.trace
        for name, (trace, updates) in self._others.items():
            _copy_layers(trace, tally.trace, f"{name}.")
            self._coverage.others[name].gaps.update(dict.fromkeys(updates.list_missing(), False))

    def _begin_recording(self, module: nn.Module, tally: Tally, coverage: Coverage) -> Recorder:
        recorder = Recorder(module, tally, tally, coverage, self._zeros)
        self._stack.enter_context(recorder.watch())
        if self._size is not None:
            self._stack.enter_context(recorder.declare(self._size))
        self._recorders.append(recorder)
        return recorder

    def _add_other(self, module: nn.Module) -> None:
        """It may be a new copy in each step, so its class and its turn identify it."""
        name = choose_free_name(f"{OTHER_MODULE}{type(module).__name__}", self._others)
        coverage = self._coverage.others[name] = self._coverage.others.get(name, Coverage()).renew()
        tally = Tally()
        updates = UpdateCounter(module, tally.trace, coverage)
        self._stack.enter_context(updates.watch(self._begin_recording(module, tally, coverage)))
        self._others[name] = tally.trace, updates


def _copy_layers(source: Trace, target: Trace, prefix: str) -> None:
    for layer, engine, count in source:
        target.record(prefix + layer, engine, count)
    for layer, shape in source.geometry.items():
        target.describe(prefix + layer, replace(shape, sources=tuple(prefix + name for name in shape.sources)))
