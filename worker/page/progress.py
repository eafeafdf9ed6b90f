"""How many more labels a board needs before a burst may renew its sums."""

from __future__ import annotations

import contextlib
from pathlib import Path

from neurofed.errors import DataError
from neurofed.options.standing import MIN_NEW_EXAMPLES
from worker.split_history import STATE_PREFIX, SplitHistory, read_history
from worker.summed_examples import find_pending
from workloads.data.private.listing import Listing


class LabelProgress:
    """Counts again only for another listing of `folder` or another model. Any thread may use it."""

    def __init__(self, state_dir: Path, data: str, folder: Path) -> None:
        self._state_dir = state_dir
        self._data = data
        self._folder = folder
        self._last: tuple[Listing, str, int, dict[str, int] | None] | None = None

    def describe(self, listing: Listing, run: str, round_number: int) -> dict[str, int] | None:
        """The numbers of `new` training examples and of those `needed`. None if the run has no sums of this board."""
        if (last := self._last) and last[0] is listing and last[1:3] == (run, round_number):
            return last[3]
        progress = None
        with contextlib.suppress(DataError, OSError):  # a round may be replacing the state
            history = read_history(self._state_dir / run / f"{STATE_PREFIX}{self._data}") or SplitHistory()
            training = [example for example in history.choose_sides(listing) if not example.held_out]
            pending = find_pending(self._state_dir / run, self._data, self._folder, training)
            progress = None if pending is None else {"new": pending.changed, "needed": MIN_NEW_EXAMPLES}
        self._last = (listing, run, round_number, progress)
        return progress
