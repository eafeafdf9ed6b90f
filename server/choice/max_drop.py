"""Decides whether a new model is worse than the current one (`--max-drop`).

Both models are scored on the same examples, because these change: on the aggregator's validation data, or else on
its test data, or else on the workers' held-out examples. So no score is stored in a checkpoint.

Of three or more workers, a winsorised mean of the gains is compared too, and a drop of either mean refuses the model.
So one worker's false scores cannot get a worse model accepted. On the workers, each round sends two more models,
uncompressed. Round 1 is checked only if round 0 has a trained model. After a refusal, the aggregation rule and the
workers roll their state back. `RoundLoop` decides which rounds are judged, and against which model.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from neurofed import metrics
from neurofed.options.plan import RunPlan
from neurofed.options.standing import ends_burst
from neurofed.scoring.verdict import MIN_WINSORISED, estimate_gain
from neurofed.transport.record_names import CANDIDATE, IN_USE
from neurofed.v1.control_pb2 import RunSpec
from server.choice.comparison import ScoreAtWorkers
from server.rounds.evaluation import Evaluator, GlobalModel, Scores, WorkerScores, combine_common_scores, combine_scores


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


class ModelGate:
    """Compares the two models of one round. Create it before the training tasks are sent.

    At the start of a burst, the workers score the current model even without `--max-drop`, to show its drift.
    Without `is_judged`, the round's model is always accepted.
    """

    def __init__(
        self,
        run: RunSpec,
        plan: RunPlan,
        round_number: int,
        in_use: GlobalModel,
        evaluator: Evaluator,
        score: ScoreAtWorkers,
        *,
        is_judged: bool = True,
    ) -> None:
        self._in_use = in_use
        self._evaluator = evaluator
        self._score_at_workers = score
        self._metric = run.max_drop_metric
        self._uses_validation_data = plan.max_drop_data == "validation"
        self._enabled = bool(run.max_drop and is_judged and (round_number > 1 or plan.has_trained_start))
        shows_drift = run.data and not run.buffer and ends_burst(run, round_number - 1)
        asks_workers = shows_drift or (self._enabled and not evaluator.has_test_data)
        self._worker_scores = score(in_use, IN_USE) if asks_workers else {}

    @property
    def start_scores(self) -> Scores:
        """The workers' scores of the model from which the round starts. Empty if they were not asked."""
        return combine_scores(self._worker_scores.values())

    def compare(self, candidate: GlobalModel) -> ScoreComparison | None:
        """Score both models. None if every model is accepted."""
        if not self._enabled:
            return None
        if self._evaluator.has_test_data:
            return ScoreComparison(self._score_here(self._in_use), self._score_here(candidate), self._metric)
        old = self._worker_scores
        new = self._score_at_workers(candidate, CANDIDATE) if old else {}
        workers = [(old[node], new[node]) for node in sorted(old.keys() & new.keys())]
        return ScoreComparison(*combine_common_scores(old, new), self._metric, workers)

    def _score_here(self, model: GlobalModel) -> Scores:
        scores = self._evaluator.score(model)
        return metrics.parts(scores, metrics.VALIDATION) if self._uses_validation_data else scores
