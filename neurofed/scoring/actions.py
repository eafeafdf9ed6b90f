"""Scores the actions that a model has found in continuous videos against labelled time ranges."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Final, NamedTuple

from neurofed import units

MIN_OVERLAP: Final = 0.5


class Action(NamedTuple):
    """A time range of a video, and its class."""

    start_s: float
    end_s: float
    label: str

    def measure_overlap(self, other: Action) -> float:
        """The intersection of both ranges over their union."""
        shared_s = min(self.end_s, other.end_s) - max(self.start_s, other.start_s)
        return max(0.0, shared_s) / (max(self.end_s, other.end_s) - min(self.start_s, other.start_s))


@dataclass(frozen=True, slots=True)
class ActionScores:
    """The numbers of labelled actions, of found ones, and of those that have the right class and half overlap."""

    labelled: int
    found: int
    right: int

    @property
    def precision(self) -> float:
        """The fraction of the found actions that are right."""
        return self.right / max(1, self.found)

    @property
    def recall(self) -> float:
        """The fraction of the labelled actions that were found."""
        return self.right / max(1, self.labelled)

    @property
    def f1(self) -> float:
        """The harmonic mean of precision and recall."""
        return 2 * self.right / max(1, self.found + self.labelled)

    def describe(self) -> str:
        """The scores in words."""
        return (
            f"F1 {self.f1:.2f}, precision {units.percent(self.precision)}, recall {units.percent(self.recall)}: "
            f"{self.labelled} labelled, {self.found} found, {self.right} with the right class and half overlap"
        )

    def to_json(self) -> dict[str, float]:
        """The numbers and the scores."""
        return {**asdict(self), "precision": self.precision, "recall": self.recall, "f1": self.f1}


def count_right(found: Sequence[Action], labelled: Sequence[Action]) -> int:
    """How many actions of one video match a labelled one. Each of those is matched only once."""
    unmatched = list(labelled)
    for action in found:
        same_class = (other for other in unmatched if other.label == action.label)
        best = max(same_class, key=action.measure_overlap, default=None)
        if best and action.measure_overlap(best) >= MIN_OVERLAP:
            unmatched.remove(best)
    return len(labelled) - len(unmatched)
