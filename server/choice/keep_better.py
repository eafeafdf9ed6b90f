"""The end of a run with a trained start: its model is that of round 0, unless training has made a better one."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from google.protobuf.message import Message as Payload

from neurofed import metrics
from neurofed.events.log import read_evaluation
from neurofed.events.summary import EVALUATED_BY_WORKERS, find_evaluator
from neurofed.scoring.best import beats_baseline, find_best_round
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.transport.tensors import model_digest
from neurofed.v1.monitor_pb2 import ModelChosen, ModelEvaluated, Snapshot
from server.choice.comparison import ModelJudge, NodeScores
from server.models.versions import load_versions, roll_back
from server.rounds.checkpoint import Checkpoint, CheckpointStore
from server.rounds.evaluation import Scores, combine_common_scores
from server.rounds.model_parts import ModelParts


class _Outcome(NamedTuple):
    """The round that was compared with round 0, whether it is kept, and the reported scores of both."""

    trained_round: int
    keeps_trained: bool
    before: Scores
    after: Scores


@dataclass(frozen=True, slots=True)
class FinalModel:
    """Chooses the model of a run after its last round.

    Attributes:
        judge: compares models as the run's plan says.
        store: the checkpoints of the run.
        parts: divides stored models.
        emit: writes an event to the run's log.
        advise: see `SumsMethod.advise_after_run`.
    """

    judge: ModelJudge
    store: CheckpointStore
    parts: ModelParts
    emit: Callable[[Payload], object]
    advise: Callable[[Scores, Scores], str] | None = None

    def choose(self, snapshot: Snapshot) -> None:
        """Let the newest checkpoint have the chosen model. This can be repeated after a crash."""
        stored = {number: saved for number, saved in load_versions(self.store).items() if saved.is_finished}
        if snapshot.HasField("hand_over") or 0 not in stored:
            return
        if not max(stored):
            outcome = _Outcome(0, False, snapshot.initial_metrics, snapshot.initial_metrics)
        elif self.judge.plan.choice == "best-score":
            outcome = self._take_best_score(snapshot, stored)
        else:
            outcome = self._compare(snapshot, stored)
        chosen = outcome.trained_round if outcome.keeps_trained else 0
        roll_back(self.store, chosen)
        model = self.parts.divide(chosen, stored[chosen].model)
        if chosen != max(stored):
            self.judge.evaluator.show_samples(model)
        kept_scores = outcome.after if chosen else outcome.before
        self.emit(
            ModelChosen(
                model_round=chosen,
                confusion=self._read_evaluation(chosen).confusion,
                automatic=True,
                model_sha256=model_digest(self.parts.select_shared(stored[chosen].model)),
                trained_round=outcome.trained_round,
                before=dict(outcome.before),
                after=dict(outcome.after),
                advice=self.advise(outcome.before, kept_scores) if self.advise else "",
            )
        )

    def _compare(self, snapshot: Snapshot, stored: Mapping[int, Checkpoint]) -> _Outcome:
        score_round = functools.cache(lambda round_number: self._score(stored[round_number], round_number))
        best = find_best_round(snapshot)
        best_scores = self.judge.plan.select_choosing_scores(self._read_evaluation(best or 0).metrics)
        compared = self.judge.compare_rounds(score_round, max(stored), best if best in stored else None, best_scores)
        self.emit(compared)
        before: Scores = snapshot.initial_metrics
        after: Scores = self._read_evaluation(compared.round).metrics
        if compared.score and find_evaluator(before) == EVALUATED_BY_WORKERS:  # these are of the same examples
            shown = {node: one for node, one in score_round(0).items() if metrics.KNOWN_GROUPS not in one.scores}
            before, after = combine_common_scores(shown, score_round(compared.round))
        return _Outcome(compared.round, compared.keeps_trained, before, after)

    def _take_best_score(self, snapshot: Snapshot, stored: Mapping[int, Checkpoint]) -> _Outcome:
        """The rule of version 0.4, whose best round has already beaten round 0."""
        best = find_best_round(snapshot)
        has_baseline = snapshot.HasField("baseline")
        trained = best if has_baseline and best and best in stored else max(stored)
        if snapshot.examples_differ:
            before, after = combine_common_scores(self._score(stored[0]), self._score(stored[trained]))
            if before and after:
                return _Outcome(trained, beats_baseline(snapshot.baseline, before, after), before, after)
        scores = self._read_evaluation(trained).metrics
        is_unscored = not (has_baseline and scores)
        return _Outcome(trained, trained == best or is_unscored, snapshot.initial_metrics, scores)

    def _score(self, checkpoint: Checkpoint, number: int = 0) -> NodeScores:
        return self.judge.score(self.parts.divide(checkpoint.model_round, checkpoint.model), number)

    def _read_evaluation(self, round_number: int) -> ModelEvaluated:
        return read_evaluation(self.store.folder.parent / EVENTS_FILE, round_number)
