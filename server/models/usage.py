"""Knows what is in use in a folder of runs: deployed and pinned models, and the starts of unfinished runs.

It reads the stored files, so every process gets the same answer, whoever is connected. Deleting a run, pruning its
checkpoints and freeing its state on the workers all ask here. A run's folder has its own link to each backbone, so
no run depends on the frozen files of another.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from neurofed.errors import DataError, RunStateError
from neurofed.events.log import read_events, read_tail
from neurofed.events.preparation import join_names
from neurofed.options.model_choice import split_model_choice
from neurofed.storage.folders import has_pending_baselines
from neurofed.storage.run_folder import CHECKPOINTS_FOLDER, EVENTS_FILE
from neurofed.v1.control_pb2 import RunState
from server.fleet.workers import Worker
from server.models.deployments import DAMAGED_FILE, DataChoice, read_choices
from server.rounds.checkpoint import CheckpointStore

_TAIL_BYTES: Final = 1 << 18


@dataclass(frozen=True, slots=True)
class Use:
    """One reason to keep a run.

    Attributes:
        kind: its model is pinned, the boards follow it, or another run starts from it.
        run_id: the run.
        model_round: the round of the model; None for one that the run keeps anyway, such as its newest.
        user: the data name, or the run that starts from it.
    """

    kind: Literal["pinned", "followed", "start"]
    run_id: str
    model_round: int | None
    user: str


def list_uses(runs: Path) -> list[Use]:
    """All that is in use in a folder of runs.

    Raises:
        DataError: if the deployed models cannot be read.
    """
    return [*_list_deployed(read_choices(runs) or {}), *_list_starts(runs, lambda run: not _is_complete(run))]


def require_unused(
    folder: Path, unstored: Mapping[str, DataChoice] | None = None, workers: Iterable[Worker] | None = None
) -> None:
    """Check that a run can be deleted.

    Args:
        folder: the folder of the run.
        unstored: the aggregator's choices. On a full disk, the file lacks the newest ones.
        workers: all workers of the folder, also the absent ones. A followed model that none of them predicts with
            is not in use. With None, it is.

    Raises:
        RunStateError: if the run is in use, or if that is not known.
    """
    runs, run_id = folder.parent, folder.name
    if (runs / DAMAGED_FILE).exists():
        raise RunStateError(
            f"the list of deployed models was damaged, so run {run_id!r} may be in use: check the deployed models "
            f"with `neurofed use`, then delete {runs / DAMAGED_FILE}"
        )
    try:
        uses = [*_list_deployed(unstored or {}), *list_uses(runs)]
    except DataError as error:
        raise RunStateError(f"run {run_id!r} may be in use: {error}; restart `neurofed server` to repair it") from None
    for use in uses:
        if use.run_id == run_id and (reason := _explain(use, workers)):
            raise RunStateError(reason)


def open_checkpoints(folder: Path, list_shown_rounds: Callable[[], Collection[int]] = tuple) -> CheckpointStore:
    """The checkpoints of the run in a folder. The store keeps the models that are in use, and those that are shown."""
    return CheckpointStore(folder / CHECKPOINTS_FOLDER, lambda: {*_list_used_rounds(folder), *list_shown_rounds()})


def _list_used_rounds(folder: Path) -> set[int]:
    uses = list(_list_starts(folder.parent, _needs_initial_weights))
    with contextlib.suppress(DataError):  # a pin has its own file, and the aggregator follows the newest model
        uses += _list_deployed(read_choices(folder.parent) or {})
    return {use.model_round for use in uses if use.run_id == folder.name and use.model_round is not None}


def _list_deployed(choices: Mapping[str, DataChoice]) -> Iterator[Use]:
    for data, choice in choices.items():
        if choice.pinned:
            yield Use("pinned", choice.pinned.run_id, choice.pinned.round_number, data)
        yield Use("followed", choice.followed.run_id, choice.followed.round_number, data)


def _list_starts(runs: Path, counts: Callable[[Path], bool]) -> Iterator[Use]:
    for folder in runs.iterdir():
        with contextlib.suppress(OSError, DataError, StopIteration):  # it is no run, or none that can continue
            if counts(folder) and (initial := next(read_events(folder / EVENTS_FILE)).run_submitted.spec.initial):
                run_id, choice = split_model_choice(initial)
                yield Use("start", run_id, choice if isinstance(choice, int) else None, folder.name)


def _needs_initial_weights(folder: Path) -> bool:
    """A run's first checkpoint has them. This is asked of each run after each round, so it reads no log."""
    try:
        has_checkpoint = any(name.startswith("round-") for name in os.listdir(folder / CHECKPOINTS_FOLDER))  # noqa: PTH208
    except FileNotFoundError:
        return True
    return not has_checkpoint or has_pending_baselines(folder)


def _is_complete(folder: Path) -> bool:
    """Until then, a run's workers may need to know which examples its initial model has trained on."""
    for event in reversed(read_tail(folder / EVENTS_FILE, _TAIL_BYTES)):
        if event.WhichOneof("payload") in ("run_finished", "run_resumed"):
            return event.run_finished.state == RunState.RUN_STATE_COMPLETED and not has_pending_baselines(folder)
    return False


def _explain(use: Use, workers: Iterable[Worker] | None) -> str:
    """Why a run cannot be deleted, and what to do. Empty if this use does not matter."""
    model = f"the model of run {use.run_id!r}"
    if use.kind == "pinned":
        return f"{model} is pinned as the deployed model: choose another one first"
    if use.kind == "start":
        return f"run {use.user!r} starts from {model}: let that run complete, or delete it first"
    if workers is None:
        return f"{model} is deployed: delete it on the dashboard of `neurofed server`"
    names = sorted(one.name for one in workers if one.served_data is None or use.user in one.served_data)
    remedy = "deploy another model first, or forget the workers that are gone"
    return f"{join_names(names)} may predict with {model}: {remedy}" if names else ""
