"""Runs on private data: what each worker contributes, and the workers' scores of the model."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from neurofed import metrics
from neurofed.events.summary import is_finished
from neurofed.options.compatibility import is_masked
from neurofed.options.plan import read_plan
from neurofed.options.spec import has_equal_weights
from neurofed.options.standing import is_standing
from neurofed.v1.monitor_pb2 import RoundView, Snapshot, WorkerRound, WorkerState


def score_range(scores: Mapping[str, float], name: str) -> tuple[float, float] | None:
    """The lowest and the highest score among the workers; None if they did not measure it.

    Args:
        scores: the scores of a model, by name.
        name: the metric.
    """
    ends = [scores.get(f"{metrics.WORKERS}/{name}/{end}") for end in ("least", "most")]
    low, high = (end if end is not None and math.isfinite(end) else None for end in ends)
    return None if low is None or high is None else (low, high)


def get_worker_scores(snapshot: Snapshot, name: str) -> dict[str, float]:
    """The newest score of each worker, measured on its held-out examples.

    Args:
        snapshot: the folded events.
        name: the metric.
    """
    for view in reversed((snapshot.sums_round, *snapshot.rounds) if snapshot.HasField("data") else ()):
        if any(worker_round.scores for worker_round in view.workers):
            return {
                worker_round.name: worker_round.scores[name]
                for worker_round in view.workers
                if name in worker_round.scores
            }
    return {}


def summarize_private_data(snapshot: Snapshot) -> dict[str, Any] | None:
    """The workers' private data in a run, and what each worker contributed to the newest finished round.

    Args:
        snapshot: the folded events.

    Returns:
        Data for JSON; None if the run has no private data. A number that a worker does not report is None.
    """
    if not snapshot.HasField("data"):
        return None
    agreed, first = snapshot.data, snapshot.sums_round if read_plan(snapshot).skips_rounds else RoundView()
    view = next((view for view in reversed(snapshot.rounds) if is_finished(view)), first)
    worker_rounds = {worker_round.name: worker_round for worker_round in view.workers}
    weights = {
        name: _get_update_weight(worker_round, has_equal_weights(snapshot.spec))
        for name, worker_round in worker_rounds.items()
    }
    total = 0 if None in weights.values() else sum(weight or 0 for weight in weights.values())
    return {
        "name": agreed.name,
        "classes": list(agreed.classes),
        "examples": dict(sorted(agreed.offers.items())),
        "round": view.round or None,
        "workers": [
            {
                "name": name,
                "share": (weights.get(name) or 0) / total if total else None,
                **_describe_contribution(worker_rounds.get(name, WorkerRound()), agreed.offers.get(name, 0)),
                **({"held_out": None} if is_masked(snapshot.spec) else {}),  # each worker reports the weight 1
            }
            for name in sorted({*agreed.offers, *worker_rounds})
        ],
    }


def summarize_standing_run(snapshot: Snapshot) -> dict[str, Any] | None:
    """The current model of a standing run, and each worker's drift, for JSON; None for other runs."""
    if not is_standing(snapshot.spec):
        return None
    return {
        "model_round": snapshot.model_round if snapshot.model_since_unix_s else None,
        "model_since_unix_s": snapshot.model_since_unix_s or None,
        "models_refused": snapshot.models_refused,
        "examples_used": dict(sorted(snapshot.burst.examples.items())),
        "drift": {
            worker.name: {name: change for name, change in sorted(worker.drift.items()) if math.isfinite(change)}
            for worker in snapshot.workers
            if worker.drift
        },
    }


def count_trained_examples(worker_round: WorkerRound) -> int | None:
    """The number of examples of a worker's update; None if it hides the number, as under secure aggregation."""
    return (
        None
        if worker_round.state == WorkerState.WORKER_STATE_DONE and not worker_round.examples
        else worker_round.examples
    )


def _get_update_weight(worker_round: WorkerRound, equal: bool) -> int | None:
    """The weight of a worker's update in the model; None if it is hidden."""
    if worker_round.state != WorkerState.WORKER_STATE_DONE:
        return 0
    return 1 if equal else count_trained_examples(worker_round)


def _describe_contribution(worker_round: WorkerRound, offered: int) -> dict[str, Any]:
    def read_count(name: str) -> int | None:
        value = worker_round.metrics.get(f"{metrics.OWN}/{name}", math.nan)
        return int(value) if math.isfinite(value) else None

    trained, held_out = read_count("examples"), worker_round.held_out or read_count("held-out")
    return {
        "examples": offered or None if trained is None else trained + (held_out or 0),
        "held_out": held_out,
        "unreadable": read_count("unreadable"),
        "other_classes": read_count("other-classes"),
        "scores": {
            name: worker_round.scores[name]
            for name in sorted(worker_round.scores)
            if math.isfinite(worker_round.scores[name])
        },
    }
