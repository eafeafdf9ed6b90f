"""Turns the scores of two models into the trials of `neurofed.scoring.rule`, and the rule's answer into an event."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from typing import Final

from neurofed import metrics
from neurofed.options.compatibility import is_masked
from neurofed.scoring.best import choose_score, is_fraction, rate
from neurofed.scoring.bursts import CONFIDENCE, NEW, OLD, OLD_LABELS, choose_burst_score
from neurofed.scoring.paired import find_squares, word_gain
from neurofed.scoring.rule import MIN_WINSORISED, Trial, find_failed, winsorise_gain
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ReplacementChecked
from server.rounds.evaluation import NodeScores, combine_group, combine_scores

_MAX_EXAMPLES: Final = 2**63 - 1


class ScorePairs:
    """Two models' scores, from the nodes that have scored both on equally many examples.

    Args:
        run: names the score, and has `--max-drop`.
        data: names the examples: `workers`, `validation` or `test`.
        before: the scores of the current model.
        after: those of the challenger.

    Attributes:
        nodes: the nodes that count.
        main: the trial on all their examples. Its scores are NaN if there is no such node.
    """

    def __init__(self, run: RunSpec, data: str, before: NodeScores, after: NodeScores) -> None:
        self._run = run
        self.is_scored = bool(before or after)
        self.nodes = [node for node in sorted(before.keys() & after.keys()) if before[node][0] == after[node][0]]
        self._before = [before[node] for node in self.nodes]
        self._after = [after[node] for node in self.nodes]
        self.means = combine_scores(self._before), combine_scores(self._after)
        # By majority, so that no worker decides with a score that only it reports
        names = Counter(choose_score(run, one.scores) for one in self._before)
        name = max(sorted(names), key=names.__getitem__, default="")
        self._has_counts = data != "workers" or not is_masked(run)
        examples = self._count(sum(one.examples for one in self._before))
        earlier, later = (scores.get(name, math.nan) for scores in self.means)
        self.main = Trial(data, name, earlier, later, examples, run.max_drop)

    def decide(self, more: Sequence[Trial] = ()) -> ReplacementChecked:
        """Apply the rule to all these examples, to their parts, and to `more` trials. The event has no rounds yet."""
        if not math.isfinite(self.main.before):
            reason = "no example was scored with both models" if self.is_scored else "no example was scored"
            return ReplacementChecked(obstacle=reason)
        failed = find_failed([self.main, *self._list_old(), *self._list_winsorised(), *more])
        shown = failed or self.main
        return ReplacementChecked(
            replaces=failed is None,
            data=shown.data,
            score=shown.score,
            before=shown.before,
            after=shown.after,
            examples=shown.examples,
            verdict=self._word_gain() if shown is self.main else "",
            known_groups=shown is self.main and metrics.KNOWN_GROUPS in self.means[0],
        )

    @property
    def has_learned_new(self) -> bool:
        """False if the challenger is right on the new examples less than half as often as on the old ones."""
        new, old = combine_group(self._after, NEW), combine_group(self._after, OLD)
        return not (new and old and is_fraction(self.main.score) and new.value < old.value / 2)

    def _list_old(self) -> list[Trial]:
        """New labels must not outvote the old ones. Few are held out, so a sample of all of them counts too."""
        held_out = self._compare_group(OLD, choose_burst_score(self._run, self.means[0]))
        labels = self._compare_group(OLD_LABELS, CONFIDENCE)
        if held_out and labels:  # the challenger need not repeat what the current model has only memorised
            memorised = max(0.0, labels.before - held_out.before)
            labels = labels._replace(allowance=labels.allowance + memorised)
        return [trial for trial in (held_out, labels) if trial]

    def _compare_group(self, group: str, score: str) -> Trial | None:
        before, after = combine_group(self._before, group), combine_group(self._after, group)
        if before is None or after is None:
            return None
        trial = Trial(group, score, before.value, after.value, self._count(before.examples))
        return trial._replace(allowance=max(self._run.max_drop, trial.slack))

    def _list_winsorised(self) -> list[Trial]:
        """One worker's gain, true or false, must not hide the losses of the others."""
        main = self.main
        pairs = zip(self._before, self._after, strict=True)
        changes = [(b.scores.get(main.score, math.nan) - a.scores.get(main.score, math.nan), a[0]) for a, b in pairs]
        known = [change for change in changes if math.isfinite(change[0])]
        if len(known) < MIN_WINSORISED:
            return []
        after = main.before + winsorise_gain(*zip(*known, strict=True))
        return [main._replace(data="most-workers", after=after, allowance=self._run.max_drop or main.slack)]

    def _word_gain(self) -> str:
        main = self.main
        pairs = zip(self._before, self._after, strict=True)
        squares = sum(find_squares(main.score, before.scores, after.scores) for before, after in pairs)
        return word_gain((rate(main.score, main.after) - rate(main.score, main.before)) * main.examples, squares)

    def _count(self, examples: int) -> int:
        return min(examples, _MAX_EXAMPLES) if self._has_counts else 0
