"""What training has added to a model that was already trained, for `report.json` and in words."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from neurofed.events.summary import EVALUATED_BY_AGGREGATOR, find_evaluator, finite, is_over, one_line
from neurofed.options.compatibility import is_masked
from neurofed.options.plan import read_plan
from neurofed.options.standing import find_burst_start, is_standing
from neurofed.report.decision import describe_refused_model, explain_decision, format_change
from neurofed.scoring.best import choose_score, format_score, get_score_title, is_fraction
from neurofed.scoring.bursts import ALL
from neurofed.scoring.rule import Trial, find_failed
from neurofed.v1.monitor_pb2 import BurstScores, Snapshot

_MIN_COMPARED: Final = 10
"""Two accuracies on fewer examples are not shown as a change."""


def name_scored_examples(scores: Mapping[str, float]) -> str:
    """`test` if the aggregator has measured a model's scores, and `held-out` if the workers have."""
    return "test" if find_evaluator(scores) == EVALUATED_BY_AGGREGATOR else "held-out"


def summarize_gain(snapshot: Snapshot) -> dict[str, Any] | None:
    """The main score of round 0 and of a trained model. None if round 0 has random weights or no score.

    `kept_round` is the round whose model the run has handed over, and None before its end. If only the comparison
    has scored the models, `before` and `after` are None. After a comparison, `verdict` says whether the difference
    may be chance, and `chosen_on` is `validation`, `workers` or `test`.
    """
    run, end, checked = snapshot.spec, snapshot.hand_over, snapshot.replacement
    plan = read_plan(snapshot)
    if is_standing(run) or not plan.has_trained_start:
        return None
    round_number, earlier, later = _find_compared_scores(snapshot)
    name = choose_score(run, earlier)
    before, after = finite(earlier.get(name)), finite(later.get(name))
    is_compared = end.automatic and snapshot.HasField("replacement")
    sentences = []
    if before is None or after is None:
        if not is_compared:
            return None
        name, before, after = one_line(checked.score) or name, None, None
    elif not round_number:
        sentences.append(f"Round 0 has {get_score_title(name)} {format_score(name, before)}.")
    elif not is_compared or (before, after) != (checked.before, checked.after):
        kind = name_scored_examples(earlier).capitalize()
        sentences.append(f"{kind} {_describe_change(name, before, after)} from round 0 to round {round_number}.")
    if is_compared:
        sentences.append(explain_decision(snapshot, checked))
    elif round_number and end.automatic and not end.model_round:
        sentences.append("The run keeps the model of round 0.")
    elif plan.skips_rounds:
        sentences = ["The head refit has set the whole head, so the run has no training rounds. --rounds N adds some."]
    return {
        "score": name,
        "before": before,
        "after": after,
        "round": round_number,
        "kept_round": end.model_round if end.automatic else None,
        "verdict": one_line(checked.verdict or "undecided") if is_compared else None,
        "chosen_on": (checked.data if checked.data in ("validation", "test") else "workers") if is_compared else None,
        "text": " ".join(sentences),
        "advice": one_line(end.advice, 500),
    }


def _find_compared_scores(snapshot: Snapshot) -> tuple[int, Mapping[str, float], Mapping[str, float]]:
    """A trained round, the reported scores of round 0, and its own."""
    end = snapshot.hand_over
    if end.automatic:
        return end.trained_round, end.before, end.after
    view = next((view for view in reversed(snapshot.rounds) if view.round == snapshot.scored_round), None)
    earlier = snapshot.initial_metrics
    return (view.round, earlier, view.metrics) if view else (0, earlier, earlier)


def describe_worse_result(snapshot: Snapshot) -> str:
    """The warning of a run that has ended with a lower score than it began with; or empty.

    After a comparison on other examples, a small loss is to be expected.
    """
    gain = summarize_gain(snapshot)
    if not gain or gain["before"] is None or not is_over(snapshot.state) or gain["round"] != snapshot.model_round:
        return ""
    trial = Trial("reported", gain["score"], gain["before"], gain["after"])
    if not find_failed([trial._replace(allowance=trial.slack if snapshot.replacement.score else 0.0)]):
        return ""
    change = _describe_change(trial.score, trial.before, trial.after)
    return (
        f"The model is worse than the one that the run began with: {change}. "
        "Use the earlier model, or train with a lower workload.lr."
    )


def _describe_change(name: str, before: float, after: float) -> str:
    return f"{get_score_title(name)} {format_change(name, before, after)}"


def summarize_bursts(snapshot: Snapshot) -> list[dict[str, Any]]:
    """The scores before and after each of the last bursts of a standing run, on the same examples.

    `groups` has them for the `old` and the `new` held-out examples. `new_labels` has the number of newly labelled
    examples, and the previous model's score on them. The last `text` ends with the decision. A refused burst is
    listed only while it is the last one, and has no groups.
    """
    run, checked = snapshot.spec, snapshot.replacement
    bursts = [_summarize_burst(burst, has_counts=not is_masked(run)) for burst in snapshot.bursts]
    if is_standing(run) and (text := describe_refused_model(snapshot)):
        rounds = {"first_round": find_burst_start(run, checked.round), "round": checked.round}
        bursts = [burst for burst in bursts if burst["first_round"] < rounds["first_round"]]
        bursts.append({**rounds, "score": one_line(checked.score, 20), "groups": {}, "new_labels": None, "text": text})
    elif bursts and bursts[-1]["round"] == checked.round:
        bursts[-1]["text"] += " " + explain_decision(snapshot, checked)
    return bursts


def _summarize_burst(burst: BurstScores, *, has_counts: bool) -> dict[str, Any]:
    name, groups, parts = one_line(burst.score, 20), {}, []
    for group in burst.groups:
        examples = group.examples if has_counts else None
        groups[group.name] = {"examples": examples, "before": finite(group.before), "after": finite(group.after)}
        parts.append(_describe_group(name, group, examples))
    rounds = f"round {burst.round}" if burst.round == burst.first_round else f"rounds {burst.first_round}–{burst.round}"
    text = (
        f"Training cycle of {rounds}: {get_score_title(name)} "
        f"{', '.join(parts) or 'not compared, because nothing is held out'}."
    )
    new_labels = None
    if count := burst.new_labels.examples:
        new_labels = {"examples": count, "before": finite(burst.new_labels.value)}
    if count >= _MIN_COMPARED:
        text += f" The model before it had {format_score(name, burst.new_labels.value)} on all {count} new labels."
    summary = {"first_round": burst.first_round, "round": burst.round, "score": name, "groups": groups}
    return {**summary, "new_labels": new_labels, "text": text}


def _describe_group(name: str, group: BurstScores.Group, examples: int | None) -> str:
    kind = "held-out" if group.name == ALL else group.name
    change = format_change(name, group.before, group.after)
    if examples is None:
        return f"on {kind} examples {change}"
    if is_fraction(name) and examples < _MIN_COMPARED:
        return f"on {kind} examples not compared (too few are held out: {examples})"
    return f"on {examples} {kind} examples {change}"


def list_gain_lines(gain: Mapping[str, Any] | None) -> list[str]:
    """Describe what training added, as lines of text. `gain` is the result of `summarize_gain`."""
    return [line for line in (gain["text"], gain["advice"]) if line] if gain else []
