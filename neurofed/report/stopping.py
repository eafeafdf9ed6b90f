"""What a stop does to a run, as the dashboard and the terminal say it before they ask."""

from __future__ import annotations

from neurofed.events.summary import TRAINING_STATES
from neurofed.options.plan import has_finished_model, needs_sums_at_stop
from neurofed.v1.monitor_pb2 import Snapshot


def describe_stop(snapshot: Snapshot) -> str:
    """When a run that has not ended would stop, and what would be left of it."""
    is_training = snapshot.state in TRAINING_STATES
    when = "It stops after the current step." if is_training else "It stops at once."
    if is_training and needs_sums_at_stop(snapshot):
        kept = "It first tries the head refit of its newest model, and keeps its report."
    elif has_model(snapshot):
        kept = "It keeps its current model and its report."
    else:
        kept = "So far, it has no model to keep."
    return f"{when} {kept} You can resume it later."


def has_model(snapshot: Snapshot) -> bool:
    """Whether a run has begun, and has a model that can be used."""
    return snapshot.parameters > 0 and has_finished_model(snapshot)
