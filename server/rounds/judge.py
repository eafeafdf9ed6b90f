"""Compares a trained model with the start of its run or burst, on the examples that the plan names."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from neurofed import metrics
from neurofed.options.compatibility import is_masked
from neurofed.options.plan import RunPlan
from neurofed.scoring.best import choose_score
from neurofed.scoring.scores import Evaluation
from neurofed.scoring.verdict import ScorePair, judge_gain
from neurofed.transport.record_names import CANDIDATE
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ModelsCompared
from server.rounds.evaluation import Evaluator, GlobalModel, Scores, WorkerScores, combine_common_scores

NodeScores = Mapping[int, WorkerScores]
"""A model's scores, by the node that has measured them."""
ScoreAtWorkers = Callable[[GlobalModel, str], NodeScores]
"""Lets the workers of a round score a model for a purpose, such as `CANDIDATE`."""
_AGGREGATOR: Final = 0
_ASSUMED_EXAMPLES: Final = 20
"""Stands for a number of examples that is not known, as a worker's under secure aggregation."""


@dataclass(frozen=True, slots=True)
class ModelJudge:
    """Scores and compares models after one round.

    Attributes:
        run: the options of the run.
        plan: names the examples.
        evaluator: has the aggregator's examples.
        score_at_workers: asks the workers.
    """

    run: RunSpec
    plan: RunPlan
    evaluator: Evaluator
    score_at_workers: ScoreAtWorkers

    @property
    def _asks_workers(self) -> bool:
        return self.plan.choice_data not in ("validation", "test")

    def score(self, model: GlobalModel) -> NodeScores:
        """Score a model now, because the workers' examples may have changed since its round."""
        if self._asks_workers:
            return self.score_at_workers(model, CANDIDATE)
        found = self.evaluator.score_for_choice(model, on_validation_data=self.plan.choice_data == "validation")
        return {_AGGREGATOR: found} if found.scores else {}

    def compare(self, before: NodeScores, after: NodeScores, round_number: int, candidates: int = 1) -> ModelsCompared:
        """Judge the model of a round, which has the scores `after`. It may be the best of several `candidates`."""
        nodes = sorted(before.keys() & after.keys())
        # By majority, so that no worker decides with a score that only it reports
        names = Counter(choose_score(self.run, before[node].scores) for node in nodes)
        name = max(sorted(names), key=names.__getitem__, default="")
        pairs = [
            ScorePair(
                before[node].scores.get(name, math.nan),
                after[node].scores.get(name, math.nan),
                self._count_effective_examples(before[node], name),
            )
            for node in nodes
        ]
        verdict = judge_gain(name, pairs, candidates)
        keeps_trained = verdict == "better" or (verdict == "undecided" and self.plan.trusts_training)
        compared = ModelsCompared(round=round_number, verdict=verdict, keeps_trained=keeps_trained)
        mean_before, mean_after = combine_common_scores(before, after)
        if name in mean_before:
            compared.score = name
            compared.before = mean_before[name]
            compared.after = mean_after.get(name, math.nan)
            if all(self._knows_count(before[node]) for node in nodes):
                compared.examples = min(sum(before[node].examples for node in nodes), 2**63 - 1)
        return compared

    def compare_rounds(
        self, score_round: Callable[[int], NodeScores], last: int, best: int | None, best_scores: Scores | None = None
    ) -> ModelsCompared:
        """Judge the last round against round 0. The round with the best score takes its place if it beats both.

        With `best_scores` from the log, workers get the model of that round again only if it can win.
        """
        compared = self.compare(score_round(0), score_round(last), last)
        if not best or best == last:
            return compared
        if compared.keeps_trained and best_scores and compared.score in best_scores:
            examples = sum(self._count_effective_examples(one, compared.score) for one in score_round(last).values())
            logged = ScorePair(compared.after, best_scores[compared.score], examples)
            if judge_gain(compared.score, [logged], candidates=last) != "better":
                return compared
        against_start = self.compare(score_round(0), score_round(best), best, candidates=last)
        against_last = self.compare(score_round(last), score_round(best), best, candidates=last)
        if against_start.verdict == "better" and (against_last.verdict == "better" or not compared.keeps_trained):
            return against_start
        return compared

    def _knows_count(self, found: WorkerScores) -> bool:
        if self._asks_workers:
            return not is_masked(self.run)
        return found.examples > 1  # see `Evaluator.score_for_choice`

    def _count_effective_examples(self, found: WorkerScores, name: str) -> float:
        """The number of independent examples that would give the score as precisely."""
        counts = found.scores.scores if isinstance(found.scores, Evaluation) else None
        if counts is None:
            return found.examples if self._knows_count(found) else _ASSUMED_EXAMPLES
        examples = counts.sums.effective_examples
        if name == metrics.BALANCED_ACCURACY and counts.confusion:  # the rare classes limit its precision
            sizes = [size for size in counts.confusion.rows if size]
            examples = min(examples, len(sizes) ** 2 / sum(1 / size for size in sizes))
        return examples
