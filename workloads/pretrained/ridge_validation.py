"""Cross-validation of a ridge regression over all workers, in one step of sums. It leaves out each group in turn.

The aggregator sends the eigenvectors of the features' covariance. With them and the formula of Woodbury, a worker
computes the scores that a group would get if it were not in the totals, for any ridge term.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from workloads.pretrained.confidence import CONFIDENCE_SIZE, fit_logit_factor, sum_confidences
from workloads.pretrained.example_sums import ExampleReader, ExampleRow
from workloads.pretrained.statistics import RIDGES, FeatureStatistics, RidgePath, Sums

_CHUNK_EXAMPLES: Final = 512
_MAX_GROUP_EXAMPLES: Final = 512
"""A larger group is left out in parts, because the work grows with the cube of their size."""
_MAX_GROUP_SHARE: Final = 0.6
"""If a group has more of a class, those examples are left out one by one: other groups hardly know the class."""
_MIN_INFLUENCE_GAP: Final = 1e-4
_ERROR_LEVELS: Final = 1 << 12
_MAX_ERROR: Final = 4.0
_ROW_SIZE: Final = 2 + CONFIDENCE_SIZE
VALIDATION_SIZE: Final = 1 + len(RIDGES) * _ROW_SIZE
"""The sums are the number of examples in groups, and for each ridge term the squared error, the weight of the right
answers, and the confidences."""


def pack_path(path: RidgePath, *, balanced: bool | None) -> dict[str, Any]:
    """The arrays that workers need. With few examples, most eigenvectors have no variance and are left out."""
    used = slice(-path.examples, None)
    return {
        "axes": path.axes[:, used].half().numpy(),
        "variances": path.variances[used].float().numpy(),
        "projected": path.projected[:, used].float().numpy(),
        "shares": path.shares.float().numpy(),
        "factors": path.choose_factors(balanced).float().numpy(),
    }


@torch.no_grad()
def sum_left_out(
    statistics: FeatureStatistics,
    arrays: Mapping[str, Any],
    reader: ExampleReader,
    compute_logits: Callable[[Tensor], Tensor],
) -> Sums:
    """A worker's sums.

    Args:
        statistics: standardises the features.
        arrays: the result of `pack_path`.
        reader: the examples that are in the totals.
        compute_logits: what the network makes of ridge scores.
    """
    axes = torch.tensor(arrays["axes"]).float()
    variances = torch.tensor(arrays["variances"]).double()
    projected = torch.tensor(arrays["projected"]).double()
    shares = torch.tensor(arrays["shares"]).double()
    examples = float(statistics.examples)
    factors = torch.tensor(arrays["factors"]).double()
    answer_weights = (factors.square() * _ERROR_LEVELS).round()  # in a balanced head, all classes weigh the same
    sums = np.zeros(VALIDATION_SIZE, np.int64)
    for groups in _join_equal_sizes(_divide_groups(reader.iter_groups(), shares * examples)):
        sums[0] += sum(len(group) for group in groups if len(group) > 1)
        rows = [row for group in groups for row in group]
        labels = torch.cat([row.labels for row in rows])
        features = statistics(torch.cat([row.features for row in rows]).float()).cpu()
        rotated = (features @ axes).double().unflatten(0, (len(groups), -1))
        targets = F.one_hot(labels, len(shares)).unflatten(0, (len(groups), -1))
        for ridge, row_sums in zip(RIDGES, sums[1:].reshape(-1, _ROW_SIZE), strict=True):
            scaled = rotated / (variances + ridge)
            influence = (1 + scaled @ rotated.mT) / examples
            gap = (1 + _MIN_INFLUENCE_GAP) * torch.eye(rotated.shape[1]) - influence
            errors = torch.linalg.solve(gap, targets - shares - scaled @ projected.T)
            row_sums[0] += int((errors.square().sum(2).clamp_max(_MAX_ERROR) * _ERROR_LEVELS).round().sum())
            logits = compute_logits((targets - errors).flatten(0, 1) * factors)
            row_sums[1] += int(answer_weights[labels[logits.float().argmax(1) == labels]].sum())
            row_sums[2:] += sum_confidences(logits, labels)
    return sums


def choose_ridge_and_factor(path: RidgePath, totals: Sums) -> tuple[float, float]:
    """The ridge term, and the factor on its logits. Errors are those of `fit_logit_factor`.

    The term whose right answers weigh most wins, and of those the one of least squared error. Without groups the term
    stays that of generalised cross-validation, which is less noisy.
    """
    rows = totals[1:].reshape(-1, _ROW_SIZE)
    if totals[0] > 0:
        squared_errors = rows[:, 0]
        correct = rows[:, 1]
        index = int(np.lexsort((squared_errors, -correct))[0])
    else:
        index = RIDGES.index(path.estimate_ridge())
    return RIDGES[index], fit_logit_factor(rows[index, 2:])


def _divide_groups(groups: Iterable[list[ExampleRow]], class_sizes: Tensor) -> Iterator[list[ExampleRow]]:
    for group in groups:
        counts = torch.cat([row.labels for row in group]).bincount(minlength=len(class_sizes))
        is_most_of_class = (counts > _MAX_GROUP_SHARE * class_sizes).tolist()
        together = []
        for row in group:
            if is_most_of_class[row.labels[0]]:
                yield [row]
            else:
                together.append(row)
        for start in range(0, len(together), _MAX_GROUP_EXAMPLES):
            yield together[start : start + _MAX_GROUP_EXAMPLES]


def _join_equal_sizes(groups: Iterable[list[ExampleRow]]) -> Iterator[list[list[ExampleRow]]]:
    """Batches of groups with equally many rows. Only a limited number of rows waits in memory."""
    by_size: dict[int, list[list[ExampleRow]]] = {}
    waiting = 0
    for group in groups:
        size = _count_rows(group)
        by_size.setdefault(size, []).append(group)
        waiting += size
        if waiting >= _CHUNK_EXAMPLES:
            yield from by_size.values()
            by_size = {}
            waiting = 0
    yield from by_size.values()


def _count_rows(group: list[ExampleRow]) -> int:
    return sum(len(row.labels) for row in group)
