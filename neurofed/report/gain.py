"""What training has added to a model that was already trained, for `report.json` and in words."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import fields
from statistics import fmean
from typing import Any, Final

from neurofed import metrics
from neurofed.events.preparation import join_names
from neurofed.events.summary import EVALUATED_BY_AGGREGATOR, find_evaluator, finite, is_over, one_line
from neurofed.options.compatibility import is_masked
from neurofed.options.plan import RunPlan, read_plan
from neurofed.options.standing import is_standing
from neurofed.scoring.best import choose_score, format_score, get_score_title, is_fraction, rate
from neurofed.scoring.bursts import ALL
from neurofed.scoring.scores import GroupSums
from neurofed.scoring.verdict import (
    ASSUMED_EXAMPLES,
    ScorePair,
    find_clear_changes,
    has_mean_risen,
    judge_gain,
    read_verdict,
)
from neurofed.v1.monitor_pb2 import BurstScores, ModelsCompared, Snapshot

_MIN_COMPARED: Final = 10
"""Two accuracies on fewer examples are not shown as a change."""


def name_scored_examples(scores: Mapping[str, float]) -> str:
    """`test` if the aggregator has measured a model's scores, and `held-out` if the workers have."""
    return "test" if find_evaluator(scores) == EVALUATED_BY_AGGREGATOR else "held-out"


def summarize_gain(snapshot: Snapshot) -> dict[str, Any] | None:
    """The main score of round 0 and of a trained model. None if round 0 has random weights or no score.

    `kept_round` is the round whose model the run has handed over, and None before its end. If only the comparison
    has scored the models, `before` and `after` are None. After a comparison, `verdict` is a `Verdict`,
    and `chosen_on` is `validation`, `workers` or `test`.
    """
    run, end = snapshot.spec, snapshot.hand_over
    plan = read_plan(snapshot)
    if is_standing(run) or not plan.has_trained_start:
        return None
    if end.automatic:
        round_number, earlier, later = end.trained_round, end.before, end.after
    else:
        view = next((view for view in reversed(snapshot.rounds) if view.round == snapshot.scored_round), None)
        earlier = snapshot.initial_metrics
        round_number, later = (view.round, view.metrics) if view else (0, earlier)
    name = choose_score(run, earlier)
    before, after = finite(earlier.get(name)), finite(later.get(name))
    is_compared = end.automatic and snapshot.HasField("comparison")
    if (before is None or after is None) and not is_compared:
        return None
    kept = end.model_round if end.automatic else None
    title = get_score_title(name)
    kind = name_scored_examples(earlier)
    text = f"Round 0 has {title} {format_score(name, before)}."
    if round_number and before is not None and after is not None:
        text = f"{kind.capitalize()} {title} {format_change(name, before, after)} from round 0 to round {round_number}."
    if is_compared and (before is None or after is None):
        name, before, after = one_line(snapshot.comparison.score) or name, None, None
        text = describe_comparison(snapshot.comparison, plan)
    elif is_compared:
        text += " " + describe_comparison(snapshot.comparison, plan, shown=(before, after))
    elif round_number and kept == 0:
        text += " That is no gain beyond chance, so the run keeps the model of round 0."
    elif plan.skips_rounds:
        text = "The head refit has set the whole head, so the run has no training rounds. --rounds N adds some."
    return {
        "score": name,
        "before": before,
        "after": after,
        "round": round_number,
        "kept_round": kept,
        "verdict": one_line(read_verdict(snapshot.comparison)) if is_compared else None,
        "chosen_on": one_line(plan.choice_data) if is_compared else None,
        "text": text,
        "advice": one_line(end.advice, 500),
    }


def describe_comparison(
    compared: ModelsCompared, plan: RunPlan, *, of_burst: bool = False, shown: tuple[float | None, ...] = ()
) -> str:
    """Why a run or a burst has kept its model, as a sentence. Scores that are already `shown` are left out."""
    kind = plan.choice_data if plan.choice_data in ("validation", "test") else "held-out"
    examples = f"The {compared.examples} {kind} examples" if compared.examples > 1 else f"The {kind} examples"
    if compared.known_groups:
        examples += " of people or sessions that also train"
    if shown != (compared.before, compared.after):
        before = format_score(compared.score, compared.before)
        after = format_score(compared.score, compared.after)
        examples += f" ({before} → {after})"
    if of_burst and plan.start == "sums" and not compared.keeps_trained:
        outcome = "the training cycle keeps the model that it began with, including any head refit"
    elif of_burst:
        outcome = "the training cycle keeps " + (
            "its trained model" if compared.keeps_trained else "the model that it began with"
        )
    else:
        outcome = f"the run keeps the model of round {compared.round if compared.keeps_trained else 0}"
    if not compared.score:
        return f"No {kind} example was scored, so by default {outcome}."
    text = f"{examples} {_describe_finding(compared, plan)} {outcome}.{_describe_disagreement(compared)}"
    if unscored := one_line(join_names(compared.unscored_workers)):
        text += f" There are no scores from {unscored}, so classes that no other worker has were not compared."
    return text


def _describe_finding(compared: ModelsCompared, plan: RunPlan) -> str:
    better = _join_names(compared.better_workers)
    findings = {
        "better": "show a gain beyond chance, so",
        "better-for-one": f"show a gain beyond chance on {better}, and no clear loss on the others, so",
        "disputed": "score better on some workers, which outvote the others, so",
        "not-better": "show no gain that the workers share, so" if better else "show no gain, so",
    }
    if finding := findings.get(read_verdict(compared)):
        return finding
    follows_score = compared.keeps_trained and has_mean_risen(compared)
    if not compared.examples and follows_score:
        return "score better, which may be chance because their number is not known, and"
    if not compared.examples:
        return "do not decide, so by default"
    if follows_score and not plan.trusts_training:
        return "score better, which may be chance because they are few, and"
    return "are too few to decide, so by default"


def _describe_disagreement(compared: ModelsCompared) -> str:
    """A further sentence, with its leading space; or empty."""
    verdict = read_verdict(compared)
    if not (compared.worse_workers and compared.examples):
        return " The workers disagree." if verdict == "disputed" else ""
    loss = f"trained model is clearly worse on {_join_names(compared.worse_workers)}"
    if compared.better_workers:
        return f" The workers disagree: the {loss}, and clearly better on {_join_names(compared.better_workers)}."
    if verdict in ("better", "disputed"):
        return f" The workers disagree: the {loss}."
    return f" The {loss}."


def _join_names(workers: Iterable[str]) -> str:
    return ", ".join(map(one_line, workers))


def describe_worse_result(snapshot: Snapshot) -> str:
    """The warning of a run whose model is worse than its trained start, on any data; or empty."""
    plan = read_plan(snapshot)
    if not plan.has_trained_start:
        return ""
    subject = "training cycle" if is_standing(snapshot.spec) else "run"
    if snapshot.HasField("hand_over") or (plan.choice != "last" and is_standing(snapshot.spec)):
        change = _describe_clear_loss(snapshot)
        if not change:
            return _warn_of_outvoted_workers(snapshot)
        subject = "run"
    elif is_standing(snapshot.spec):
        change = _describe_burst_loss(snapshot)
    else:
        change = _describe_final_loss(snapshot)
    if not change:
        return ""
    return (
        f"The model is worse than the one that the {subject} began with: {change}. "
        "Use the earlier model, or train with a lower workload.lr or with --max-drop."
    )


def _describe_clear_loss(snapshot: Snapshot) -> str:
    """After a comparison on other examples, or on too few. The workers' examples of a standing run change."""
    view = next((view for view in reversed(snapshot.rounds) if view.round == snapshot.scored_round), None)
    if view is None:
        return ""
    before, after = snapshot.initial_metrics, view.metrics
    follows_workers = not is_standing(snapshot.spec) and not snapshot.comparison.score
    name = choose_score(snapshot.spec, before)
    sources: dict[str, tuple[str, Sequence[int]]] = {" on the validation data": (f"{metrics.VALIDATION}/{name}", ())}
    if find_evaluator(before) == find_evaluator(after) == EVALUATED_BY_AGGREGATOR:
        sources[" on the test data"] = name, snapshot.initial_sums
    elif follows_workers:
        sources[""] = name, snapshot.initial_sums
    for place, (key, sums) in reversed(sources.items()):
        if key in before and key in after:
            counts = GroupSums(*sums) if len(sums) == len(fields(GroupSums)) else None
            pair = ScorePair(before[key], after[key], counts.examples if counts else ASSUMED_EXAMPLES, counts=counts)
            if find_clear_changes(name, [pair])[1]:
                return _describe_change(name, pair.before, pair.after) + place
    return ""


def _warn_of_outvoted_workers(snapshot: Snapshot) -> str:
    compared = snapshot.comparison
    text = _describe_disagreement(compared).strip()
    if not (text and compared.keeps_trained and compared.round == snapshot.model_round):
        return ""
    if _is_loss(compared.score, compared.before, compared.after):
        text += f" The mean has fallen: {_describe_change(compared.score, compared.before, compared.after)}."
    return f"{text} Check the data of the workers that lose, or train with a lower workload.lr."


def _describe_final_loss(snapshot: Snapshot) -> str:
    """After a stop, or a loss that was not significant."""
    gain = summarize_gain(snapshot)
    if gain and is_over(snapshot.state) and _is_loss(gain["score"], gain["before"], gain["after"]):
        return _describe_change(gain["score"], gain["before"], gain["after"])
    return ""


def _describe_burst_loss(snapshot: Snapshot) -> str:
    if not (snapshot.bursts and snapshot.bursts[-1].groups and snapshot.bursts[-1].round == snapshot.model_round):
        return ""
    burst = snapshot.bursts[-1]
    weights = [group.examples for group in burst.groups]
    before = fmean([group.before for group in burst.groups], weights)
    after = fmean([group.after for group in burst.groups], weights)
    if not is_masked(snapshot.spec) and _may_be_chance(burst.score, before, after, sum(weights)):
        return ""
    return _describe_change(burst.score, before, after) if _is_loss(burst.score, before, after) else ""


def _is_loss(name: str, before: float, after: float) -> bool:
    return rate(name, after) < rate(name, before) - 1e-9


def _describe_change(name: str, before: float, after: float) -> str:
    return f"{get_score_title(name)} {format_change(name, before, after)}"


def summarize_bursts(snapshot: Snapshot) -> list[dict[str, Any]]:
    """The scores before and after each of the last bursts of a standing run, on the same examples.

    `groups` has them for the `old` and the `new` held-out examples. `new_labels` has the number of newly labelled
    examples, and the previous model's score on them.
    """
    has_counts = not is_masked(snapshot.spec)
    bursts = [
        _summarize_burst(burst, has_counts=has_counts, has_verdict=burst.round == snapshot.comparison.round)
        for burst in snapshot.bursts
    ]
    if bursts and bursts[-1]["round"] == snapshot.comparison.round:
        bursts[-1]["text"] += " " + describe_comparison(snapshot.comparison, read_plan(snapshot), of_burst=True)
    return bursts


def _summarize_burst(burst: BurstScores, *, has_counts: bool, has_verdict: bool) -> dict[str, Any]:
    name, groups, parts = one_line(burst.score, 20), {}, []
    for group in burst.groups:
        examples = group.examples if has_counts else None
        groups[group.name] = {"examples": examples, "before": finite(group.before), "after": finite(group.after)}
        parts.append(_describe_group(name, group, examples, has_verdict=has_verdict))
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


def _describe_group(name: str, group: BurstScores.Group, examples: int | None, *, has_verdict: bool) -> str:
    """Where a verdict follows, only that speaks of chance."""
    kind = "held-out" if group.name == ALL else group.name
    change = format_change(name, group.before, group.after)
    if examples is None:
        return f"on {kind} examples {change}"
    if is_fraction(name) and examples < _MIN_COMPARED:
        return f"on {kind} examples not compared (too few are held out: {examples})"
    if not has_verdict and group.before != group.after and _may_be_chance(name, group.before, group.after, examples):
        change = change.removesuffix(")") + ", may be chance)"
    return f"on {examples} {kind} examples {change}"


def _may_be_chance(name: str, before: float, after: float, examples: int) -> bool:
    """Whether the difference of two accuracies, up or down, is too small for so few examples."""
    if not is_fraction(name):
        return False
    pair = ScorePair(min(before, after), max(before, after), examples)
    return examples < _MIN_COMPARED or judge_gain(name, [pair]) != "better"


def format_change(name: str, before: float, after: float) -> str:
    """Two scores and their difference, such as `74.0 % → 85.3 % (+11.3 points)`."""
    change = after - before
    size = f"{100 * abs(change):.1f} points" if is_fraction(name) else format_score(name, abs(change))
    return f"{format_score(name, before)} → {format_score(name, after)} ({'-' if change < 0 else '+'}{size})"


def list_gain_lines(gain: Mapping[str, Any] | None) -> list[str]:
    """Describe what training added, as lines of text. `gain` is the result of `summarize_gain`."""
    return [line for line in (gain["text"], gain["advice"]) if line] if gain else []
