"""Which changes of a board's examples are not in the model yet, and why."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from neurofed.errors import DataError
from neurofed.options.standing import MIN_NEW_EXAMPLES
from worker.compat.contents import upgrade_contents
from worker.data.split_history import STATE_PREFIX, SplitHistory, read_history
from worker.sums.example_digests import hash_contents
from worker.sums.summed_examples import find_pending
from workloads.data.private.listing import Listing
from workloads.data.private.renames import apply_renames


class LabelProgress:
    """Counts again only for another listing of `folder` or another model. Any thread may use it.

    The page reads its folder again and again, so it also sees an obstacle that comes without a new model.
    """

    def __init__(self, state_dir: Path, data: str, folder: Path, *, trusts: bool = False) -> None:
        self._trusts = trusts
        self._state_dir = state_dir
        self._data = data
        self._folder = folder
        self._last: tuple[Listing, str, int, dict[str, Any] | None] | None = None

    def describe(
        self, listing: Listing, run: str, round_number: int, classes: Sequence[str] = ()
    ) -> dict[str, Any] | None:
        """The numbers of `new` changes and of all that are `needed`, and the `obstacle`. None without sums.

        `held_out` counts the new examples that are no change, because they will only score the model.
        `classes` are the model's own names, so that a renamed class is no change.
        """
        if (last := self._last) and last[0] is listing and last[1:3] == (run, round_number):
            return last[3]
        progress: dict[str, Any] | None = None
        with contextlib.suppress(DataError, OSError):  # a round may be replacing the state
            history = read_history(self._state_dir / run / f"{STATE_PREFIX}{self._data}") or SplitHistory()
            contents = hash_contents(self._folder, listing.examples)
            history = upgrade_contents(history, self._folder, contents)
            examples = history.choose_sides(listing, contents)
            names = dict(zip(apply_renames(self._folder, classes), classes, strict=True))
            training = [one._replace(label=names.get(one.label, one.label)) for one in examples if not one.held_out]
            pending = find_pending(self._state_dir / run, self._data, self._folder, training)
            if pending:
                needed = 0 if self._trusts else (pending.changed + pending.needed or MIN_NEW_EXAMPLES)
                held_out = {one.path for one in examples if one.held_out} - history.select_held_out_contents(contents)
                progress = {"new": pending.changed, "needed": needed, "held_out": len(held_out)}
                progress["obstacle"] = pending.obstacle
        self._last = (listing, run, round_number, progress)
        return progress
