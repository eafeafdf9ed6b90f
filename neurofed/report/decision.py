"""The sentence that says a decision between two models. The terminal, the report and both pages show it."""

from __future__ import annotations

from typing import Final

from neurofed.events.preparation import join_names
from neurofed.events.summary import one_line
from neurofed.options.plan import read_plan
from neurofed.scoring.best import format_score, get_score_title, is_fraction
from neurofed.scoring.rule import MIN_EXAMPLES_ACROSS_RUNS
from neurofed.v1.monitor_pb2 import ReplacementChecked, Snapshot

REFUSED_MODEL: Final = "refused-model"
NOT_DEPLOYED: Final = "not-deployed"
_EXAMPLES: Final = {
    "validation": "validation examples",
    "test": "test examples",
    "best-validation": "validation examples, against the best model so far",
    "best-test": "test examples, against the best model so far",
    "old": "held-out examples by which the earlier model was accepted",
    "old-labels": "examples that had their labels when the earlier model was accepted",
    "most-workers": "held-out examples, if no single worker outweighs the others",
}
_MARGINS: Final = {"undecided": ", which is within the margin of error"}


def state_decision(checked: ReplacementChecked) -> str:
    """Which model stays, with both scores and their examples, or with the reason why there are none."""
    later = f"the model of round {checked.round}"
    earlier = f"that of round {checked.earlier_round}"
    outcome = f"The run keeps the model of round {checked.earlier_round}, and not that of round {checked.round}"
    if checked.earlier_run:
        later, earlier = "this run's model", one_line(f"{checked.earlier_run}@{checked.earlier_round}")
        outcome = f"The boards kept the model {one_line(checked.deployed) or earlier}, and not this run's"
    elif checked.earlier_round == checked.round:
        outcome = f"Round {checked.round} keeps the model of its cycle's head refit, and not the trained one"
    if checked.replaces:
        outcome = f"{later.capitalize()} replaces {earlier}"
    if checked.obstacle:
        return f"{outcome}, without a comparison: {one_line(checked.obstacle)}."
    return f"{outcome}: {_describe_scores(checked)}."


def explain_decision(snapshot: Snapshot, checked: ReplacementChecked) -> str:
    """The sentence of `state_decision`, and then what the boards use and what to do."""
    sentences = [state_decision(checked)]
    if checked.unscored_workers:
        names = one_line(join_names(checked.unscored_workers))
        sentences.append(f"There are no scores from {names}, so classes that no other worker has were not compared.")
    if checked.replaces or (checked.earlier_round == checked.round and not checked.earlier_run):
        return " ".join(sentences)
    if checked.earlier_run:
        return " ".join([*sentences, f"To deploy it anyway, run `neurofed use {snapshot.run_id}`."])
    if checked.deployed:
        sentences.append(f"The boards use {one_line(checked.deployed)}.")
    if snapshot.spec.data and not checked.obstacle and not snapshot.hand_over.automatic:
        sentences.append("Check the newest labels, or train with a lower workload.lr.")
    sentences.append(f"To use the new model anyway, run `neurofed models {snapshot.run_id} --use {checked.round}`.")
    return " ".join(sentences)


def describe_refused_model(snapshot: Snapshot) -> str:
    """The warning of a run that has kept the model from before its newest cycle, or its initial model; or empty."""
    checked = snapshot.replacement
    is_refused = not checked.replaces and snapshot.model_round == checked.earlier_round != checked.round
    return explain_decision(snapshot, checked) if is_refused and read_plan(snapshot).guards_model(snapshot.spec) else ""


def describe_undeployed_model(snapshot: Snapshot) -> str:
    """The warning of a run whose model has not replaced the deployed model of another run; or empty."""
    return explain_decision(snapshot, snapshot.deployment) if is_undeployed(snapshot, snapshot.model_round) else ""


def is_undeployed(snapshot: Snapshot, model_round: int) -> bool:
    """Whether a model of a run has lost against the deployed model of another run."""
    checked = snapshot.deployment
    return snapshot.HasField("deployment") and not checked.replaces and model_round == checked.round


def format_change(name: str, before: float, after: float) -> str:
    """Two scores and their difference, such as `74.0 % → 85.3 % (+11.3 points)`."""
    change = after - before
    size = f"{100 * abs(change):.1f} points" if is_fraction(name) else format_score(name, abs(change))
    return f"{format_score(name, before)} → {format_score(name, after)} ({'-' if change < 0 else '+'}{size})"


def _describe_scores(checked: ReplacementChecked) -> str:
    count = checked.examples if checked.examples > 1 else "the"
    examples = _EXAMPLES.get(checked.data, "held-out examples")
    if checked.known_groups:
        examples += " of people or sessions that also train"
    change = format_change(checked.score, checked.before, checked.after)
    margin = _MARGINS.get(checked.verdict, "") if checked.before != checked.after else ""
    if checked.are_too_few:
        margin = f", but it takes {MIN_EXAMPLES_ACROSS_RUNS} to replace another run's model"
        margin += "" if checked.examples else ", and secure aggregation hides their number"
    return f"{one_line(get_score_title(checked.score), 20)} {change} on {count} {examples}{margin}"
