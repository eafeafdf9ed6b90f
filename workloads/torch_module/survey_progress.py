"""Reports how far the pass over a user's examples is. It does not import torch."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar

_LINE_INTERVAL_S = 10.0
_echo: ContextVar[Callable[[str], object]] = ContextVar("echo", default=logging.getLogger(__name__).info)


@contextmanager
def watch_survey(echo: Callable[[str], object]) -> Iterator[None]:
    """Context manager: this thread's lines of progress go to `echo`, and not to the log."""
    token = _echo.set(echo)
    try:
        yield
    finally:
        _echo.reset(token)


def iter_with_progress(indices: Sequence[int]) -> Iterator[int]:
    """The indices of the examples to read. A long pass writes a line every ten seconds."""
    last_s = time.monotonic()
    for done, index in enumerate(indices):
        if done and time.monotonic() - last_s >= _LINE_INTERVAL_S:
            last_s = time.monotonic()
            _echo.get()(f"checking the examples: {done:,} of {len(indices):,}")
        yield index
