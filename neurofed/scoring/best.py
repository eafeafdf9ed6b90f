"""The best round of a run, and the score that decides it."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from neurofed import metrics, units
from neurofed.errors import CheckpointError
from neurofed.options.plan import read_plan
from neurofed.options.settings import key_to_field, parse
from neurofed.scoring.score_counts import unpack_counts
from neurofed.v1.control_pb2 import ModelEntry, RunSpec
from neurofed.v1.monitor_pb2 import BestRound, ModelEvaluated, Snapshot

SELECTED: Final = "selected by its score"
"""Marks the score of the best round. As the highest of many, it is likely to be lower on new data."""

PSNR: Final = "psnr-db"
DECIBEL_SCORES: Final = (metrics.TEXTURE, PSNR)
MAIN_SCORES: Final = (metrics.ACCURACY, "cider", *DECIBEL_SCORES)
"""Those of classifiers, captions and images. Higher is better."""
_TITLES: Final = {metrics.CIDER: "CIDEr-D", PSNR: "PSNR", metrics.TEXTURE: "texture"}
_FORMATS: Final = {metrics.CIDER: "{:.3f}", **dict.fromkeys(DECIBEL_SCORES, "{:.2f} dB")}
_REMEMBERED_ROUNDS: Final = 4
"""A restart can undo as many rounds as there are checkpoints. The best round before them must still be known."""
_STANDARD_ERRORS_IN_INTERVAL: Final = 2 * 1.96
_BLIND_MARGIN: Final = 0.02
"""The margin of a score without counts: two points of an accuracy, and this fraction of any other score."""


def balances_classes(run: RunSpec) -> bool:
    """Whether a run has `workload.balance_classes`, or numbers in `workload.class_sizes`."""
    settings = {**run.resolved_settings, **{key_to_field(key): text for key, text in run.settings.items()}}
    has_sizes = "," in settings.get("class_sizes", "")
    return has_sizes or bool(parse("balance_classes", bool, settings.get("balance_classes", False)))


def choose_score(run: RunSpec, scores: Mapping[str, float]) -> str:
    """The name of the score by which models are compared.

    It is the workload's main score, and the balanced accuracy in a run that balances its classes or guards it.
    For other scores it is unknown whether more is better, so the loss decides.
    """
    balanced = balances_classes(run) or run.max_drop_metric == metrics.BALANCED_ACCURACY
    names = (metrics.BALANCED_ACCURACY, *MAIN_SCORES) if balanced else MAIN_SCORES
    return next((name for name in names if name in scores), metrics.LOSS)


def rate(name: str, value: float) -> float:
    """A score of `choose_score` as a number of which more is better. One that is not finite is the worst."""
    if not math.isfinite(value):
        return -math.inf
    return -value if name == metrics.LOSS else value


def is_fraction(name: str) -> bool:
    """Whether a score of `choose_score` is shown in percent."""
    return name in (metrics.ACCURACY, metrics.BALANCED_ACCURACY)


def format_score(name: str, value: float | None) -> str:
    """A score of `choose_score` as text."""
    if name in _FORMATS and value is not None and math.isfinite(value):
        return _FORMATS[name].format(value)
    return units.percent(value) if is_fraction(name) else units.number(value)


def format_references(scores: Mapping[str, float | None], name: str) -> str:
    """The score `name` of the methods that need no run, such as `bicubic 16.48 dB`. Empty if there are none."""
    found = {reference: scores.get(f"{name}/{reference}") for reference in metrics.REFERENCES}
    return ", ".join(f"{title} {format_score(name, score)}" for title, score in found.items() if score is not None)


def get_score_title(name: str) -> str:
    """The name that the literature has for a metric."""
    return _TITLES.get(name, name)


def record_best_round(snapshot: Snapshot, event: ModelEvaluated) -> None:
    """Remember a round if its model is the best so far. Of equal scores, the lower loss wins, then the later round."""
    plan = read_plan(snapshot)
    # Earlier versions have not kept the model of `--initial`
    keeps_start = plan.has_trained_start and (snapshot.HasField("plan") or plan.choice == "best-score")
    if event.refused or event.unfinished or not (event.round or keeps_start):
        return
    forget_best_rounds(snapshot, event.round)
    scores = plan.select_choosing_scores(event.metrics)
    name = choose_score(snapshot.spec, scores)
    new = BestRound(
        round=event.round, score=name, value=scores.get(name, math.inf), loss=scores.get(metrics.LOSS, math.inf)
    )
    new.reported = plan.lacks_choosing_scores(event.metrics)
    if not math.isfinite(new.value):
        return
    tolerance = -math.inf
    if plan.choice == "best-score":
        baseline = snapshot.baseline
        if not event.round:
            baseline.CopyFrom(new)
            baseline.margin = estimate_margin(name, new.value, event.sums)
        elif baseline.score and not beats_baseline(baseline, {name: baseline.value}, scores):
            return
        if plan.sums_after_training and event.round == plan.rounds:  # only this model has sums that suit its features
            tolerance = baseline.margin
    if snapshot.best_rounds and _is_behind(new, snapshot.best_rounds[-1], tolerance):
        return
    snapshot.best_rounds.append(new)
    del snapshot.best_rounds[:-_REMEMBERED_ROUNDS]


def _is_behind(new: BestRound, best: BestRound, tolerance: float) -> bool:
    if new.score != best.score:  # a run of an older version gets new kinds of scores when it is resumed
        return False
    gap = rate(best.score, best.value) - rate(new.score, new.value)
    if gap <= tolerance:
        return False
    return gap > 0 or (gap == 0 and rate(metrics.LOSS, new.loss) < rate(metrics.LOSS, best.loss))


def restart_best_rounds(snapshot: Snapshot, event: ModelEvaluated) -> None:
    """Forget all scores on earlier examples. The model from which a burst starts competes if it was scored again."""
    del snapshot.best_rounds[:]
    reported = snapshot.initial_metrics if event.round == 1 else event.earlier_metrics
    scores = read_plan(snapshot).select_choosing_scores(reported)
    if math.isfinite(scores.get(name := choose_score(snapshot.spec, scores), math.nan)):
        loss = scores.get(metrics.LOSS, math.inf)
        best = snapshot.best_rounds.add(round=event.earlier_round, score=name, value=scores[name], loss=loss)
        best.reported = read_plan(snapshot).lacks_choosing_scores(reported)


def estimate_margin(name: str, value: float, sums: Sequence[int]) -> float:
    """The largest gain over a score that counts as chance: one standard error of an accuracy, at least one example."""
    if not is_fraction(name):
        return _BLIND_MARGIN * abs(value)
    with contextlib.suppress(ValueError):  # the counts are not known
        counts = unpack_counts(sums, (), 0.0, ())
        low, high = counts.interval
        return max((high - low) / _STANDARD_ERRORS_IN_INTERVAL, 1 / counts.examples)
    return _BLIND_MARGIN


def beats_baseline(baseline: BestRound, before: Mapping[str, float], after: Mapping[str, float]) -> bool:
    """Whether the score of a baseline has risen by more than its margin between two evaluations."""
    earlier, later = (rate(baseline.score, scores.get(baseline.score, math.nan)) for scores in (before, after))
    return later - earlier > baseline.margin + 1e-9


def forget_best_rounds(snapshot: Snapshot, first_round: int) -> None:
    """Forget this round and later ones, because they are repeated or were refused."""
    del snapshot.best_rounds[sum(best.round < first_round for best in snapshot.best_rounds) :]


def find_best_round(snapshot: Snapshot, last_round: float = math.inf) -> int | None:
    """The best round up to `last_round`. None if no round has a score."""
    return next((best.round for best in reversed(snapshot.best_rounds) if best.round <= last_round), None)


def find_best_entry(stored: Iterable[ModelEntry]) -> int:
    """The best round in a list of stored models.

    Raises:
        CheckpointError: if it is not there.
    """
    rounds = {entry.round: entry.best for entry in stored}
    if not any(rounds.values()):
        raise CheckpointError(
            "the best model is not stored, because the run has no scores or is of an older version; stored rounds: "
            f"{', '.join(map(str, rounds)) or 'none'}"
        )
    return max(rounds, key=rounds.__getitem__)
