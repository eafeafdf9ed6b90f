"""How version 0.4 chose a model: the choice `best-score` of a plan. Its stored runs resume by this rule."""

from __future__ import annotations

from neurofed import metrics
from neurofed.scoring.best import beats_baseline, choose_score, estimate_margin
from neurofed.scoring.score_counts import pack_counts
from neurofed.scoring.verdict import Verdict
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import BestRound
from server.choice.comparison import NodeScores
from server.rounds.evaluation import combine_common_scores


def judge_burst_as_before(run: RunSpec, start: NodeScores, trained: NodeScores) -> Verdict:
    """Whether the workers' mean score has risen by more than one standard error."""
    before, after = combine_common_scores(start, trained)
    name = choose_score(run, before)
    if name not in before:
        return "undecided"
    counts = pack_counts(before.scores, by_class=False).get(metrics.SUMS, ())
    baseline = BestRound(score=name, margin=estimate_margin(name, before[name], counts))
    return "better" if beats_baseline(baseline, before, after) else "not-better"
