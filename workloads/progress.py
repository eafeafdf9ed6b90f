"""The callback with which long work reports its progress."""

from __future__ import annotations

from collections.abc import Callable

Progress = Callable[[int, int], None]
"""Function that is called with (finished steps, all steps), such as passes, tiles or examples."""


def ignore_progress(_done: int, _total: int) -> None:
    """Default for `progress`: does nothing."""
