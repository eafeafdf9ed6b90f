"""`neurofed.meter`: what any torch module would cost on a chip, in the user's own loop."""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from numbers import Integral
from typing import TYPE_CHECKING, Self

from neurofed.api.metered_cost import MeteredCost, Picture
from neurofed.api.options import StrPath
from neurofed.errors import ConfigError
from neurofed.options import spec

if TYPE_CHECKING:
    from torch import nn

    from neuro_engine.chip import Chip
    from neuro_engine.meter.coverage import Coverage
    from neuro_engine.meter.recorder import Recorder
    from neuro_engine.meter.tally import MeterCounts

__all__ = ["Meter", "MeteredCost", "Picture", "meter"]

_COVERAGES: weakref.WeakKeyDictionary[nn.Module, Coverage] = weakref.WeakKeyDictionary()
"""What earlier meters have found out about a module, because its first call is slow."""


class Meter(MeteredCost):
    """Context manager that `neurofed.meter` returns. It can be entered again, and then adds to its counts."""

    def __init__(self, module: nn.Module, chip: Chip, batch_size: int) -> None:
        from neuro_engine.meter.coverage import Coverage
        from neuro_engine.meter.tally import MeterCounts
        from neuro_engine.meter.update_counter import UpdateCounter

        super().__init__(chip, MeterCounts(type(module).__name__))
        self._counts.prediction.trace.is_prediction = True
        self._module, self._batch_size = module, batch_size
        self._coverage = _COVERAGES.get(module, Coverage()).renew()
        self._updates = UpdateCounter(module, self._counts.training.trace, self._coverage)
        self._recorder: Recorder | None = None
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        from neuro_engine.meter.counters import Zeros
        from neuro_engine.meter.other_modules import watch_other_modules
        from neuro_engine.meter.recorder import Recorder
        from neuro_engine.precision import FP16, LossScaler

        if self._recorder is not None:
            raise ConfigError("this meter already counts: leave its `with` block before you enter it again")
        zeros = Zeros.of(FP16, missing_scale=LossScaler(FP16).get_scale())
        counts = self._counts
        recorder = Recorder(self._module, counts.training, counts.prediction, self._coverage, zeros, self._batch_size)
        self._stack.enter_context(self._updates.watch(recorder))
        self._stack.enter_context(recorder.watch())
        self._stack.enter_context(watch_other_modules(self._module, self._name_other, lambda: recorder.is_running))
        self._recorder = recorder
        return self

    def _name_other(self, module: nn.Module) -> None:
        self._coverage.gaps[f"another module ({type(module).__name__})"] = False

    def __exit__(self, *_: object) -> None:
        self._recorder = None
        self._stack.close()
        _COVERAGES[self._module] = self._coverage

    @contextmanager
    def batch(self, *, examples: int, steps: int) -> Iterator[None]:
        """Context manager: declare one batch, whatever resets, backward passes and updates happen within it.

        The batch is one of training if a call has gradients, or if an optimizer steps.

        Args:
            examples: the size of this batch. It replaces the meter's `batch_size`.
            steps: the time steps of each example; 1 for a network without time.

        Raises:
            ConfigError: if a number is wrong, the meter does not count, or another batch is open.
        """
        from neuro_engine.meter.forward_pass import BatchSize

        _check_size("examples", examples)
        _check_size("steps", steps)
        if self._recorder is None:
            raise ConfigError("this meter does not count: declare the batch within the meter's `with` block")
        if self._recorder.is_declared:
            raise ConfigError("a batch is already declared: leave its `with` block before you declare the next")
        with self._recorder.declare(BatchSize(int(examples), int(steps))):
            yield

    def _read_counts(self) -> MeterCounts:
        if self._recorder is not None:
            if self._recorder.is_declared:
                raise ConfigError("the declared batch is not complete: read the meter after the batch's `with` block")
            self._recorder.flush()
        counts = self._counts
        missing = (*self._coverage.list_missing(), *self._updates.list_missing())
        return replace(
            counts,
            training=counts.training.copy(),
            prediction=counts.prediction.copy(),
            counted_share=self._coverage.counted_share,
            uncounted_layers=missing,
        )


def _check_size(name: str, value: object) -> None:
    if isinstance(value, bool) or not isinstance(value, Integral) or value < 1:
        raise ConfigError(f"{name}: expected a whole number of at least 1, got {value!r}")


def meter(module: nn.Module, *, chip: StrPath = spec.DEFAULT_CHIP, batch_size: int = 0) -> Meter:
    """Count what a module computes within a `with` block, and model its cost on a chip.

        with neurofed.meter(net, chip="core32_28nm") as meter:
            for inputs, targets in loader:
                with meter.batch(examples=len(targets), steps=8):
                    train_step(net, inputs, targets)
        print(meter)

    The module computes the same bits as without the meter, and is as before afterwards. Passes with gradients cost as
    training does, with the steps of any optimizer of torch. Passes under `torch.no_grad` cost as predictions.

    Args:
        module: any torch module.
        chip: a shipped chip, or a file.
        batch_size: examples in each batch that `Meter.batch` does not declare. With 0 the meter guesses them.

    Raises:
        ConfigError: if an argument is wrong.
    """
    from torch import nn

    from neuro_engine.meter.listing import list_modules
    from worker.trainer import load_chip

    if not isinstance(module, nn.Module):
        raise ConfigError(f"module: expected a torch module, got {type(module).__name__}")
    if isinstance(batch_size, bool) or not isinstance(batch_size, int) or batch_size < 0:
        raise ConfigError(f"batch_size: expected a whole number of at least 0, got {batch_size!r}")
    if any(isinstance(part, nn.DataParallel) and len(part.device_ids) > 1 for part in list_modules(module).values()):
        raise ConfigError("module: DataParallel computes on copies, which a meter does not see: pass its `module`")
    return Meter(module, load_chip(str(chip)), batch_size)
