"""The round of sums of a classifier whose examples have one vector of features each.

Examples that came after a run's first sums count twice. They are few and show the scene as it is now, and would hardly
move a head of thousands of older ones. So later sums of step 0 end with the true number of examples, which the choice
of the ridge term needs.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import numpy as np
import torch
from torch import Tensor

from workloads.data.dataset import Dataset, Labelled
from workloads.pretrained.statistics import FeatureStatistics, RidgeHead, RidgePath, Sums

ADDED_WEIGHT: Final = 2
"""How often an example counts that came after the first sums. More costs the old scene over 2 points in validation."""


class ExampleRow(NamedTuple):
    """An example: its group, and its features (W, F) and class (W,), once for each time that it counts."""

    group: str | int
    features: Tensor
    labels: Tensor


@dataclass(frozen=True, slots=True)
class ExampleReader:
    """Reads the features of a worker's examples, group by group. Those that cannot be read are left out.

    Attributes:
        dataset: the examples.
        indices: those of the worker.
        compute: the features (B, F) of some examples.
        batch_size: most examples that `compute` gets at once.
        report: takes the number of examples that are done, and of all.
        added: the indices of the examples that came after the first sums.
        by_class: whether the classes of a group are read apart.
    """

    dataset: Dataset[Labelled]
    indices: Sequence[int]
    compute: Callable[[Sequence[Labelled]], Tensor]
    batch_size: int
    report: Callable[[int, int], None]
    added: Container[int] = ()
    by_class: bool = False

    def __iter__(self) -> Iterator[ExampleRow]:
        dataset = self.dataset
        names = None if dataset.independent else dataset.groups
        if names is not None and self.by_class:
            names = [f"{label}/{name}" for label, name in zip(dataset.labels.tolist(), names, strict=True)]
        groups: Sequence[str | int] = range(len(dataset)) if names is None else names
        order = sorted(self.indices, key=groups.__getitem__)
        for start in range(0, len(order), self.batch_size):
            chosen = order[start : start + self.batch_size]
            if examples := dataset.read(chosen):
                readable = chosen if len(examples) == len(chosen) else [i for i in chosen if dataset.read([i])]
                for index, features, (_, label) in zip(readable, self.compute(examples), examples, strict=False):
                    weight = ADDED_WEIGHT if index in self.added else 1
                    yield ExampleRow(groups[index], features.expand(weight, -1), torch.full((weight,), label))
            self.report(start + len(chosen), len(order))

    def iter_groups(self) -> Iterator[list[ExampleRow]]:
        """The examples of each group."""
        return (list(rows) for _, rows in itertools.groupby(self, lambda row: row.group))


def list_sum_sizes(statistics: FeatureStatistics) -> tuple[int, int]:
    """The number of elements of each step's sums. Statistics that have examples get later sums."""
    moments, histogram = statistics.sum_sizes
    return moments + int(statistics.examples.any()), histogram


def sum_examples(statistics: FeatureStatistics, step: int, reader: ExampleReader) -> Sums:
    """A step's sums. Step 1 leaves out a group's examples of one class, so that a board's scene stays known."""
    if step:
        reader = replace(reader, by_class=True)
        return statistics.count_group_distances(
            torch.cat([row.features for row in rows]) for rows in reader.iter_groups()
        )
    counter = itertools.count()
    sums = statistics.compute_sums(0, ((row.features, row.labels) for row, _ in zip(reader, counter, strict=False)))
    return np.append(sums, next(counter)) if statistics.examples.any() else sums


def apply_example_totals(
    statistics: FeatureStatistics, step: int, totals: Sums, *, balanced: bool | None, discriminant: bool = False
) -> RidgeHead | None:
    """`FeatureStatistics.apply_totals` for the totals of `sum_examples`."""
    size = statistics.sum_sizes[step]
    return statistics.apply_totals(
        step, totals[:size], balanced=balanced, discriminant=discriminant, distinct=int(totals[size:].sum())
    )


def compute_ridge_path(statistics: FeatureStatistics, totals: Sums) -> RidgePath:
    """`FeatureStatistics.compute_ridge_path` for the totals of step 0 of `sum_examples`."""
    size = statistics.sum_sizes[0]
    return statistics.compute_ridge_path(totals[:size], distinct=int(totals[size:].sum()))
