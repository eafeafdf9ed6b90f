"""Chooses the examples of a worker's sums, so that two totals of a run never differ by only a few of them.

The worker decides this alone. It stores what it has summed, as digests, before the sums leave it.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import numpy as np
import numpy.typing as npt
import xxhash

from neurofed.options.standing import MIN_NEW_EXAMPLES
from neurofed.storage import state_file
from worker.split_history import Digests
from worker.state import State, StateStore
from workloads.data.frame_folders import list_source_files
from workloads.own_data import OwnData

_LOG = logging.getLogger(__name__)
_STATE_PREFIX: Final = "summed-"
_MAX_DELETED_FRACTION: Final = 0.1
"""With `--replay`, new sums may lack this fraction of the examples that were ever summed."""


@dataclass(frozen=True, slots=True)
class SummedExamples:
    """The examples of a worker's sums in one run.

    Attributes:
        newest: those of the newest sums.
        first: those of the first sums.
        ever: those of any sums.
        changed_round: the last round in which enough examples had changed; 0 if none has since round 0.
    """

    newest: Digests
    first: Digests
    ever: Digests
    changed_round: int

    @classmethod
    def begin(cls, present: Digests, round_number: int) -> SummedExamples:
        """The first sums. Those of round 0 use the files of round 1; later ones are an addition to earlier totals."""
        if round_number <= 1:
            return cls(present, present, present, 0)
        if len(present) < MIN_NEW_EXAMPLES:
            return cls(present[:0], present[:0], present[:0], 0)
        return cls(present, present, present, round_number)

    @classmethod
    def restore(cls, state: State) -> SummedExamples:
        """Those that `SumsSelection.select` has stored."""
        return cls(state.arrays["newest"], state.arrays["first"], state.arrays["ever"], state.facts["changed_round"])

    def advance(self, present: Digests, round_number: int) -> SummedExamples:
        """The next sums: with all examples if enough are new or deleted, and else without the new ones."""
        if not len(self.ever):
            return self.begin(present, round_number)
        new = np.setdiff1d(present, self.ever)
        deleted = np.setdiff1d(self.newest, present)
        if len(new) + len(deleted) >= MIN_NEW_EXAMPLES:
            return SummedExamples(present, self.first, np.union1d(self.ever, present), round_number)
        if not len(deleted):
            return self
        # Deleted examples cannot be summed again. Others hide them in the difference, and return with the next change
        hiding = np.random.default_rng(deleted).permutation(np.intersect1d(self.newest, present))[:MIN_NEW_EXAMPLES]
        return replace(self, newest=np.setdiff1d(np.intersect1d(self.ever, present), hiding))


class SumsSelection:
    """The examples of one round's sums. A repeated round has the same.

    Args:
        own_data: the round's examples of the run's classes.
        store: the worker's states.
        run_id: the run.
        name: the name of the data.
        round_number: the round.
    """

    def __init__(self, own_data: OwnData, store: StateStore, run_id: str, name: str, round_number: int) -> None:
        self._own_data = own_data
        self._store = store
        self._run_id = run_id
        self._name = name
        self._round_number = round_number
        self._digests = _hash_examples(own_data)
        present = np.unique(self._digests)
        state = store.load(run_id, _STATE_PREFIX + name, round_number + 1)
        self._summed = SummedExamples.restore(state) if state else SummedExamples.begin(present, round_number)
        self._is_stored = bool(state and state.round_number == round_number)
        if state and not self._is_stored:
            self._summed = self._summed.advance(present, round_number)

    def answer_poll(self, *, replays: bool) -> npt.NDArray[np.int64]:
        """The sums of the step `POLL_STEP`. With `replays`, the model has to keep what deleted examples have taught."""
        deleted = len(np.setdiff1d(self._summed.ever, self._digests))
        would_forget = replays and deleted > _MAX_DELETED_FRACTION * len(self._summed.ever)
        return np.array([self._summed.changed_round, would_forget], np.int64)

    def select(self) -> OwnData:
        """Store the selection, and remove all other training examples from the data.

        Raises:
            StorageError: if it cannot be stored.
        """
        summed = self._summed
        own_data = self._own_data
        is_summed = np.isin(self._digests, summed.newest)
        is_first = np.isin(self._digests, summed.first)
        if not self._is_stored:
            arrays = {"newest": summed.newest, "first": summed.first, "ever": summed.ever}
            state = State(self._round_number, arrays, {"changed_round": summed.changed_round})
            self._store.save(self._run_id, _STATE_PREFIX + self._name, state)
            if waiting := int((~is_summed).sum()):
                text = "data %r: the sums leave out %d examples, until at least %d are new"
                _LOG.info(text, self._name, waiting, MIN_NEW_EXAMPLES)
        own_data.added = frozenset(one.path for one, first in zip(own_data.train, is_first, strict=True) if not first)
        own_data.train = [one for one, chosen in zip(own_data.train, is_summed, strict=True) if chosen]
        return own_data


def count_unsummed(run_folder: Path, name: str, folder: Path, paths: Iterable[str]) -> int | None:
    """How many of these examples were in no sums of a run; None without sums. It is safe beside a running worker.

    Raises:
        DataError: if the newest state is damaged.
    """
    newest = max((run_folder / (_STATE_PREFIX + name)).glob("round-*"), default=None)
    return len(np.setdiff1d(_hash_files(folder, paths), state_file.read(newest)[0]["ever"])) if newest else None


def _hash_examples(own_data: OwnData) -> Digests:
    return _hash_files(own_data.folder, (example.path for example in own_data.train))


def _hash_files(folder: Path, paths: Iterable[str]) -> Digests:
    """A digest of each example. A file with another size is another example."""

    def digest(path: str) -> int:
        try:
            size_bytes = sum(file.stat().st_size for file in list_source_files(folder / path))
        except OSError:
            size_bytes = 0
        return xxhash.xxh3_64_intdigest(os.fsencode(path), size_bytes)

    return np.fromiter(map(digest, paths), np.uint64)
