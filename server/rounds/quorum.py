"""The error of a round with too few updates. It needs no Flower, so `server.privacy` and predictions load none."""

from __future__ import annotations

from collections.abc import Sequence

from neurofed.errors import NotEnoughWorkersError

_FEWER = "continue with fewer by `neurofed resume RUN --min-workers N`"


def create_quorum_error(problem: str, failures: Sequence[str], remedy: str = _FEWER) -> NotEnoughWorkersError:
    """The error for a round with too few updates. It gives the first failure, or advice if the workers are away.

    Args:
        problem: the expected and the actual number of updates.
        failures: why workers sent no acceptable update, one line each.
        remedy: how the user can do without the workers.
    """
    if failures:
        return NotEnoughWorkersError(f"{problem}, {len(failures)} failed: {failures[0]}")
    return NotEnoughWorkersError(f"{problem}: bring the workers back and resume, or {remedy}")
