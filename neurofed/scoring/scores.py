"""The scores of a classifier, and the warnings that follow from them. Every view takes them from here.

Everything is computed from counts that can be added. So the scores of several workers combine without any data about
single examples. Those stay where they were measured, for the comparison of two models.
"""

from __future__ import annotations

import math
import operator
from collections import Counter
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import asdict, astuple, dataclass, field, fields, replace
from typing import Any, Final, NamedTuple

from neurofed import metrics, units
from neurofed.units import format_quantity

MIN_CLASS_EXAMPLES: Final = 10
"""With fewer scored examples, the recall of a class is hardly known."""
MAX_INTERVAL_WIDTH: Final = 0.15
"""A wider interval of the accuracy means too few scored examples."""
MAX_BALANCED_GAP: Final = 0.15
"""If the balanced accuracy is further below the accuracy, the rare classes are not learnt."""
_RARE_SHARE = 0.8
"""A class is not rare if it has this share of the examples of the largest one."""
MAX_MISTAKES: Final = 500
"""Most cells outside the diagonal that a message has. Besides them, it has at most three counts for each class."""
_Z = 1.959963984540054
_PRIOR_GROUPS = 3
"""A few groups often agree by chance. Without this weight of the worst case, intervals hold only 84 times in 100."""
_MAX_COUNT = 2**53
_NAMES_SHOWN = 5
_ALL = "all"


@dataclass(frozen=True, slots=True)
class GroupSums:
    """Sums over groups of examples, from which the accuracy and its interval follow. They name no class.

    The frames of one scene are a group, because their errors are not independent. Any other example is a group of one.
    With n examples in a group, of which c are correct, the fields are the sums of 1, n, c, n * n, n * c and c * c.
    """

    groups: int = 0
    examples: int = 0
    correct: int = 0
    examples_squared: int = 0
    products: int = 0
    correct_squared: int = 0

    @classmethod
    def from_groups(cls, groups: Iterable[tuple[int, int]]) -> GroupSums:
        """From the number of examples, and of correct ones, of each group."""
        return cls(*map(sum, zip(*((1, n, c, n * n, n * c, c * c) for n, c in groups), strict=True)))

    def __add__(self, other: GroupSums) -> GroupSums:
        return GroupSums(*(a + b for a, b in zip(astuple(self), astuple(other), strict=True)))

    @property
    def accuracy(self) -> float:
        """Fraction of the examples that are correct."""
        return self.correct / self.examples

    @property
    def effective_examples(self) -> float:
        """The number of independent examples that would give the accuracy as precisely.

        It follows from the variance between the groups. In the worst case each group is right or wrong as a whole. The
        fewer groups there are, the more the estimate leans to that case.
        """
        n, c, groups = self.examples, self.correct, self.groups
        least = n * n / self.examples_squared
        if groups in {1, n} or c in {0, n}:
            return least
        residuals = n * n * self.correct_squared - 2 * n * c * self.products + c * c * self.examples_squared
        variance = max(1 / n, residuals / (c * (n - c) * n * n) * groups / (groups - 1))  # relative to one example's
        return max(least, (groups - 1 + _PRIOR_GROUPS) / ((groups - 1) * variance + _PRIOR_GROUPS / least))

    @property
    def interval(self) -> tuple[float, float]:
        """The 95 % interval of the accuracy: Wilson's, for `effective_examples`."""
        p, k = self.accuracy, _Z * _Z / self.effective_examples
        centre, half = (p + k / 2) / (1 + k), math.sqrt(k * p * (1 - p) + k * k / 4) / (1 + k)
        return max(0.0, min(p, centre - half)), min(1.0, max(p, centre + half))

    def _is_possible(self) -> bool:
        n, c = self.examples, self.correct
        ordered = c <= self.correct_squared <= self.products <= self.examples_squared <= n * n
        return ordered and 1 <= self.groups <= n and c <= n and n * n <= self.groups * self.examples_squared


class PairedSums(NamedTuple):
    """How the scores of two models differ on the same examples.

    With a difference d for each example, and their sum D for each group, the fields are the sums of 1 over both, of
    d * d, and of D * D.
    """

    examples: float
    groups: float
    squares: float
    group_squares: float


class Answer(NamedTuple):
    """One example: the indices of its class and of its group, whether its class was predicted, and how surely."""

    label: int
    group: int
    is_correct: bool
    confidence: float = 1.0


class ClassScore(NamedTuple):
    """One class: its number of examples, and how often it was predicted. A fraction of nothing is None."""

    name: str
    examples: int
    predicted: int
    precision: float | None
    recall: float | None


@dataclass(frozen=True, slots=True)
class Confusion:
    """A confusion matrix with at least one example.

    Attributes:
        classes: names of the classes.
        rows: number of examples of each class.
        columns: how often each class was predicted.
        cells: number of examples by the indices of their true and their predicted class, without zeros. After
            `keep_mistakes`, rare mistakes are missing here. No score depends on them.
    """

    classes: tuple[str, ...]
    rows: tuple[int, ...]
    columns: tuple[int, ...]
    cells: Mapping[tuple[int, int], int]

    @classmethod
    def from_cells(cls, classes: Sequence[str], cells: Mapping[tuple[int, int], int]) -> Confusion:
        """From all cells that are not zero."""
        rows, columns = [0] * len(classes), [0] * len(classes)
        for (true, predicted), count in cells.items():
            rows[true] += count
            columns[predicted] += count
        return cls(tuple(classes), tuple(rows), tuple(columns), dict(cells))

    def __add__(self, other: Confusion) -> Confusion:
        index = {name: i for i, name in enumerate(dict.fromkeys(self.classes + other.classes))}
        rows, columns, cells = [0] * len(index), [0] * len(index), Counter[tuple[int, int]]()
        for part in (self, other):
            places = [index[name] for name in part.classes]
            for place, row, column in zip(places, part.rows, part.columns, strict=True):
                rows[place] += row
                columns[place] += column
            for (true, predicted), count in part.cells.items():
                cells[places[true], places[predicted]] += count
        return Confusion(tuple(index), tuple(rows), tuple(columns), dict(cells))

    @property
    def mistakes(self) -> list[tuple[tuple[int, int], int]]:
        """The cells outside the diagonal, the largest first."""
        return sorted((item for item in self.cells.items() if item[0][0] != item[0][1]), key=lambda i: (-i[1], i[0]))

    def keep_mistakes(self, limit: int) -> Confusion:
        """With only the `limit` largest cells outside the diagonal, so that a message stays small."""
        dropped = dict(self.mistakes[limit:])
        return replace(self, cells={cell: count for cell, count in self.cells.items() if cell not in dropped})

    @property
    def unlisted(self) -> int:
        """Number of wrong examples that are in no cell."""
        return self.examples - sum(self.cells.values())

    @property
    def matrix(self) -> list[list[int]]:
        """Rows are true classes, columns are predicted ones."""
        indices = range(len(self.classes))
        return [[self.cells.get((true, predicted), 0) for predicted in indices] for true in indices]

    @property
    def examples(self) -> int:
        """Number of examples."""
        return sum(self.rows)

    @property
    def correct(self) -> int:
        """Number of examples whose class was predicted."""
        return sum(count for (true, predicted), count in self.cells.items() if true == predicted)

    @property
    def by_class(self) -> list[ClassScore]:
        """Precision and recall, in the order of `classes`."""
        hits = [self.cells.get((index, index), 0) for index in range(len(self.classes))]
        return [
            ClassScore(name, row, column, hit / column if column else None, hit / row if row else None)
            for name, row, column, hit in zip(self.classes, self.rows, self.columns, hits, strict=True)
        ]

    @property
    def balanced_accuracy(self) -> float:
        """Mean recall of the classes that have examples."""
        recalls = [row.recall for row in self.by_class if row.recall is not None]
        return math.fsum(recalls) / len(recalls)

    @property
    def majority_class(self) -> str:
        """The class with the most examples."""
        return self.classes[self.rows.index(max(self.rows))]

    @property
    def baseline(self) -> float:
        """The accuracy of always predicting the majority class."""
        return max(self.rows) / self.examples

    def _to_metrics(self) -> dict[str, float]:
        counts = {f"{true}/{predicted}": count for (true, predicted), count in sorted(self.cells.items())}
        counts |= {f"{index}/{_ALL}": count for index, count in enumerate(self.rows)}
        counts |= {f"{_ALL}/{index}": count for index, count in enumerate(self.columns)}
        return {f"{metrics.CONFUSION}/{name}": float(count) for name, count in counts.items() if count}

    @classmethod
    def _from_metrics(cls, values: Mapping[str, Any], classes: Sequence[str]) -> Confusion | None:
        index, counts = {str(i): i for i in range(len(classes))} | {_ALL: -1}, {}
        for name in metrics.parts(values, metrics.CONFUSION):
            true, _, predicted = name.partition("/")
            if true not in index or predicted not in index:
                raise ValueError(f"cell {name[:40]!r} is outside of a confusion matrix of {len(classes)} classes")
            counts[index[true], index[predicted]] = _read_count(values, f"{metrics.CONFUSION}/{name}")
        listed = cls.from_cells(classes, {cell: count for cell, count in counts.items() if count and min(cell) >= 0})
        rows = tuple(counts.get((i, -1), 0) for i in range(len(classes)))
        columns = tuple(counts.get((-1, i), 0) for i in range(len(classes)))
        if sum(rows) != sum(columns) or any(map(operator.gt, listed.rows + listed.columns, rows + columns)):
            raise ValueError("the cells of the confusion matrix do not fit the sums of its rows and columns")
        return replace(listed, rows=rows, columns=columns) if any(rows) else None


class ScoreWarning(NamedTuple):
    """A warning in words. `kind` is `majority-class`, `never-predicted`, `rare-classes` or `few-examples`."""

    kind: str
    text: str


@dataclass(frozen=True, slots=True)
class Scores:
    """The scores of a classifier on at least one example.

    Attributes:
        sums: they give the accuracy and its interval.
        balanced_accuracy: mean recall of the classes. If some workers keep their counts by class, it is the mean of the
            workers' values, weighted by their examples.
        confusion: the counts by class, of the workers that disclose them. None if there are none.
        answers: one for each example, in their order. Empty except where they were measured.
    """

    sums: GroupSums
    balanced_accuracy: float
    confusion: Confusion | None = None
    answers: Sequence[Answer] = field(default=(), compare=False, repr=False)

    @property
    def examples(self) -> int:
        """Number of examples."""
        return self.sums.examples

    @property
    def accuracy(self) -> float:
        """Fraction of the examples that are correct."""
        return self.sums.accuracy

    @property
    def interval(self) -> tuple[float, float]:
        """The 95 % interval of the accuracy."""
        return self.sums.interval

    def find_warnings(self, *, balances: bool = False) -> list[ScoreWarning]:
        """The reasons not to trust the accuracy, the gravest first. `balances`: the run has balanced its classes."""
        missed = _describe_never_predicted(self.confusion, balances)
        texts = {
            "majority-class": _describe_baseline(self),
            "never-predicted": missed,
            "rare-classes": "" if missed else _describe_gap(self.accuracy, self.balanced_accuracy, balances),
            "few-examples": _describe_few_examples(self),
        }
        return [ScoreWarning(kind, text) for kind, text in texts.items() if text]

    def to_metrics(self, *, by_class: bool, max_mistakes: int = MAX_MISTAKES) -> dict[str, float]:
        """As a flat table, for a message or an event. Only with `by_class` does it have counts by class."""
        sums = {_sum_name(name): float(value) for name, value in asdict(self.sums).items()}
        counts = self.confusion.keep_mistakes(max_mistakes)._to_metrics() if self.confusion and by_class else {}
        return {metrics.BALANCED_ACCURACY: self.balanced_accuracy, **sums, **counts}

    @classmethod
    def from_metrics(cls, values: Mapping[str, Any], classes: Sequence[str]) -> Scores | None:
        """The inverse of `to_metrics`. None if `values` has no sums.

        Raises:
            ValueError: if no examples of these classes can have such counts.
        """
        if not metrics.parts(values, metrics.SUMS):
            return None
        sums = GroupSums(*(_read_count(values, _sum_name(part.name)) for part in fields(GroupSums)))
        balanced = values.get(metrics.BALANCED_ACCURACY)
        if not sums._is_possible() or not isinstance(balanced, int | float) or not 0 <= balanced <= 1:
            raise ValueError(f"impossible scores: {sums}, balanced accuracy {balanced!r}")
        confusion = Confusion._from_metrics(values, classes)
        if confusion is None:
            return cls(sums, float(balanced))
        if confusion.correct > sums.correct or confusion.examples - confusion.correct > sums.examples - sums.correct:
            raise ValueError(f"the confusion matrix does not fit {sums.correct} correct of {sums.examples} examples")
        complete = confusion.examples == sums.examples
        return cls(sums, confusion.balanced_accuracy if complete else float(balanced), confusion)

    def to_json(self) -> dict[str, Any]:
        """All scores and warnings. Those that need counts by class are None or empty without them."""
        confusion = self.confusion
        return {
            "accuracy": self.accuracy,
            "accuracy_interval": list(self.interval),
            "balanced_accuracy": self.balanced_accuracy,
            "examples": self.examples,
            "groups": self.sums.groups,
            "majority_class": confusion.majority_class if confusion else None,
            "majority_baseline": confusion.baseline if confusion else None,
            "classes": list(confusion.classes) if confusion else [],
            "confusion": confusion.matrix if confusion else [],
            "by_class": [row._asdict() for row in confusion.by_class] if confusion else [],
            "warnings": [warning._asdict() for warning in self.find_warnings()],
            "sums": asdict(self.sums),
        }

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> Scores:
        """The inverse of `to_json`."""
        cells = {(i, j): count for i, row in enumerate(data["confusion"]) for j, count in enumerate(row) if count}
        rows, columns = (tuple(row[key] for row in data["by_class"]) for key in ("examples", "predicted"))
        confusion = Confusion(tuple(data["classes"]), rows, columns, cells) if rows else None
        return cls(GroupSums(**data["sums"]), data["balanced_accuracy"], confusion)


class Evaluation(dict[str, float]):
    """The metrics of a model by name.

    Attributes:
        scores: those of a classifier.
        by_example: for other workloads, the values whose mean is a metric. They make a comparison more precise.
        paired: the sums that a worker has reported for a comparison, see `neurofed.scoring.paired.name_pair`.
    """

    def __init__(
        self,
        values: Mapping[str, float],
        scores: Scores | None = None,
        by_example: Mapping[str, Sequence[float]] | None = None,
        paired: Mapping[str, PairedSums] | None = None,
    ) -> None:
        super().__init__(values)
        self.scores = scores
        self.by_example = by_example or {}
        self.paired = paired or {}


class Tally:
    """Counts predictions, batch by batch."""

    def __init__(self) -> None:
        self._cells: Counter[tuple[int, int]] = Counter()
        self._examples: Counter[Hashable] = Counter()
        self._correct: Counter[Hashable] = Counter()
        self._groups: dict[Hashable, int] = {}
        self._answers: list[Answer] = []

    def add(
        self,
        true: Sequence[int],
        predicted: Sequence[int],
        groups: Sequence[Hashable] | None = None,
        confidences: Sequence[float] = (),
    ) -> None:
        """Count examples by the indices of their classes. By default, they are independent and each answer is sure."""
        examples = zip(
            true, predicted, groups or [object() for _ in true], confidences or [1.0] * len(true), strict=True
        )
        for label, guess, group, confidence in examples:
            self._cells[label, guess] += 1
            self._examples[group] += 1
            self._correct[group] += label == guess
            group_index = self._groups.setdefault(group, len(self._groups))
            self._answers.append(Answer(label, group_index, label == guess, confidence))

    def compute_scores(self, classes: Sequence[str]) -> Scores | None:
        """None if there are no examples, or if an index is not that of a class."""
        if not self._cells or not all(index in range(len(classes)) for cell in self._cells for index in cell):
            return None
        confusion = Confusion.from_cells(classes, self._cells)
        sums = GroupSums.from_groups((count, self._correct[group]) for group, count in self._examples.items())
        return Scores(sums, confusion.balanced_accuracy, confusion, tuple(self._answers))


def combine(workers: Iterable[Scores]) -> Scores | None:
    """The scores on the examples of all workers together. None without workers."""
    workers = list(workers)
    if not workers:
        return None
    sums = sum((worker.sums for worker in workers), GroupSums())
    matrices = [worker.confusion for worker in workers if worker.confusion]
    confusion = sum(matrices[1:], matrices[0]) if matrices else None
    if confusion and confusion.examples == sums.examples:
        return Scores(sums, confusion.balanced_accuracy, confusion)
    return Scores(sums, math.fsum(w.balanced_accuracy * w.examples for w in workers) / sums.examples, confusion)


def find_warnings_without_counts(
    accuracy: float, balanced_accuracy: float, class_count: int, *, balances: bool = False
) -> list[ScoreWarning]:
    """The warnings that follow from the workers' mean scores alone."""
    at_chance = class_count > 1 and balanced_accuracy <= 1 / class_count + 0.0005  # it may have three digits
    texts = {
        "majority-class": (
            f"The model is no better than the majority class: its balanced accuracy is "
            f"{units.percent(balanced_accuracy)}, and always answering one of the {class_count} classes gives "
            f"{units.percent(1 / class_count)}."
        )
        if at_chance
        else "",
        "rare-classes": _describe_gap(accuracy, balanced_accuracy, balances),
    }
    return [ScoreWarning(kind, text) for kind, text in texts.items() if text]


def format_interval(interval: Sequence[float]) -> str:
    """`92.9 to 99.4 %`."""
    return f"{100 * interval[0]:.1f} to {units.percent(interval[1])}"


def _sum_name(field_name: str) -> str:
    return f"{metrics.SUMS}/{field_name.replace('_', '-')}"


def _read_count(values: Mapping[str, Any], name: str) -> int:
    value = values.get(name)
    if not isinstance(value, int | float) or not 0 <= value <= _MAX_COUNT or value != int(value):
        raise ValueError(f"{name}: expected a count, got {value!r:.40}")
    return int(value)


def _describe_baseline(scores: Scores) -> str:
    confusion = scores.confusion
    present = sum(row.examples > 0 for row in confusion.by_class) if confusion else 0
    if confusion is None or present < 2:
        return ""
    is_uneven = confusion.baseline - 1 / present > MAX_BALANCED_GAP
    if is_uneven and confusion.balanced_accuracy - 1 / present > MAX_BALANCED_GAP:
        return ""  # the model finds rare classes, which may cost more accuracy than it gains
    accuracy = confusion.correct / confusion.examples
    if accuracy <= confusion.baseline:
        verdict, reason = "no better", ""
    elif confusion.examples == scores.examples and scores.interval[0] <= confusion.baseline:
        verdict = "not clearly better"
        reason = f" With so few examples, the true accuracy may be as low as {units.percent(scores.interval[0])}."
    else:
        return ""
    return (
        f"The accuracy of {units.percent(accuracy)} is {verdict} than the majority class: always answering "
        f"{confusion.majority_class!r} gives {units.percent(confusion.baseline)}. The balanced accuracy is "
        f"{units.percent(confusion.balanced_accuracy)}, against {units.percent(1 / present)} for that answer.{reason}"
    )


def _describe_never_predicted(confusion: Confusion | None, balances: bool) -> str:
    missed = [row for row in confusion.by_class if row.examples and not row.predicted] if confusion else []
    if not missed:
        return ""
    subject = f"The class {_list_classes(missed)} is" if len(missed) == 1 else f"{len(missed)} classes are"
    names = "" if len(missed) == 1 else f": {_list_classes(missed)}"
    assert confusion is not None
    sizes = [row.examples for row in confusion.by_class if row.examples]
    is_rare = any(row.examples < _RARE_SHARE * max(sizes) for row in missed)
    advice = _advise(balances) if is_rare else "Train for more --rounds, or with another workload.lr."
    return f"{subject} never predicted{names}. {advice}"


def _advise(balances: bool) -> str:
    remedy = "for more --rounds" if balances else "with the class sizes, as in --set workload.class_sizes=180,9"
    return f"Add examples of rare classes, or train {remedy}."


def _describe_gap(accuracy: float, balanced_accuracy: float, balances: bool) -> str:
    if accuracy - balanced_accuracy <= MAX_BALANCED_GAP:
        return ""
    return (
        f"Rare classes are often missed: the accuracy is {units.percent(accuracy)}, but the balanced accuracy "
        f"is {units.percent(balanced_accuracy)}. {_advise(balances)}"
    )


def _describe_few_examples(scores: Scores) -> str:
    reasons, (low, high), sums = [], scores.interval, scores.sums
    if high - low > MAX_INTERVAL_WIDTH:
        groups = f" in {format_quantity(sums.groups, 'group')}" if sums.groups < sums.examples else ""
        reasons.append(f"With {sums.examples}{groups}, the accuracy may be from {format_interval((low, high))}.")
    if scores.confusion and scores.confusion.examples == sums.examples:
        rows = sorted(scores.confusion.by_class, key=lambda row: row.examples)
        if few := [row for row in rows if row.examples < MIN_CLASS_EXAMPLES]:
            subject = "One class has" if len(few) == 1 else f"{len(few)} classes have"
            reasons.append(f"{subject} fewer than {MIN_CLASS_EXAMPLES}: {_list_classes(few)}.")
    return " ".join(["The score rests on too few examples.", *reasons]) if reasons else ""


def _list_classes(rows: Sequence[ClassScore]) -> str:
    shown = ", ".join(f"{row.name!r} ({format_quantity(row.examples, 'example')})" for row in rows[:_NAMES_SHOWN])
    return shown + (f" and {len(rows) - _NAMES_SHOWN} more" if len(rows) > _NAMES_SHOWN else "")
