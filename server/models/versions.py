"""The stored models of a run, and the way back to an older one."""

from __future__ import annotations

from pathlib import Path

from neurofed.errors import CheckpointError
from neurofed.events.log import EventLog, fold_rounds, read_evaluation
from neurofed.events.merging import has_merged_rounds
from neurofed.options import spec
from neurofed.options.compatibility import is_strategy_object
from neurofed.options.model_choice import BEST, ModelChoice
from neurofed.options.standing import is_standing
from neurofed.scoring.best import find_best_round
from neurofed.storage.run_folder import CHECKPOINTS_FOLDER, EVENTS_FILE
from neurofed.v1.control_pb2 import ModelEntry
from neurofed.v1.monitor_pb2 import ModelChosen, Snapshot
from server.aggregation import rule
from server.models.lineage import Lineage
from server.rounds.checkpoint import CYCLE_START_KEY, SUMS_KEY, UNFINISHED_KEY, Checkpoint, CheckpointStore
from server.rounds.downloads import SENT_PREFIX
from server.rounds.rule_memory import roll_back_memory


def load_versions(store: CheckpointStore) -> dict[int, Checkpoint]:
    """A checkpoint with each stored model, by the model's round. The current model is the first."""
    found: dict[int, Checkpoint] = {}
    for checkpoint in store.load_all():
        if not found and not checkpoint.is_finished and (finished := store.load_fallback()):
            found[finished.model_round] = finished
        known = found.setdefault(checkpoint.model_round, checkpoint)
        if checkpoint.is_finished and not known.is_finished:
            found[checkpoint.model_round] = checkpoint
    return found


def list_versions(store: CheckpointStore, snapshot: Snapshot, in_use: int | None = None) -> list[ModelEntry]:
    """The stored models of a run with their scores, newest first. `in_use` is as from `read_round_in_use`."""
    stored = list(load_versions(store))
    scores = {0: snapshot.initial_metrics, **{view.round: view.metrics for view in snapshot.rounds}}
    if has_merged_rounds(snapshot):
        events = store.folder.parent / EVENTS_FILE
        scores |= {n: read_evaluation(events, n).metrics for n in stored if n not in scores}
    best = find_best_round(snapshot)
    return [
        ModelEntry(
            round=n,
            in_use=n == (stored[0] if in_use is None else in_use),
            current=n == stored[0],
            best=n == best,
            metrics=scores.get(n),
        )
        for n in sorted(stored, reverse=True)
    ]


def load_version(folder: Path, choice: ModelChoice = None) -> Checkpoint | None:
    """The newest checkpoint of a run, with the chosen model in place of its own. None if there is no checkpoint.

    So an older model has spent the privacy of all rounds. That is right, because it was chosen among them.

    Args:
        folder: folder of the run, which may still be running.
        choice: which model. None is the last finished one, or else the newest.

    Raises:
        CheckpointError: if this model is not stored, or all checkpoints are damaged.
    """
    store = CheckpointStore(folder / CHECKPOINTS_FOLDER)
    newest = store.newest()
    if newest is None:
        return None
    if choice is None:
        finished = None if newest.is_finished else store.load_fallback()
        return _replace_model(newest, finished) if finished else newest
    # The scores of a round can be in the log before its checkpoint is on the disk
    model_round = read_best_round(folder, newest.round_number) if choice == BEST else choice
    if model_round is None:
        raise CheckpointError(f"{folder} has no best model, because no round has a score: leave out @{BEST}")
    if model_round == newest.model_round and newest.is_finished:
        return _replace_model(newest, newest)
    return _replace_model(newest, require_version(load_versions(store), model_round))


def _replace_model(newest: Checkpoint, chosen: Checkpoint) -> Checkpoint:
    return Checkpoint(newest.round_number, chosen.model, Lineage.select_state(newest.state, chosen), newest.memory)


def read_best_round(folder: Path, last_round: int) -> int | None:
    """The best round of a stored run up to `last_round`. None if no round has a score."""
    events = folder / EVENTS_FILE
    return find_best_round(fold_rounds(events), last_round) if events.exists() else None


def require_version(stored: dict[int, Checkpoint], model_round: int) -> Checkpoint:
    """The checkpoint with the model of a round, from `load_versions`.

    Raises:
        CheckpointError: if this model is not stored.
    """
    if model_round not in stored:
        known = ", ".join(map(str, stored)) or "none"
        raise CheckpointError(f"the model of round {model_round} is not stored; stored rounds: {known}")
    return stored[model_round]


def choose_version(store: CheckpointStore, log: EventLog, model_round: int) -> None:
    """Do `roll_back`, and record it in the run's log."""
    run = log.summary()[0].spec
    name = run.strategy or spec.STRATEGIES[0]
    settings = spec.settings_of(run, "strategy")
    shared = not is_strategy_object(run) and rule(name, settings).sends_memory
    replaced = store.newest()
    roll_back(store, model_round, keep_memory=shared)
    # The end of the cycle is compared with the chosen model. While the newest is unfinished, the fallback must stay
    if is_standing(run) and replaced and replaced.is_finished:
        store.save_fallback(store.newest() or replaced)
    evaluated = read_evaluation(store.folder.parent / EVENTS_FILE, model_round)
    chosen = ModelChosen(model_round=model_round, confusion=evaluated.confusion, evaluation=evaluated)
    chosen.evaluation.ClearField("confusion")
    log.emit(chosen)


def roll_back(store: CheckpointStore, model_round: int, *, keep_memory: bool = False) -> None:
    """Let a run continue from the model of another round. No other process may train the run.

    The run repeats no round: its next one starts from this model, and uses the examples that are new. The workers
    keep their state, because they no longer have that of old rounds. A chosen model counts as finished.

    Args:
        store: the checkpoints of the run.
        model_round: the round that made the model.
        keep_memory: whether the rule's memory stays the newest. SCAFFOLD's must, as it is the mean of the workers'.

    Raises:
        CheckpointError: if this model is not stored.
        StorageError: if the disk is full. The run is then unchanged.
    """
    chosen = require_version(load_versions(store), model_round)
    newest = store.newest() or chosen
    if newest.model_round == model_round and newest.is_finished:
        return
    # The workers still have the newest model, and the partitions that belong to the newest round
    sent = {name: array for name, array in newest.memory.items() if name.startswith(SENT_PREFIX)}
    older = {name: array for name, array in chosen.memory.items() if not name.startswith(SENT_PREFIX)}
    memory = newest.memory if keep_memory else {**roll_back_memory(older, newest.memory), **sent}
    if chosen.state.get(SUMS_KEY) != newest.state.get(SUMS_KEY):  # a part of its head would not suit its constants
        memory = {name: array for name, array in memory.items() if name not in sent}
    state = Lineage.select_state(newest.state, chosen)
    if not chosen.is_finished:
        state[UNFINISHED_KEY] = False
    state.pop(CYCLE_START_KEY, None)  # else the end of the burst could undo this choice
    store.replace(Checkpoint(newest.round_number, chosen.model, state, memory))
