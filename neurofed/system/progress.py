"""Shows the progress of long work on standard error: as click's bar on a terminal, and as lines in a log."""

from __future__ import annotations

import itertools
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import click

from neurofed.system.terminal import escape_line, unprotect

_LINE_INTERVAL_S = 10.0


@contextmanager
def show_progress(files: int, label: str) -> Iterator[Callable[[], object]]:
    """Yield a function to call after each file."""
    done = itertools.count(1)
    with show_share_done(label) as show:
        yield lambda: show(next(done), files)


@contextmanager
def show_share_done(label: str) -> Iterator[Callable[[int, int], None]]:
    """Yield a function that takes the work done and the total."""
    label = escape_line(label)
    if sys.stderr.isatty():
        with click.progressbar(length=100, label=label, file=unprotect(sys.stderr)) as bar:
            yield lambda done, total: bar.update(100 * done // total - bar.pos)
        return
    last_s = time.monotonic()

    def write_line(done: int, total: int) -> None:  # the bars of click and rich write nothing into a log meanwhile
        nonlocal last_s
        if done < total and time.monotonic() - last_s >= _LINE_INTERVAL_S:
            last_s = time.monotonic()
            click.echo(f"{label}: {100 * done // total} %", err=True)

    yield write_line
