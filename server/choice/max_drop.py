"""The stage of `--max-drop`: it refuses a model that is too much worse than the round's fallback.

Both models are scored on the same examples, because these change: on the aggregator's validation data, or else on
its test data, or else on the workers' held-out examples. So no score is stored in a checkpoint.

Of three or more workers, a winsorised mean of the gains is compared too, and a drop of either mean refuses the model.
So one worker's false scores cannot get a worse model accepted. On the workers, each round sends two more models,
uncompressed. Round 1 is checked only if round 0 has a trained model. After a refusal, the aggregation rule and the
workers roll their state back.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from neurofed import metrics
from neurofed.scoring.best import balances_classes
from neurofed.scoring.verdict import MIN_WINSORISED, estimate_gain
from neurofed.transport.record_names import CANDIDATE
from neurofed.v1.monitor_pb2 import RunNoted
from server.rounds.evaluation import GlobalModel, Scores, WorkerScores, combine_common_scores
from server.rounds.round import Round
from server.rounds.stages import Stage, StageContext


class ScoreComparison(NamedTuple):
    """The scores of the current model and of a candidate, on the same examples, and the metric that the run prefers."""

    in_use: Scores
    candidate: Scores
    metric: str = ""
    workers: Sequence[tuple[WorkerScores, WorkerScores]] = ()
    """Each worker's scores of both models, if workers have measured them."""

    @property
    def compared_metric(self) -> str:
        """The preferred metric if both models have it, else the accuracy, else the loss."""
        known = (name for name in (self.metric, metrics.ACCURACY) if name in self.in_use and name in self.candidate)
        return next(known, metrics.LOSS)

    @property
    def has_both_scores(self) -> bool:
        """Whether both models have a score."""
        return math.isfinite(self._rate(self.in_use)) and self.compared_metric in self.candidate

    def is_worse(self, max_drop: float) -> bool:
        """Whether the candidate has lost more accuracy than this, or else has gained more loss. NaN is worse."""
        if not self.has_both_scores:
            return False
        if not self._rate(self.candidate) >= self._rate(self.in_use) - max_drop:
            return True
        return self._estimate_robust_gain() < -max_drop

    def _estimate_robust_gain(self) -> float:
        """One worker's gain, true or false, must not hide the losses of the others."""
        gains = []
        examples = []
        for before, after in self.workers:
            gain = self._rate(after.scores) - self._rate(before.scores)
            if math.isfinite(gain):
                gains.append(gain)
                examples.append(before.examples)
        return estimate_gain(gains, examples) if len(gains) >= MIN_WINSORISED else 0.0

    def _rate(self, scores: Scores) -> float:
        score = float(scores.get(self.compared_metric, math.nan))
        return -score if self.compared_metric == metrics.LOSS else score


class MaxDrop(Stage):
    """Compares the model of a round with its fallback."""

    def __init__(self, context: StageContext) -> None:
        self._context = context
        self._scorer = context.scorer
        self._run = context.run

    def after_selection(self, current: Round) -> None:
        """Without test data, the workers score the fallback before they train."""
        if self._judges(current) and not self._scorer.evaluator.has_test_data:
            self._scorer.score_fallback(current)

    def after_training(self, current: Round) -> None:
        """Refuse a worse model. One whose head refit has failed is not compared with a usable one."""
        model = current.model
        lacks_refit = current.ends_cycle and not model.is_finished and self._context.is_usable(current.fallback)
        if lacks_refit or not self._judges(current):
            return
        comparison = self._compare(current)
        if not comparison.is_worse(self._run.max_drop):
            self._note_limits(current.number, comparison)
            return
        current.refusal = "worse"
        current.refused_scores = comparison.candidate
        if model.is_finished:  # the fallback has beaten a refitted model, so it awaits no refit
            current.fallback = replace(current.fallback, is_finished=True)

    def _judges(self, current: Round) -> bool:
        has_trained_fallback = current.number > 1 or self._context.plan.has_trained_start
        return has_trained_fallback and (current.ends_cycle or not self._context.judges_only_finished(current.number))

    @property
    def _metric(self) -> str:
        """Balancing trades accuracy for balanced accuracy, so a run that balances its classes guards the latter."""
        return self._run.max_drop_metric or (metrics.BALANCED_ACCURACY if balances_classes(self._run) else "")

    def _compare(self, current: Round) -> ScoreComparison:
        metric = self._metric
        if self._scorer.evaluator.has_test_data:
            return ScoreComparison(self._score_here(current.fallback), self._score_here(current.model), metric)
        old = self._scorer.score_fallback(current)
        new = self._scorer.score_at_workers(current.number, current.model, CANDIDATE) if old else {}
        workers = [(old[node], new[node]) for node in sorted(old.keys() & new.keys())]
        return ScoreComparison(*combine_common_scores(old, new), metric, workers)

    def _score_here(self, model: GlobalModel) -> Scores:
        scores = self._scorer.evaluator.score(model)
        uses_validation_data = self._context.plan.max_drop_data == "validation"
        return metrics.parts(scores, metrics.VALIDATION) if uses_validation_data else scores

    def _note_limits(self, round_number: int, comparison: ScoreComparison) -> None:
        wanted = self._metric
        if not comparison.has_both_scores:
            text = "cannot check its model, because no held-out example was scored"
        elif wanted not in ("", comparison.compared_metric):
            text = f"has compared {comparison.compared_metric}, because no {wanted} was reported"
        else:
            return
        self._context.emit(RunNoted(text=f"round {round_number}: --max-drop {text}"))
