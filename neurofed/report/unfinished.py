"""What all views say of models that still await their last sums (`RunPlan.awaits_sums`)."""

from __future__ import annotations

from typing import Final

from neurofed.events.summary import is_over, one_line
from neurofed.options.plan import has_finished_model
from neurofed.v1.monitor_pb2 import Snapshot

UNFINISHED: Final = "unfinished"


def describe_unfinished_run(snapshot: Snapshot) -> str:
    """The warning of a run that has ended before its final head refit; or empty."""
    return explain_unfinished_model(snapshot) if snapshot.unfinished_round and is_over(snapshot.state) else ""


def explain_unfinished_model(snapshot: Snapshot) -> str:
    """Why the newest model is unfinished, and how to finish it."""
    round_number = snapshot.unfinished_round
    reason = "the run has ended before that step"
    advice = "resume the run"
    if snapshot.renewal.round == round_number and snapshot.renewal.obstacle and not snapshot.renewal.unchanged:
        reason = f"that step has failed: {one_line(snapshot.renewal.obstacle, 400)}"
        advice += (
            " when all workers are ready. If a worker is gone for good, first give up its classes with `neurofed "
            f"workers --remove NAME`, or use the model without the refit as {one_line(snapshot.run_id)}@{round_number}"
        )
    outcome = "has no model to use yet"
    if has_finished_model(snapshot):
        outcome = f"keeps the model of round {snapshot.model_round}"
    return (
        f"The model of round {round_number} awaits its final head refit, because {reason}. So the run {outcome}. "
        f"The training is stored: to finish it, {advice}."
    )
