"""Reports how far a task is with the features of its examples. It does not import torch.

Features are computed when an example is first read. The loops over examples record the position, and each call of the
backbone reports progress. A task whose features are all cached reports nothing.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TypeAlias

FeatureCallback: TypeAlias = Callable[[tuple[int, int] | None], None]
"""Gets the numbers of finished and of all examples, or None when all have features. It may raise to end the task.

The second number is 0 if it is not known."""
_LOG = logging.getLogger(__name__)
_LOG_INTERVAL_S = 10.0


@dataclass(slots=True)
class _Pass:
    """A pass over examples."""

    report: FeatureCallback
    done: int = 0
    total: int = 0
    has_computed: bool = False


_current: ContextVar[_Pass | None] = ContextVar("pass", default=None)


@contextmanager
def watch_features(report: FeatureCallback) -> Iterator[None]:
    """Context manager: `report` gets the progress of the features that this thread computes."""
    token = _current.set(_Pass(report))
    try:
        yield
    finally:
        _current.reset(token)


def set_position(done: int, total: int) -> None:
    """Record that a pass has read `done` of its `total` examples."""
    if (current := _current.get()) is None:
        return
    current.done = done
    current.total = total
    if current.has_computed:
        current.has_computed = done < total
        current.report((done, total) if done < total else None)


def iter_batch_starts(total: int, batch_size: int) -> Iterator[int]:
    """The first index of each batch of a pass. It keeps the position up to date."""
    for start in range(0, total, batch_size):
        set_position(start, total)
        yield start
    set_position(total, total)


class FeatureCounter:
    """Counts the examples that go through a backbone, for `watch_features` and for the log.

    Args:
        dataset_size: the number of examples in their data set; 0 if it is not known.
    """

    def __init__(self, dataset_size: int = 0) -> None:
        self._examples = 0
        self._unlogged_s = 0.0
        self._log_suffix = f" of at most {dataset_size}" if dataset_size else ""

    @contextmanager
    def count(self, examples: int) -> Iterator[None]:
        """Context manager around the computation of so many examples' features."""
        if current := _current.get():
            current.has_computed = True
            current.report((min(current.done, current.total), current.total))
            current.done += examples
        began_s = time.monotonic()
        yield
        self._examples += examples
        self._unlogged_s += time.monotonic() - began_s
        if self._unlogged_s >= _LOG_INTERVAL_S:
            self._unlogged_s = 0.0
            _LOG.info("the backbone has computed the features of %d%s examples", self._examples, self._log_suffix)
