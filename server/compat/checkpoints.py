"""Upgrades the checkpoint from which a run of an earlier version continues."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import Any

from neurofed.errors import DataError
from server.rounds.checkpoint import CYCLE_START_KEY, SUMS_KEY, UNFINISHED_KEY, Checkpoint, CheckpointStore
from server.rounds.stages import StageContext
from workloads.training.constants import load_constants, remove_constants


def upgrade_checkpoint(checkpoint: Checkpoint, context: StageContext, store: CheckpointStore) -> Checkpoint:
    """The checkpoint in today's format. It is stored so after the next round."""
    state = dict(checkpoint.state)
    upgraded = replace(checkpoint, state=state)
    _mark_unfinished(state, checkpoint, context)
    _upgrade_sums(state)
    if "file" in state.get(CYCLE_START_KEY, {}):
        _upgrade_cycle_start(state, upgraded, store)
    return upgraded


def _mark_unfinished(state: dict[str, Any], checkpoint: Checkpoint, context: StageContext) -> None:
    """Versions up to 0.7 did not mark a model that awaits its head refit."""
    plan = context.plan
    if context.awaits_refit and checkpoint.model_round and UNFINISHED_KEY not in state:
        is_last = checkpoint.round_number == plan.rounds
        state[UNFINISHED_KEY] = not (is_last or plan.ends_training(context.run, checkpoint.model_round))


def _upgrade_sums(state: dict[str, Any]) -> None:
    """Version 0.4 did not store the workers of its sums, and kept the start of a cycle in the same entry."""
    if not state.get(SUMS_KEY):
        return
    state[SUMS_KEY] = sums = dict(state[SUMS_KEY])
    if (file := sums.pop("start", None)) and CYCLE_START_KEY not in state:
        state[CYCLE_START_KEY] = {"file": file, "constants": sums["constants"]}
    if sums.get("members") is None:
        names = state.get("state-rounds", {}) if sums.get("constants") is not None else ()
        sums["members"] = dict.fromkeys(names, False)


def _upgrade_cycle_start(state: dict[str, Any], checkpoint: Checkpoint, store: CheckpointStore) -> None:
    """Versions up to 0.8 stored the start of a cycle as a frozen file. It becomes a part of the fallback."""
    start = dict(state.pop(CYCLE_START_KEY))
    file = start.pop("file")
    fallback = store.load_fallback() or (checkpoint if checkpoint.is_finished else None)
    if fallback is None:
        return
    with contextlib.suppress(DataError):  # the file is gone after an upgrade, or if the run repeats an earlier cycle
        fallback = replace(fallback, cycle_start=load_constants(file))
        store.save_fallback(fallback)
        remove_constants(store.folder.parent, file)
    if fallback.cycle_start:
        state[CYCLE_START_KEY] = {**start, "fallback_round": fallback.round_number}
