"""Why a model has not replaced an earlier one, with both scores and the step that overrides this."""

from __future__ import annotations

from typing import Final

from neurofed.options.standing import is_standing
from neurofed.report.gain import format_change
from neurofed.scoring.best import get_score_title
from neurofed.v1.monitor_pb2 import ReplacementChecked, Snapshot

REFUSED_MODEL: Final = "refused-model"
NOT_DEPLOYED: Final = "not-deployed"


def describe_refused_model(snapshot: Snapshot) -> str:
    """The warning of a run that has kept the model from before its newest cycle, or its initial model; or empty."""
    checked = snapshot.replacement
    if not snapshot.HasField("replacement") or checked.replaces or snapshot.model_round != checked.earlier_round:
        return ""
    kept = f"the model of round {checked.earlier_round}" if is_standing(snapshot.spec) else "its initial model"
    advice = "" if checked.obstacle else "Check the labels of the new examples, or train with a lower workload.lr. "
    return (
        f"The run keeps {kept}, because that of round {checked.round} {_describe_reason(checked)}. {advice}"
        f"To use the new model anyway, run `neurofed models {snapshot.run_id} --use {checked.round}`."
    )


def describe_undeployed_model(snapshot: Snapshot) -> str:
    """The warning of a run whose model has not replaced the deployed model of another run; or empty."""
    checked = snapshot.deployment
    if not snapshot.HasField("deployment") or checked.replaces or snapshot.model_round != checked.round:
        return ""
    return (
        f"The boards kept the model {checked.earlier_run}@{checked.earlier_round}, because this run's model "
        f"{_describe_reason(checked)}. To deploy it anyway, run `neurofed use {snapshot.run_id}`."
    )


def describe_scores(checked: ReplacementChecked) -> str:
    """The scores of the earlier and of the later model, and their examples."""
    kind = checked.data if checked.data in ("validation", "test") else "held-out"
    count = f"{checked.examples} " if checked.examples > 1 else "the "
    change = format_change(checked.score, checked.before, checked.after)
    return f"{get_score_title(checked.score)} {change} on {count}{kind} examples"


def _describe_reason(checked: ReplacementChecked) -> str:
    if checked.obstacle:
        return f"cannot be compared with it: {checked.obstacle}"
    return f"is worse: {describe_scores(checked)}"
