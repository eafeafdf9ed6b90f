"""Keeps a `sys.exit` in a user's code from ending a thread or a process that serves other runs too."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from neurofed.errors import RunFailedError


@contextmanager
def fail_on_exit() -> Iterator[None]:
    """Context manager: a `sys.exit` raises `RunFailedError` with its text instead."""
    try:
        yield
    except SystemExit as end:
        raise RunFailedError(f"the workload's code called sys.exit({end.code!r}): let it return instead") from end
