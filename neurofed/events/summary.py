"""Values derived from a run's snapshot: names of states, speed and energy of the workers."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from neurofed import metrics
from neurofed.options.standing import format_wait_condition, is_standing
from neurofed.system.terminal import CONTROLS, decode_names
from neurofed.v1 import control_pb2
from neurofed.v1.control_pb2 import RunEntry
from neurofed.v1.monitor_pb2 import RoundView, Snapshot, WorkerEntry, WorkerRound, WorkerState, WorkerView

WORKER_SYMBOLS: Final = {
    "idle": "·",
    "receiving": "↓",
    "training": "◐",
    "sending": "↑",
    "done": "✓",
    "failed": "!",
    "rejected": "⊘",
    "quarantined": "⊘",
    "lost": "✕",
    "removed": "−",
    "refused": "≠",
    "away": "?",
    "leaving": "→",
    "left": "○",
    "resting": "‖",
    "off-hours": "☾",
    "no-data": "∅",
}
"""A symbol for each state of a worker, so that states differ not only in colour."""
EVALUATED_BY_WORKERS, EVALUATED_BY_AGGREGATOR = "workers", "aggregator"
"""Where the global model is evaluated: on the workers, with their held-out examples, or on the aggregator."""

MAX_MESSAGE_CHARS: Final = 1000
"""Where a message from another machine is cut. Errors end with their advice, so the longest must fit."""

TRAINING_STATES: Final = frozenset({control_pb2.RUN_STATE_RUNNING, control_pb2.RUN_STATE_PAUSING})

_SPACES: Final = re.compile(r"[ \t-\r\x85\u2028\u2029]+")
_FINAL_RUN_STATES: Final = frozenset(
    {control_pb2.RUN_STATE_COMPLETED, control_pb2.RUN_STATE_STOPPED, control_pb2.RUN_STATE_FAILED}
)


def steps_per_s(worker_round: WorkerRound) -> float | None:
    """Training steps per second of a worker, between its first and last report; None before the second report."""
    elapsed_s, steps = (
        worker_round.moved_unix_s - worker_round.began_unix_s,
        worker_round.step - worker_round.began_step,
    )
    return steps / elapsed_s if elapsed_s > 0 and steps > 0 else None


def samples_per_s(snapshot: Snapshot) -> dict[str, float]:
    """Measured speed of each worker in examples per second, in its current or last task.

    An example counts once in a round, even if the task uses it several times. During a task, the time of its steps is
    measured, and the number of examples in a step comes from the worker's last result.

    Args:
        snapshot: the run; only its last two rounds are used.

    Returns:
        Examples per second by worker, without workers that have left or have no result in those rounds.
    """
    present = {worker.name for worker in snapshot.workers if worker.present}
    done: dict[str, WorkerRound] = {}
    newest: dict[str, WorkerRound] = {}
    for view in snapshot.rounds[-2:]:
        for worker_round in view.workers:
            newest[worker_round.name] = worker_round
            if worker_round.state == WorkerState.WORKER_STATE_DONE:
                done[worker_round.name] = worker_round
    speeds = {
        name: _samples_per_s(newest[name], worker_round) for name, worker_round in done.items() if name in present
    }
    return {name: speed for name, speed in speeds.items() if speed is not None}


def _samples_per_s(now: WorkerRound, done: WorkerRound) -> float | None:
    if not done.examples:  # hidden by secure aggregation
        return None
    pace = steps_per_s(now) if now.state == WorkerState.WORKER_STATE_TRAINING else None
    if pace is not None and done.steps:
        return pace * done.examples / done.steps
    train_s = done.metrics.get(metrics.TRAIN_S, 0.0)
    return finite(done.examples / train_s) if train_s > 0 and math.isfinite(train_s) else None


def energy_j(rounds: Iterable[RoundView]) -> float | None:
    """The modelled energy of all workers in some rounds; None if no worker reported energy."""
    return reduce_known(
        sum, (worker_round.metrics.get(metrics.ENERGY_J) for view in rounds for worker_round in view.workers)
    )


def reduce_known(reduce: Callable[[list[float]], float], values: Iterable[float | None]) -> float | None:
    """Apply `reduce` to the known numbers. None if there are none, or if JSON cannot represent the result."""
    known = [value for value in values if value is not None]
    return finite(reduce(known)) if known else None


def finite(value: float | None) -> float | None:
    """The number; None if JSON cannot represent it."""
    return value if value is not None and math.isfinite(value) else None


def is_finished(view: RoundView) -> bool:
    """Whether a round has its new global model, evaluated."""
    return view.evaluated or bool(view.metrics)  # events of older versions have no `evaluated`


def find_evaluator(scores: Mapping[str, float]) -> str | None:
    """Where the scores of a model were measured; None if there are none.

    Args:
        scores: the scores, by name.
    """
    if not scores:
        return None
    means = {name: value for name, value in metrics.parts(scores, metrics.WORKERS).items() if name in scores}
    return (
        EVALUATED_BY_WORKERS
        if means and all(scores[name] == value for name, value in means.items())
        else EVALUATED_BY_AGGREGATOR
    )


def is_over(state: int) -> bool:
    """Whether a run in this state has ended; it may still be resumed."""
    return state in _FINAL_RUN_STATES


def run_state_name(state: int) -> str:
    """A run's state in one lower-case word, such as `running`."""
    value = control_pb2.RunState.DESCRIPTOR.values_by_number.get(state)
    return value.name.removeprefix("RUN_STATE_").lower() if value else str(state)


def describe_run_condition(snapshot: Snapshot) -> str:
    """A run's state for people. A standing run that continues by itself is `standing`, or after an error `stalled`."""
    if (
        is_standing(snapshot.spec)
        and snapshot.state == control_pb2.RUN_STATE_PAUSED
        and format_wait_condition(snapshot)
    ):
        return "stalled" if snapshot.fault else "standing"
    return run_state_name(snapshot.state)


def run_entry_to_dict(entry: RunEntry) -> dict[str, Any]:
    """An entry of the list of runs, for the web page and `neurofed runs --json`."""
    return {
        "run_id": entry.run_id,
        "state": run_state_name(entry.state),
        "round": entry.round,
        "rounds": entry.rounds,
        "workload": entry.workload,
        "reason": entry.reason,
        "standing": entry.standing,
        "waits": entry.waits,
        "started_unix_s": entry.started_unix_s,
        "headline": entry.headline,
        "score": entry.score if entry.HasField("score") else None,
        "energy_j": entry.energy_j if entry.HasField("energy_j") else None,
    }


def worker_state_name(state: int) -> str:
    """A worker's state in one lower-case word, such as `training`."""
    value = WorkerState.DESCRIPTOR.values_by_number.get(state)
    return value.name.removeprefix("WORKER_STATE_").lower() if value else str(state)


def find_worker_states(snapshot: Snapshot) -> dict[str, str]:
    """The current state of each worker of a run, as all views show it: a key of `WORKER_SYMBOLS`."""
    newest = snapshot.rounds[-1] if snapshot.rounds else snapshot.sums_round
    in_round = {part.name: worker_state_name(part.state) for part in newest.workers}
    states = in_round | {
        worker.name: _find_worker_state(worker, in_round.get(worker.name, "idle"), snapshot.state)
        for worker in snapshot.workers
    }
    return states | {worker.name: "refused" for worker in snapshot.refused if worker.name in states}


def _find_worker_state(worker: WorkerView, in_round: str, run_state: int) -> str:
    if worker.lacks_data:
        return "no-data"
    if worker.quarantined:
        return "quarantined"
    if worker.drained:
        return "leaving" if worker.present else "left"
    if not worker.present:
        return "away" if run_state == control_pb2.RUN_STATE_WAITING else "lost"
    state = "training" if worker.HasField("features") else in_round
    if worker.HasField("transfer"):
        state = "sending" if worker.transfer.is_upload else "receiving"
    return "idle" if is_over(run_state) and state in ("receiving", "training", "sending") else state


def worker_condition(entry: WorkerEntry) -> str:
    """What a worker's heartbeat says, with or without a run: a key of `WORKER_SYMBOLS`, such as `idle` or `training`.

    `resting` means that it pauses to cool down. A worker that is not connected has `left` if it was drained. It is
    `away` after an orderly stop, `removed` if its certificate is revoked, `refused` if it has another version, and
    `lost` otherwise.
    """
    if entry.revoked or entry.refusal:
        return "removed" if entry.revoked else "refused"
    if entry.state == WorkerState.WORKER_STATE_LOST:
        stopped = "left" if entry.drained else "away"
        return stopped if entry.leaving else "lost"
    if entry.quarantined:
        return "quarantined"
    if entry.leaving:
        return "leaving"
    if entry.outside_hours and entry.state == WorkerState.WORKER_STATE_IDLE:
        return "off-hours"
    return "resting" if entry.resting else worker_state_name(entry.state)


def one_line(text: str, limit: int = MAX_MESSAGE_CHARS) -> str:
    """Make text from the network safe to print: one line without control characters, of limited length."""
    line = CONTROLS.sub("\ufffd", _SPACES.sub(" ", decode_names(text).strip()))
    return line if len(line) <= limit else line[: limit - 1] + "…"
