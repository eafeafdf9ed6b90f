"""Compares a trained model with the start of its run or burst, on the examples that the plan names."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace
from typing import Final

from neurofed import metrics
from neurofed.options.compatibility import is_masked
from neurofed.options.plan import RunPlan
from neurofed.scoring.best import choose_score, is_fraction
from neurofed.scoring.paired import list_example_scores, name_pair, sum_differences
from neurofed.scoring.scores import Evaluation, PairedSums
from neurofed.scoring.verdict import (
    ASSUMED_EXAMPLES,
    ScorePair,
    decide_by_mean,
    decide_by_test,
    has_mean_risen,
    is_significant_loss,
    judge_gain,
    read_verdict,
)
from neurofed.transport.record_names import CANDIDATE, COMPARED
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ModelsCompared
from server.rounds.evaluation import Evaluator, GlobalModel, NodeScores, Scores, WorkerScores, combine_common_scores

ScoreAtWorkers = Callable[[GlobalModel, str], NodeScores]
"""Lets the workers of a round score a model for a purpose, such as `CANDIDATE`."""
_AGGREGATOR: Final = 0
_MAX_NAMES: Final = 10


@dataclass(frozen=True, slots=True)
class ModelJudge:
    """Scores and compares models after one round.

    Attributes:
        run: the options of the run.
        plan: names the examples.
        evaluator: has the aggregator's examples.
        score_at_workers: asks the workers.
        name_worker: the name of a node's worker.
        workers: the names of all workers of the run, also of those that are away.
    """

    run: RunSpec
    plan: RunPlan
    evaluator: Evaluator
    score_at_workers: ScoreAtWorkers
    name_worker: Callable[[int], str] = str
    workers: Collection[str] = ()

    @property
    def _asks_workers(self) -> bool:
        return self.plan.choice_data not in ("validation", "test")

    def score(self, model: GlobalModel, number: int = 0) -> NodeScores:
        """Score a model now, because the workers' examples may have changed since its round.

        A comparison begins with the `number` 0. Workers pair each further model with those that they scored before it.
        """
        if self._asks_workers:
            return self.score_at_workers(replace(model, entries={**model.entries, COMPARED: str(number)}), CANDIDATE)
        found = self.evaluator.score_for_choice(model, on_validation_data=self.plan.choice_data == "validation")
        return {_AGGREGATOR: found} if found.scores else {}

    def compare(
        self, before: NodeScores, after: NodeScores, round_number: int, candidates: int = 1, before_number: int = 0
    ) -> ModelsCompared:
        """Judge the model of a round, which has the scores `after`. It may be the best of several `candidates`."""
        nodes = sorted(before.keys() & after.keys())
        # By majority, so that no worker decides with a score that only it reports
        names = Counter(choose_score(self.run, before[node].scores) for node in nodes)
        name = max(sorted(names), key=names.__getitem__, default="")
        pairs = [self._pair(before[node], after[node], name, before_number) for node in nodes]
        knows_counts = all(self._knows_count(before[node]) for node in nodes)
        decision = decide_by_test(name, pairs, candidates) if knows_counts else decide_by_mean(name, pairs)
        keeps_trained = self.plan.trusts_training if decision.prefers_second is None else decision.prefers_second
        compared = ModelsCompared(round=round_number, verdict=decision.verdict, keeps_trained=keeps_trained)
        if len(nodes) > 1:
            compared.better_workers.extend(self._list_names(nodes[index] for index in decision.better))
            compared.worse_workers.extend(self._list_names(nodes[index] for index in decision.worse))
        if self._asks_workers:
            unscored = set(self.workers).difference(map(self.name_worker, nodes))
            compared.unscored_workers.extend(sorted(unscored)[:_MAX_NAMES])
        mean_before, mean_after = combine_common_scores(before, after)
        if name in mean_before:
            compared.score = name
            compared.before = mean_before[name]
            compared.after = mean_after.get(name, math.nan)
            compared.known_groups = metrics.KNOWN_GROUPS in mean_before
            if knows_counts:
                compared.examples = min(sum(before[node].examples for node in nodes), 2**63 - 1)
            compared.verdict = read_verdict(compared)
        return compared

    def finds_loss(self, before: NodeScores, after: NodeScores, compared: ModelsCompared) -> bool:
        """Whether the scores that `compare` has judged show a significant loss.

        A model with a better mean has lost nothing, whatever single workers find: their scenes may have changed. An
        unknown number of examples counts as a small test set.
        """
        nodes = sorted(before.keys() & after.keys())
        pairs = [self._pair(before[node], after[node], compared.score, 0) for node in nodes]
        if not compared.examples:
            pairs = [ScorePair(pair.before, pair.after, ASSUMED_EXAMPLES) for pair in pairs]
        return not has_mean_risen(compared) and is_significant_loss(compared.score, pairs)

    def compare_rounds(
        self, score_round: Callable[[int], NodeScores], last: int, best: int | None, best_scores: Scores | None = None
    ) -> ModelsCompared:
        """Judge the last round against round 0. The round with the best score takes its place if it beats both.

        `score_round` numbers each model by its round. With `best_scores` from the log, workers get the model of that
        round again only if it may win.
        """
        compared = self.compare(score_round(0), score_round(last), last)
        if not best or best == last:
            return compared
        if compared.keeps_trained and not compared.examples:  # without a test, the best round's lead may be luck
            return compared
        if compared.keeps_trained and best_scores and compared.score in best_scores:
            examples = sum(one.examples for one in score_round(last).values())
            logged = ScorePair(compared.after, best_scores[compared.score], examples)
            if is_fraction(compared.score):  # at best, no other answer has changed
                changes = abs(logged.after - logged.before) * examples
                logged = logged._replace(paired=PairedSums(examples, examples, changes, changes))
            if judge_gain(compared.score, [logged], candidates=last) != "better":
                return compared
        against_start = self.compare(score_round(0), score_round(best), best, candidates=last)
        if not against_start.examples:
            return against_start if against_start.keeps_trained and has_mean_risen(against_start) else compared
        against_last = self.compare(score_round(last), score_round(best), best, candidates=last, before_number=last)
        if against_start.verdict == "better" and (against_last.verdict == "better" or not compared.keeps_trained):
            return against_start
        return compared

    def _list_names(self, nodes: Iterable[int]) -> list[str]:
        return sorted(map(self.name_worker, nodes))[:_MAX_NAMES]

    def _pair(self, before: WorkerScores, after: WorkerScores, name: str, before_number: int) -> ScorePair:
        pair = ScorePair(before.scores.get(name, math.nan), after.scores.get(name, math.nan), before.examples)
        if paired := _find_paired_sums(before.scores, after.scores, name, before_number):
            return pair._replace(paired=paired)
        counts = before.scores.scores if isinstance(before.scores, Evaluation) else None
        if counts is None:
            return pair
        if name == metrics.BALANCED_ACCURACY and counts.confusion:  # the rare classes limit its precision
            sizes = [size for size in counts.confusion.rows if size]
            effective = len(sizes) ** 2 / sum(1 / size for size in sizes)
            if effective < counts.sums.effective_examples:
                return pair._replace(examples=effective)
        return pair._replace(counts=counts.sums)

    def _knows_count(self, found: WorkerScores) -> bool:
        if self._asks_workers:
            return not is_masked(self.run)
        return found.examples > 1  # see `Evaluator.score_for_choice`


def _find_paired_sums(before: Scores, after: Scores, name: str, before_number: int) -> PairedSums | None:
    """The aggregator has the scores of its own examples. A worker reports the sums with its later model."""
    earlier = list_example_scores(before, name)
    later = list_example_scores(after, name)
    if earlier and later:
        return sum_differences(earlier.values, later)
    return after.paired.get(name_pair(name, before_number)) if isinstance(after, Evaluation) else None
