"""The stage that keeps a training cycle, or a run with `--initial`, from replacing its model by a worse one.

It comes after all other decisions of a cycle's last round, so it also covers a head refit at the start of the cycle.
The refused model is stored, so that the user can still choose it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np

from neurofed.v1.monitor_pb2 import ReplacementChecked, RunNoted, Snapshot
from server.choice.replacement import OTHER_VERSION, check_replacement, create_judge, find_obstacle
from server.rounds.checkpoint import Checkpoint, CheckpointStore
from server.rounds.evaluation import GlobalModel, combine_scores
from server.rounds.round import Round
from server.rounds.stages import Stage, StageContext


class Guard(Stage):
    """Compares the result of a cycle with the run's model before that cycle.

    Args:
        context: the run.
        store: its checkpoints.
        read_snapshot: returns its state.
        add_classes: gives a stored model the classes that the run has added since.
        fixed_state: entries that the state of each checkpoint has.
    """

    def __init__(
        self,
        context: StageContext,
        store: CheckpointStore,
        read_snapshot: Callable[[], Snapshot],
        add_classes: Callable[[Checkpoint], Checkpoint],
        fixed_state: Mapping[str, Any],
    ) -> None:
        self._context = context
        self._store = store
        self._read_snapshot = read_snapshot
        self._add_classes = add_classes
        self._fixed_state = fixed_state

    def after_training(self, current: Round) -> None:
        """Refuse the result of a cycle if it is significantly worse."""
        if not current.ends_cycle or not current.kept.is_finished:
            return
        if (earlier := self._load_earlier(current)) is None:
            return
        if not _have_same_tensors(earlier, current.kept):
            self._decide(current, earlier)
        if not any(earlier.entries == model.entries for model in current.history):
            self._context.parts.discard([earlier], current.kept)

    def after_decision(self, current: Round) -> None:
        """The dashboard and the report show the samples of the model that stays."""
        if current.refusal == "worse" and current.ends_cycle:
            self._context.scorer.evaluator.show_samples(current.kept)

    def _load_earlier(self, current: Round) -> GlobalModel | None:
        """The run's model before the cycle. None if it had no trained one."""
        if current.begins_cycle and self._context.is_usable(current.previous):
            return current.previous
        if stored := self._store.load_fallback():
            return self._context.restore_model(self._add_classes(stored))
        return None

    def _decide(self, current: Round, earlier: GlobalModel) -> None:
        later = current.kept
        if obstacle := find_obstacle(self._context):
            self._report(ReplacementChecked(replaces=True, obstacle=obstacle), earlier, later)
            return
        judge = create_judge(self._context, current.number)
        before = judge.score(earlier)
        after = judge.score(later, 1)
        checked = check_replacement(judge, before, after)
        checked.replaces |= not before  # a run without examples to compare on must still learn
        if not checked.replaces:
            self._store_refused(later)
            current.refused_scores = current.refused_scores or combine_scores(after.values())
            current.refusal = "worse"
            current.fallback = earlier
        elif earlier.other_code:  # its weights were scored with today's code, which shows only whether training harms
            checked = ReplacementChecked(replaces=True, obstacle=OTHER_VERSION)
        self._report(checked, earlier, later)

    def _store_refused(self, model: GlobalModel) -> None:
        newest = self._store.newest()
        memory = newest.memory if newest else {}
        refused = Checkpoint(model.round_number, model.whole, self._fixed_state, memory)
        self._store.save_refused(refused.attribute_to(model.other_code))

    def _report(self, checked: ReplacementChecked, earlier: GlobalModel, later: GlobalModel) -> None:
        checked.round = later.round_number
        checked.earlier_round = earlier.round_number
        if checked.replaces and checked.obstacle not in ("", self._read_snapshot().replacement.obstacle):
            text = f"its model replaces that of round {earlier.round_number} without a comparison: {checked.obstacle}"
            self._context.emit(RunNoted(text=f"round {later.round_number}: {text}"))
        self._context.emit(checked)


def _have_same_tensors(first: GlobalModel, second: GlobalModel) -> bool:
    others = second.whole
    return all(np.array_equal(array, others[name]) for name, array in first.whole.items())
