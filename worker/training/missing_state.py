"""Notices that a worker has lost its state of a run, so that the run can say so.

A missing state looks like that of a new worker. Only the aggregator knows the difference: its task names the first
round in which it has accepted an update of this worker.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

from worker.data.split_history import STATE_PREFIX
from worker.state import KEEP_ROUNDS
from worker.task import RoundState, TaskConfig

_LOG = logging.getLogger(__name__)


def lacks_state(state: RoundState, task: TaskConfig, names: Iterable[str]) -> bool:
    """Whether a state is missing or damaged. `names` are those that each training task of the run saves."""
    if not task.first_update:
        return False
    missing = [name for name in names if not state.has_last(name)]
    if task.data and _lacks_file_lists(state, task):
        missing.append("the lists of files")
    if missing:
        _LOG.warning(
            "run %s: the state after round %d is missing or damaged in %s: %s",
            *(state.run_id, task.state_round, state.place, ", ".join(missing)),
        )
    return bool(missing)


def _lacks_file_lists(state: RoundState, task: TaskConfig) -> bool:
    """Each task stores a list, also an evaluation. So a loss shows as a history that begins too late."""
    name = STATE_PREFIX + task.data
    rounds = state.store.list_rounds(state.run_id, name)
    if not rounds:  # a workload with `load=` has no lists
        return False
    earlier = [number for number in rounds if number < task.round_number]
    loaded = state.store.load(state.run_id, name, task.round_number)
    is_damaged = bool(earlier) and (loaded is None or loaded.round_number != max(earlier))
    return is_damaged or (min(rounds) > task.first_update and len(rounds) < KEEP_ROUNDS)
