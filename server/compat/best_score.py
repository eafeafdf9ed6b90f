"""How version 0.4 chose a model: the choice `best-score` of a plan. Its stored runs resume by this rule."""

from __future__ import annotations

from collections.abc import Mapping

from neurofed import metrics
from neurofed.scoring.best import beats_baseline, choose_score, estimate_margin, find_best_round
from neurofed.scoring.score_counts import pack_counts
from neurofed.scoring.verdict import Verdict
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import BestRound, ModelsCompared, Snapshot
from server.choice.comparison import ModelJudge
from server.choice.keep_better import KeepBetter, Outcome
from server.rounds.checkpoint import Checkpoint
from server.rounds.evaluation import NodeScores, combine_common_scores


class KeepBestScore(KeepBetter):
    """Keeps the start of a cycle, unless a reported score exceeds its score by one standard error."""

    def _compare_cycle(self, judge: ModelJudge, before: NodeScores, after: NodeScores, number: int) -> ModelsCompared:
        compared = judge.compare(before, after, number)
        compared.verdict = judge_burst_as_before(self._run, before, after)
        compared.keeps_trained = compared.verdict != "not-better"
        return compared

    def _compare_run(self, judge: ModelJudge, snapshot: Snapshot, stored: Mapping[int, Checkpoint]) -> Outcome:
        """The best round of such a run has already beaten round 0."""
        best = find_best_round(snapshot)
        has_baseline = snapshot.HasField("baseline")
        trained = best if has_baseline and best and best in stored else max(stored)
        if snapshot.examples_differ:
            before, after = combine_common_scores(*(self._score_stored(judge, stored[n]) for n in (0, trained)))
            if before and after:
                return Outcome(trained, beats_baseline(snapshot.baseline, before, after), before, after)
        scores = self._read_evaluation(trained).metrics
        is_unscored = not (has_baseline and scores)
        return Outcome(trained, trained == best or is_unscored, snapshot.initial_metrics, scores)


def judge_burst_as_before(run: RunSpec, start: NodeScores, trained: NodeScores) -> Verdict:
    """Whether the workers' mean score has risen by more than one standard error."""
    before, after = combine_common_scores(start, trained)
    name = choose_score(run, before)
    if name not in before:
        return "undecided"
    counts = pack_counts(before.scores, by_class=False).get(metrics.SUMS, ())
    baseline = BestRound(score=name, margin=estimate_margin(name, before[name], counts))
    return "better" if beats_baseline(baseline, before, after) else "not-better"
