"""The best round of a run, and the score that decides it."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Final

from neurofed import metrics, units
from neurofed.errors import CheckpointError
from neurofed.options.settings import key_to_field, parse
from neurofed.v1.control_pb2 import ModelEntry, RunSpec
from neurofed.v1.monitor_pb2 import Snapshot

SELECTED: Final = "selected by its score"
"""Marks the score of the best round. As the highest of many, it is likely to be lower on new data."""

PSNR: Final = "psnr-db"
DECIBEL_SCORES: Final = (metrics.TEXTURE, PSNR)
MAIN_SCORES: Final = (metrics.ACCURACY, "cider", *DECIBEL_SCORES)
"""Those of classifiers, captions and images. Higher is better."""
_TITLES: Final = {metrics.CIDER: "CIDEr-D", PSNR: "PSNR", metrics.TEXTURE: "texture"}
_FORMATS: Final = {metrics.CIDER: "{:.3f}", **dict.fromkeys(DECIBEL_SCORES, "{:.2f} dB")}


def balances_classes(run: RunSpec) -> bool:
    """Whether a run has `workload.balance_classes`, or numbers in `workload.class_sizes`."""
    settings = {**run.resolved_settings, **{key_to_field(key): text for key, text in run.settings.items()}}
    has_sizes = "," in settings.get("class_sizes", "")
    return has_sizes or bool(parse("balance_classes", bool, settings.get("balance_classes", False)))


def choose_score(run: RunSpec, scores: Mapping[str, float]) -> str:
    """The name of the score by which models are compared.

    It is the workload's main score, and the balanced accuracy in a run that balances its classes or names it.
    For other scores it is unknown whether more is better, so the loss decides.
    """
    balanced = run.max_drop_metric == metrics.BALANCED_ACCURACY if run.max_drop_metric else balances_classes(run)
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
