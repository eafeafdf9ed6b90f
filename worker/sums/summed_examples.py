"""Chooses the examples of a worker's sums, so that two totals of a run never differ by only a few of them.

The worker decides this alone. It stores what it has summed, as digests, before the sums leave it.

If other workers renew the sums while this one has deleted only a few examples, it leaves out some more examples. The
difference of the totals then does not reveal the deleted ones.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt
import xxhash

from neurofed.options.standing import MIN_NEW_EXAMPLES
from neurofed.storage import state_file
from neurofed.transport.record_names import POLL_WAITING_UNIT
from worker.compat.sums import has_upgraded_digests, read_sums_history
from worker.state import State, StateStore
from worker.sums.sums_history import SumsHistory, list_contents
from workloads.own_data import Example, OwnData

_LOG = logging.getLogger(__name__)
_STATE_PREFIX: Final = "summed-"
_OBSTACLE_PREFIX: Final = "sums-obstacle-"
_MAX_OBSTACLE_CHARS: Final = 300
_MAX_DELETED_FRACTION: Final = 0.1
"""With `--replay`, new sums may lack this fraction of the examples that were ever summed."""


class SumsSelection:
    """The examples of one round's sums. A repeated round has the same, unless some are gone.

    Args:
        own_data: the round's examples of the run's classes.
        store: the worker's states.
        run_id: the run.
        name: the name of the data.
        round_number: the round.
        trusts: whether the owner trusts the aggregator, so that every change counts at once.
        has_round_zero: whether the run began with sums. If not, its first ones have all examples, however few.
    """

    def __init__(
        self,
        own_data: OwnData,
        store: StateStore,
        run_id: str,
        name: str,
        round_number: int,
        *,
        trusts: bool = False,
        has_round_zero: bool = True,
    ) -> None:
        self._own_data = own_data
        self._store = store
        self._run_id = run_id
        self._name = name
        self._round_number = round_number
        key = _STATE_PREFIX + name
        state = store.load(run_id, key, round_number + 1)
        history, self._digests = read_sums_history(state, own_data.folder, own_data.train)
        if state and has_upgraded_digests(state, history) and state.round_number == store.list_rounds(run_id, key)[0]:
            store.save(run_id, key, history.to_state(state.round_number))  # the next sums may be far off
        self._present = present = frozenset(self._digests)
        self._is_stored = bool(state and state.round_number == round_number and history.newest <= present)
        takes_all = trusts or (state is None and not has_round_zero)
        self._history = history if self._is_stored else history.advance(present, round_number, trusts=takes_all)

    def answer_poll(self, *, replays: bool) -> npt.NDArray[np.int64]:
        """The sums of the step `POLL_STEP`. With `replays`, the model has to keep what deleted examples have taught."""
        history = self._history
        ever = history.list_all_contents()
        would_forget = replays and len(ever - list_contents(self._present)) > _MAX_DELETED_FRACTION * len(ever)
        # Plain rounds could add up to the same total, if one worker leaves while another changes
        mark = xxhash.xxh32_intdigest(b"", history.changed_round) if history.changed_round else 0
        is_waiting = history.newest != self._present
        return np.array([mark, would_forget + POLL_WAITING_UNIT * is_waiting], np.int64)

    def select(self) -> OwnData:
        """Store the selection, and remove all other training examples from the data.

        Raises:
            StorageError: if it cannot be stored.
        """
        history = self._history
        own_data = self._own_data
        if not self._is_stored:
            self._store.save(self._run_id, _STATE_PREFIX + self._name, history.to_state(self._round_number))
            if waiting := len(self._present - history.newest):
                text = "data %r: the feature statistics leave out %d examples, until at least %d have changed"
                _LOG.info(text, self._name, waiting, MIN_NEW_EXAMPLES)
        pairs = list(zip(own_data.train, self._digests, strict=True))
        own_data.added = frozenset(example.path for example, digest in pairs if digest.content not in history.first)
        own_data.train = [example for example, digest in pairs if digest in history.newest]
        return own_data


class PendingChanges(NamedTuple):
    """How a board's folder differs from the sums that it has sent last.

    Attributes:
        changed: the number of examples that were added, deleted or relabelled, or that hide a deletion.
        needed: how many more changes privacy asks for, unless the owner trusts the aggregator.
        obstacle: the aggregator's reason why the last burst had no new sums; empty if nothing held them back.
    """

    changed: int
    needed: int
    obstacle: str


def find_pending(run_folder: Path, name: str, folder: Path, training: Sequence[Example]) -> PendingChanges | None:
    """What a run's sums lack of these training examples; None without sums. It is safe beside a running worker.

    Raises:
        DataError: if the newest state is damaged.
    """
    state = _read_newest(run_folder / (_STATE_PREFIX + name))
    noted = _read_newest(run_folder / (_OBSTACLE_PREFIX + name))
    if state is None and noted is None:
        return None
    history, digests = read_sums_history(state, folder, training)
    if state is None:
        history = SumsHistory(changes=(frozenset(),))
    present = frozenset(digests)
    changed = len(list_contents(present ^ history.newest))
    return PendingChanges(changed, history.count_needed_changes(present), noted.facts["obstacle"] if noted else "")


def store_obstacle(store: StateStore, run_id: str, name: str, round_number: int, obstacle: str) -> None:
    """Keep `PendingChanges.obstacle` for the board's page. Raises `StorageError` if it cannot be written."""
    store.save(run_id, _OBSTACLE_PREFIX + name, State(round_number, {}, {"obstacle": obstacle[:_MAX_OBSTACLE_CHARS]}))


def _read_newest(folder: Path) -> State | None:
    newest = max(folder.glob("round-*"), default=None)
    return State(0, *state_file.read(newest)) if newest else None
