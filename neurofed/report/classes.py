"""A classifier's scores by class and its confusion matrix, for reports and `evaluate --html`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from neurofed import units
from neurofed.events.summary import one_line
from neurofed.report.parts import Card, Cell, Numbered, Styled, Table
from neurofed.report.shapes import Chart, Rectangle, Shape, Text
from neurofed.scoring.scores import ClassScore, Confusion, Scores, format_interval

MAX_NUMBERED, _MAX_DRAWN = 10, 100
"""With more classes, the cells of a matrix are too small for numbers. With still more, there is no matrix."""
MISTAKES_SHOWN: Final = 10
_MAX_OPEN_ROWS: Final = 30
_WIDTH, _TOP, _CHAR_WIDTH = 400, 20, 6.6
_LABEL_CHARS, _HEAD_CHARS = 18, 32


class ClassSection(NamedTuple):
    """What a page shows of a confusion matrix.

    Attributes:
        classes: number of classes.
        first: precision and recall of the classes with the lowest recall.
        more: those of the other classes.
        matrix: None if there are too many classes.
        unlisted: number of examples whose rare mistakes the matrix lacks.
        mistakes: the most frequent mistakes. It has no rows if the matrix shows its counts.
    """

    classes: int
    first: Table
    more: Table
    matrix: Chart | None
    unlisted: int
    mistakes: Table


def list_score_cards(quality: Mapping[str, Any]) -> list[Card]:
    """The main scores, from the keys of `Scores.to_json`."""
    interval = quality["accuracy_interval"]
    remark = f"95 % interval: {format_interval(interval)}" if interval else ""
    cards = [
        Card("accuracy", units.percent(quality["accuracy"]), remark, "measured"),
        Card(
            "balanced accuracy", units.percent(quality["balanced_accuracy"]), "mean recall of the classes", "measured"
        ),
    ]
    if quality["majority_class"] is not None:
        baseline = units.percent(quality["majority_baseline"])
        cards.append(Card("majority baseline", baseline, f"always “{quality['majority_class']}”", "counted"))
    return cards


def build_class_section(scores: Scores) -> ClassSection | None:
    """Precision and recall of each class, and the confusion matrix. None without counts by class."""
    confusion = scores.confusion
    if confusion is None:
        return None
    head = [("class", ""), ("examples", "counted"), ("precision", "measured"), ("recall", "measured")]
    rows = _list_class_rows(confusion)
    return ClassSection(
        classes=len(rows),
        first=Table(head, rows[:_MAX_OPEN_ROWS], compact=True),
        more=Table(head, rows[_MAX_OPEN_ROWS:], compact=True),
        matrix=_draw_matrix(confusion) if len(rows) <= _MAX_DRAWN else None,
        unlisted=confusion.unlisted,
        mistakes=_build_mistake_table(confusion),
    )


def sort_by_recall(confusion: Confusion) -> list[tuple[int, ClassScore]]:
    """The classes with their indices, the lowest recall first. Those without examples are last."""
    return sorted(enumerate(confusion.by_class), key=lambda item: 2.0 if item[1].recall is None else item[1].recall)


def _list_class_rows(confusion: Confusion) -> list[list[Cell]]:
    numbered = not _names_fit(confusion) and len(confusion.classes) <= _MAX_DRAWN  # as on the axes of the matrix
    return [
        [
            Numbered(index + 1, row.name) if numbered else row.name,
            str(row.examples),
            units.percent(row.precision),
            Styled(units.percent(0.0), "w-failed") if row.recall == 0 else units.percent(row.recall),
        ]
        for index, row in sort_by_recall(confusion)
    ]


def _build_mistake_table(confusion: Confusion) -> Table:
    names = confusion.classes
    mistakes = confusion.mistakes[:MISTAKES_SHOWN] if len(names) > MAX_NUMBERED else []
    rows = [[names[true], names[predicted], str(count)] for (true, predicted), count in mistakes]
    return Table([("true class", ""), ("predicted", ""), ("examples", "measured")], rows, compact=True)


def _draw_matrix(confusion: Confusion) -> Chart:
    names = confusion.classes
    count, shows_counts = len(names), len(names) <= MAX_NUMBERED
    labels = [_make_labels(confusion, index) for index in range(count)]
    left = _CHAR_WIDTH * max(len(beside) for beside, _ in labels) + 10
    width = min(90.0, (_WIDTH - left) / count)
    height = min(44.0, width)
    xs = [left + (column + 0.5) * width for column in range(count)]
    baselines = [_TOP + (row + 0.5) * height + 4 for row in range(count)]
    shapes: list[Shape] = [Rectangle(left, _TOP, count * width, count * height, "none")]
    for x, y, (beside, above) in zip(xs, baselines, labels, strict=True):
        shapes += [Text(left - 6, y, beside, "end"), Text(x, _TOP / 2 + 4, above, "middle")] if above else []
    for (true, predicted), examples in sorted(confusion.cells.items()):
        share = examples / confusion.rows[true]
        opacity = 0.1 + 0.45 * share if shows_counts else 0.25 + 0.75 * share
        tip = f"{names[true]} → {names[predicted]}: {examples} of {confusion.rows[true]}"
        kind = "right" if true == predicted else "wrong"
        shapes.append(Rectangle(left + predicted * width, _TOP + true * height, width, height, kind, tip, opacity))
    for y, row in zip(baselines, confusion.matrix if shows_counts else (), strict=False):
        shapes += [Text(x, y, str(n), "middle", "value" if n else "") for x, n in zip(xs, row, strict=True)]
    return Chart(_WIDTH, round(_TOP + height * count) + 6, "confusion matrix", shapes, css_class="chart matrix")


def _names_fit(confusion: Confusion) -> bool:
    """Whether the names fit above the columns of the matrix. Otherwise the classes get numbers."""
    return len(confusion.classes) * (max(map(len, confusion.classes)) + 1) <= _HEAD_CHARS


def _make_labels(confusion: Confusion, index: int) -> tuple[str, str]:
    """The labels of a class beside and above the matrix. Of many classes, only some get their number."""
    name, number, count = confusion.classes[index], str(index + 1), len(confusion.classes)
    if _names_fit(confusion):
        return name, name
    if count <= MAX_NUMBERED:
        return f"{one_line(name, _LABEL_CHARS)} ({number})", number
    return (number, number) if index == 0 or (index + 1) % (10 if count > 50 else 5) == 0 else ("", "")
