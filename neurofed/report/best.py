"""The best round of a run, for `report.json` and in words."""

from __future__ import annotations

import math
from typing import Any

from neurofed.events.summary import EVALUATED_BY_AGGREGATOR, EVALUATED_BY_WORKERS, find_evaluator, one_line
from neurofed.options.model_choice import BEST
from neurofed.options.plan import read_plan
from neurofed.options.standing import is_standing
from neurofed.report.gain import list_gain_lines, summarize_gain
from neurofed.scoring.best import SELECTED, find_best_round, format_score, get_score_title
from neurofed.v1.monitor_pb2 import RoundView, Snapshot


def summarize_best_round(snapshot: Snapshot) -> dict[str, Any] | None:
    """The best round, the name and value of its score, and all this as one line. None if no round has a score."""
    if not snapshot.best_rounds or not math.isfinite(snapshot.best_rounds[-1].value):
        return None
    best, run = snapshot.best_rounds[-1], snapshot.spec
    score = f"{get_score_title(best.score)} {format_score(best.score, best.value)}"
    has_test_data = find_evaluator(snapshot.initial_metrics) == EVALUATED_BY_AGGREGATOR
    choice_data = read_plan(snapshot).choice_data
    if best.reported and has_test_data:
        choice_data = "test"
    scored_by_workers = (run.data and not has_test_data) or choice_data == "workers"
    if choice_data == "validation":
        examples = "validation examples"
    else:
        examples = "held-out examples" if scored_by_workers else "test examples"
    if scored_by_workers and not snapshot.HasField("hand_over") and run.selection not in ("", "all"):
        examples += ", which differ from round to round"
    elif scored_by_workers and is_standing(run):
        examples += " of the newest training cycle"
    text = f"Best model: round {best.round}, {score} on the {examples}, {SELECTED}"
    if scored_by_workers and run.privacy in ("dp", "dp-adaptive"):
        text += " (epsilon does not cover this choice)"
    return {"round": best.round, "score": best.score, "value": best.value, "selected_on": "held-out", "text": text}


def is_selected(snapshot: Snapshot, view: RoundView) -> bool:
    """Whether the examples behind the reported scores of the run's model, that of `view`, have helped to choose it."""
    plan = read_plan(snapshot)
    if snapshot.spec.max_drop and snapshot.rounds and plan.max_drop_data == "reported":
        return True
    scores = dict(view.metrics)
    has_other_scores = plan.select_choosing_scores(scores) != scores
    if has_other_scores and find_evaluator(view.metrics) != EVALUATED_BY_WORKERS:
        return False
    if snapshot.HasField("replacement"):
        return bool(snapshot.replacement.score)
    if snapshot.hand_over.trained_round:
        return True
    has_later = any(later.round > view.round and later.metrics for later in snapshot.rounds[-2:])
    return has_later and view.round == find_best_round(snapshot)


def advise_best_round(snapshot: Snapshot, how: str = "") -> str:
    """For the end of a run: what training has added, and how to use the best model if that is not the current one.

    `how` replaces the advice for commands.
    """
    best, lines = summarize_best_round(snapshot), list_gain_lines(summarize_gain(snapshot))
    if best and best["round"] != snapshot.model_round:
        lines.append(one_line(f"{best['text']}. Use it {how or f'as {snapshot.run_id}@{BEST}'}"))
    return "\n".join(lines)
