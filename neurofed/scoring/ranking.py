"""Ranks the rounds of a run by their reported scores, so that `RUN@best` names one."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

from neurofed import metrics
from neurofed.options.plan import read_plan
from neurofed.options.standing import is_standing
from neurofed.scoring.best import choose_score, find_best_round, forget_best_rounds
from neurofed.scoring.rule import Trial, find_failed
from neurofed.scoring.stored_best import find_allowance
from neurofed.v1.monitor_pb2 import BestRound, ModelEvaluated, Snapshot

_REMEMBERED_ROUNDS: Final = 4
"""A restart can undo as many rounds as there are checkpoints. The best round before them must still be known."""


def record_best_round(snapshot: Snapshot, event: ModelEvaluated) -> None:
    """Remember a round if its model is the best so far. Of equal scores, the lower loss wins, then the later round.

    The examples of a continual run change, so its best model is the one that has won the last cycle.
    """
    plan, run = read_plan(snapshot), snapshot.spec
    # Earlier versions have not kept the model of `--initial`
    keeps_start = plan.has_trained_start and (snapshot.HasField("plan") or plan.choice == "best-score")
    awaits_decision = is_standing(run) and event.round > 0 and plan.holds_back(run, event.round)
    if event.refused or event.unfinished or awaits_decision or not (event.round or keeps_start):
        return
    forget_best_rounds(snapshot, event.round)
    new = _describe(snapshot, event.round, event.metrics)
    allowance = find_allowance(snapshot, new, event.sums) if plan.choice == "best-score" else 0.0
    if not math.isfinite(new.value) or allowance is None:
        return
    if snapshot.best_rounds and not is_standing(run) and _is_behind(new, snapshot.best_rounds[-1], allowance):
        return
    snapshot.best_rounds.append(new)
    del snapshot.best_rounds[:-_REMEMBERED_ROUNDS]


def settle_best_round(snapshot: Snapshot, kept_round: int, scores: Mapping[str, float]) -> None:
    """Let the model that a decision has kept be the best, whatever the scores of the rounds that have lost."""
    if find_best_round(snapshot) in (None, kept_round):
        return
    forget_best_rounds(snapshot, kept_round)
    snapshot.best_rounds.append(_describe(snapshot, kept_round, scores))


def _describe(snapshot: Snapshot, round_number: int, reported: Mapping[str, float]) -> BestRound:
    plan = read_plan(snapshot)
    scores = plan.select_choosing_scores(reported)
    name = choose_score(snapshot.spec, scores)
    return BestRound(
        round=round_number,
        score=name,
        value=scores.get(name, math.inf),
        loss=scores.get(metrics.LOSS, math.inf),
        reported=plan.lacks_choosing_scores(reported),
    )


def _is_behind(new: BestRound, best: BestRound, allowance: float) -> bool:
    if new.score != best.score:  # a run of an older version gets new kinds of scores when it is resumed
        return False
    trial = Trial("reported", best.score, best.value, new.value, allowance=allowance)
    if new.value == best.value and not allowance:
        trial = Trial("reported", metrics.LOSS, best.loss, new.loss)
    return find_failed([trial]) is not None
