"""The federation against its baselines: each worker alone, and one model on the pooled data."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, Final

from neurofed import metrics
from neurofed.events.summary import finite, one_line
from neurofed.scoring.best import choose_score, format_score, get_score_title, is_fraction, rate
from neurofed.v1.monitor_pb2 import Snapshot

FEDERATED, POOLED = "federated", "pooled"
"""Names of models. That of a worker alone has the worker's name."""
ACCURACY_LOW: Final = f"{metrics.ACCURACY}/low"
ACCURACY_HIGH: Final = f"{metrics.ACCURACY}/high"
"""The 95 % interval of a model's accuracy."""
_Json = dict[str, Any]


def name_model(name: str) -> str:
    """A model in words."""
    return name if name in (FEDERATED, POOLED) else f"{one_line(name, 40)} alone"


def summarize_baselines(snapshot: Snapshot) -> _Json | None:
    """The entry `baselines` of `report.json`. None if the run has none.

    The event of the last round has the model that each baseline has kept.
    """
    if not snapshot.HasField("baselines"):
        return None
    run, steps = snapshot.spec, snapshot.baselines.steps
    final = {event.name: dict(event.metrics) for event in snapshot.baseline_scores if event.round == run.rounds}
    score = choose_score(run, final.get(FEDERATED, {}))

    def describe(name: str) -> _Json:
        events = [event for event in snapshot.baseline_scores if event.name == name]
        return {
            "name": name,
            "steps": (events[-1].steps if events else 0) or steps.get(name, steps.get(POOLED)),
            "score": finite(final.get(name, {}).get(score)),
            "metrics": {key: finite(value) for key, value in sorted(final.get(name, {}).items())},
            "curve": [[event.round, finite(event.metrics.get(score))] for event in events],
        }

    federated, pooled = describe(FEDERATED), describe(POOLED)
    federated["curve"] = [[view.round, finite(view.metrics.get(score))] for view in snapshot.rounds if view.metrics]
    alone = [describe(name) for name in sorted(steps, key=lambda name: (len(name), name)) if name != POOLED]
    alone.sort(key=lambda model: -_rate_model(score, model))
    complete = bool(alone) and final.keys() >= {FEDERATED, *steps}
    verdict = (
        _describe_result(snapshot, score, federated, alone, pooled)
        if complete
        else f"The baselines are not complete: --resume {one_line(snapshot.run_id)} continues them."
    )
    return {
        "score": score,
        "complete": complete,
        "equal_steps": snapshot.baselines.equal_steps,
        "federated": federated["score"],
        "pooled": pooled["score"],
        "best_alone": {key: alone[0][key] for key in ("name", "score")} if complete else None,
        "beats_best_alone": _rate_model(score, federated) > _rate_model(score, alone[0]) if complete else None,
        "verdict": verdict,
        "models": [federated, pooled, *alone],
    }


def _rate_model(score: str, model: Mapping[str, Any]) -> float:
    return -math.inf if model["score"] is None else rate(score, model["score"])


def _describe_result(snapshot: Snapshot, score: str, federated: _Json, alone: list[_Json], pooled: _Json) -> str:
    if federated["score"] is None:
        return f"The federation cannot be compared with its baselines, because its model has no finite {score}."
    workers, best = snapshot.spec.workers, alone[0]
    tried = f"; only the {len(alone)} busiest of {workers} workers were tried" if len(alone) < workers else ""
    rival = f"the best worker alone ({one_line(best['name'], 40)}, {format_score(score, best['score'])}{tried})"
    lead, gap = (_rate_model(score, federated) - _rate_model(score, other) for other in (best, pooled))
    low, high = (federated["metrics"].get(name) or 0.0 for name in (ACCURACY_LOW, ACCURACY_HIGH))
    is_close = score == metrics.ACCURACY and lead and low <= (best["score"] or 0.0) <= high
    margin = ", which is within the margin of error" if is_close else ""
    if lead > 0:
        against_alone = f"beats {rival} by {_format_difference(score, lead)}"
    elif lead:
        against_alone = f"loses to {rival} by {_format_difference(score, lead)}"
    else:
        against_alone = f"only equals {rival}"
    against_pooled = f"is {_format_difference(score, gap)} {'ahead of' if gap > 0 else 'behind'}" if gap else "equals"
    remarks = "; only the federation has differential privacy" if snapshot.spec.privacy.startswith("dp") else ""
    if not snapshot.baselines.equal_steps and workers > 1:
        remarks += "; a worker alone took only its own share of the steps, as up to version 0.5"
    return (
        f"The federation ({get_score_title(score)} {format_score(score, federated['score'])}) "
        f"{against_alone}{margin}, and "
        f"{against_pooled} pooled training ({format_score(score, pooled['score'])}){remarks}."
    )


def _format_difference(score: str, difference: float) -> str:
    if not math.isfinite(difference):  # the other model has diverged
        return "far"
    points = 100 * abs(difference)
    if is_fraction(score):
        return f"{points:.{1 if points >= 0.1 else 2}f} points"
    return format_score(score, abs(difference))
