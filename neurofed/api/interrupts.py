"""Turns Ctrl-C into a clean stop of a run."""

from __future__ import annotations

import itertools
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from neurofed.errors import RunNotFoundError


@contextmanager
def stop_on_interrupt(
    stop_run: Callable[[], object], signals: Sequence[signal.Signals] = (signal.SIGINT, signal.SIGTERM)
) -> Iterator[None]:
    """In this context, the first of the signals stops the run; a second one raises `KeyboardInterrupt`."""
    presses = itertools.count()

    def on_interrupt(*_signal: object) -> None:
        if next(presses):
            raise KeyboardInterrupt
        with suppress(RunNotFoundError):  # the run is not submitted yet
            stop_run()

    gets_signals = threading.current_thread() is threading.main_thread()
    previous = {kind: signal.signal(kind, on_interrupt) for kind in signals if gets_signals}
    try:
        yield
    finally:
        for kind, handler in previous.items():
            signal.signal(kind, handler)
