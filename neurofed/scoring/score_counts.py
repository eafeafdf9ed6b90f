"""The counts behind a classifier's scores as two lists of integers, for replies and events.

They are lists because the aggregator averages single numbers.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import astuple, fields
from typing import Final

from neurofed import metrics
from neurofed.options.own_data import MAX_CLASSES
from neurofed.scoring.scores import GroupSums, Scores

MAX_MISTAKES: Final = 2000
"""Only so many cells outside the diagonal are kept, the largest. Up to 45 classes, these are all."""
_MAX_CELLS: Final = 3 * MAX_CLASSES + MAX_MISTAKES
_MAX_EXAMPLES: Final = 1 << 26
"""With more examples, the sums of squares are not exact as floats."""
_ALL_NAME, _ALL_INDEX = "all", -1
"""In place of a class: the sum of a row or column."""


def pack_counts(scores: Scores | None, *, by_class: bool) -> dict[str, list[int]]:
    """`sums` has the fields of `GroupSums`. `confusion` has true class, predicted class and count of each cell."""
    if scores is None or scores.examples > _MAX_EXAMPLES:
        return {}
    packed = {metrics.SUMS: list(astuple(scores.sums))}
    if by_class and scores.confusion and len(scores.confusion.classes) <= MAX_CLASSES:
        cells = metrics.parts(scores.to_metrics(by_class=True, max_mistakes=MAX_MISTAKES), metrics.CONFUSION)
        packed[metrics.CONFUSION] = [
            _ALL_INDEX if part == _ALL_NAME else int(part)
            for name, count in cells.items()
            for part in (*name.split("/"), str(int(count)))
        ]
    return packed


def unpack_counts(
    sums: Sequence[float], confusion: Sequence[float], balanced_accuracy: float, classes: Sequence[str]
) -> Scores:
    """The inverse of `pack_counts`. If `classes` is empty, the indices are the names of the classes.

    Raises:
        ValueError: if no examples of these classes can have such counts.
    """
    if len(sums) != len(fields(GroupSums)) or len(confusion) % 3 or len(confusion) > 3 * _MAX_CELLS:
        raise ValueError(f"expected six sums and at most {_MAX_CELLS} cells of three numbers each")
    if not all(isinstance(value, int) for value in (*sums, *confusion)):
        raise ValueError("expected counts as integers")
    values = Scores(GroupSums(*map(int, sums)), balanced_accuracy).to_metrics(by_class=False)
    for *cell, count in zip(confusion[::3], confusion[1::3], confusion[2::3], strict=True):
        values["/".join([metrics.CONFUSION, *(_ALL_NAME if i == _ALL_INDEX else str(i) for i in cell)])] = count
    last_index = int(max((*confusion[::3], *confusion[1::3]), default=-1))
    scores = Scores.from_metrics(values, classes or [str(i) for i in range(min(last_index + 1, MAX_CLASSES))])
    if scores is None or scores.examples > _MAX_EXAMPLES:
        raise ValueError(f"expected at most {_MAX_EXAMPLES} examples")
    return scores
