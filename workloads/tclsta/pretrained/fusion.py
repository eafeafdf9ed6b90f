"""The linear heads of a clip's summaries, and the weights with which they are fused. A round of sums sets both.

    step 0   the moments of each summary                  ->  a ridge regression for each
    step 1   their scores for sessions that are left out  ->  the weights of least squares (stacking, Breiman 1996)

Scores of training clips could not give the weights: a stream that knows nothing still learns its clips by heart.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from typing import Final, Literal, cast

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neurofed.errors import UpdateError
from workloads.class_sizes import are_uneven
from workloads.pretrained.statistics import (
    DETECTOR_RIDGE,
    FeatureStatistics,
    Sums,
    checksum_classes,
    compute_class_factors,
)

Session = tuple[Sequence[Tensor], Tensor]
"""The summaries (N, F) and class indices (N,) of clips that are alike, because they were recorded together."""

EQUAL_WEIGHT: Final = 0.3
"""The weight of each head before anything is known. Ridge scores are too small, so the sum is above 1."""
_MIN_TOTAL_WEIGHT = 0.25
_GLOBAL_PRIOR, _CLASS_PRIOR = 1.0, 10.0
"""How many clips' worth of evidence pulls the weights to equal ones, and those of a class to those of all classes."""
_SCORE_LEVELS, _MAX_SCORE = 1 << 10, 2.0
_SWEEPS = 200
_MAX_SESSION_SHARE = 0.6
"""A session with more of its class is left out clip by clip: the other sessions would hardly know the class."""


@mark_workload_module
class LinearHeads(nn.Module):
    """A ridge regression for each summary. It has only buffers. All scores are 0 until sums of these classes set it.

    Args:
        sizes: number of features of each of the E summaries.
        class_names: the K classes.
        balanced: whether the scores treat all classes as equally frequent. With None, if they are uneven.
        ridge: see `FeatureStatistics`.

    Attributes:
        weight: (K, sum of the sizes).
        shares: (K,) the fraction of the training clips in each class. `scale_scores` multiplies it too.
        summed_classes: `checksum_classes` when sums set the heads, or 0. It is negative if the heads are balanced
            because these sums had uneven classes. So a stored model answers as it did when it was fitted.
    """

    weight: Tensor
    shares: Tensor
    summed_classes: Tensor

    def __init__(
        self, sizes: Sequence[int], class_names: Sequence[str], *, balanced: bool | None, ridge: float = DETECTOR_RIDGE
    ) -> None:
        super().__init__()
        self._sizes = list(sizes)
        self._classes = len(class_names)
        self._balanced = balanced
        self.statistics = nn.ModuleList(FeatureStatistics(size, self._classes, 1.0, ridge) for size in sizes)
        self._checksum = checksum_classes(class_names)
        self.register_buffer("summed_classes", torch.zeros(1))
        self.register_buffer("weight", torch.zeros(self._classes, sum(sizes)))
        self.register_buffer("shares", torch.zeros(self._classes))

    @property
    def has_sums(self) -> bool:
        """Whether summed statistics of these very classes have set the heads."""
        return bool(self.summed_classes.abs() == self._checksum)

    @property
    def _is_balanced(self) -> bool:
        return bool(self._balanced or self.summed_classes < 0)

    @property
    def _heads(self) -> list[tuple[FeatureStatistics, Tensor]]:
        statistics = cast(Iterable[FeatureStatistics], self.statistics)
        return list(zip(statistics, self.weight.split(self._sizes, 1), strict=True))

    def forward(self, summaries: Sequence[Tensor]) -> Tensor:
        """Each head's class scores minus the class prior: (batch, classes, heads)."""
        scores = [scale(x) @ weight.T for (scale, weight), x in zip(self._heads, summaries, strict=True)]
        return torch.stack(scores, 2) * float(self.has_sums)

    def fuse(self, scores: Tensor, weights: Tensor) -> Tensor:
        """Estimates (B, K) of the classes' probabilities, from scores (B, K, E) and weights (K, E)."""
        shares = self.shares * float(self.has_sums)
        fused = (scores * weights).sum(2) + shares
        return fused * compute_class_factors(shares) if self._is_balanced else fused

    def compute_unknown_scores(self, summaries: Sequence[Tensor], weights: Tensor) -> Tensor | None:
        """(B,): the heads' `FeatureStatistics.unknown_scores`, weighted like their scores. None without sums."""
        if not self.has_sums:
            return None
        scores = [cast(Tensor, scale.unknown_scores(x)) for (scale, _), x in zip(self._heads, summaries, strict=True)]
        return torch.stack(scores, 1) @ (weights.sum(0) / weights.sum())

    # -- the round of sums

    def count_classes(self, totals: Sums) -> Sums:
        """The clips of each class, from the totals of step 0."""
        statistics, _ = self._heads[0]
        return statistics.count_classes(totals)

    def _list_sizes(self, step: int) -> list[int]:
        heads = len(self._sizes)
        return [scale.sum_sizes[step] for scale, _ in self._heads] + step * [self._classes * (heads + 1) ** 2]

    @property
    def sum_sizes(self) -> tuple[int, int]:
        """The number of elements of each step's sums."""
        return sum(self._list_sizes(0)), sum(self._list_sizes(1))

    @torch.no_grad()
    def compute_sums(self, step: int, sessions: Sequence[Session]) -> Sums:
        """A step's sums over a worker's training clips. Step 1 needs the buffers that step 0 has set."""
        if not step:
            sums = np.zeros(self.sum_sizes[0], np.int64)  # tens of megabytes: joining the parts would double them
            for n, part in enumerate(np.split(sums, np.cumsum(self._list_sizes(0))[:-1])):
                self._heads[n][0].compute_sums(0, ((summaries[n], labels) for summaries, labels in sessions), part)
            return sums
        if not sessions:
            return np.zeros(self.sum_sizes[1], np.int64)
        scores, labels, histograms = self.leave_sessions_out(sessions)
        targets = F.one_hot(labels, self._classes) - self.shares
        levels = (torch.cat([scores, targets[..., None]], 2).clamp(-_MAX_SCORE, _MAX_SCORE) * _SCORE_LEVELS).round()
        products = torch.einsum("nke,nkf->kef", levels.double(), levels.double())
        return torch.cat([*histograms, products.long().flatten()]).numpy()

    @torch.no_grad()
    def leave_sessions_out(self, sessions: Sequence[Session]) -> tuple[Tensor, Tensor, list[Tensor]]:
        """What clips would get if their session were not in the totals.

        Returns:
            Their scores (N, K, E), their class indices (N,), and each head's histogram of their distances.
        """
        sessions = list(itertools.chain.from_iterable(map(self._divide_if_large, sessions)))
        targets = [F.one_hot(labels, self._classes) - self.shares for _, labels in sessions]
        histograms = []
        columns = []
        for n, (scale, weight) in enumerate(self._heads):
            features = [summaries[n] for summaries, _ in sessions]
            residuals = [target - scale(x) @ weight.T for x, target in zip(features, targets, strict=True)]
            left_out, distances = scale.leave_groups_out(features, residuals)
            histograms.append(scale.count_distances(distances))
            columns.append(torch.cat(targets) - left_out)
        return torch.stack(columns, 2), torch.cat([labels for _, labels in sessions]), histograms

    def scale_scores(self, factor: float) -> None:
        """Multiply the result of `fuse`. The factor has no tensor of its own."""
        if self._is_balanced:  # `fuse` divides by the root of the shares
            factor *= factor
        self.weight.mul_(factor)
        self.shares.mul_(factor)

    def can_leave_out(self, label: int, clips: int) -> bool:
        """Whether a class is still known without a session of so many clips."""
        return clips <= _MAX_SESSION_SHARE * float(self.shares[label] * self._heads[0][0].examples)

    def _divide_if_large(self, session: Session) -> list[Session]:
        summaries, labels = session
        if self.can_leave_out(int(labels[0]), len(labels)):
            return [session]
        return [([x[n : n + 1] for x in summaries], labels[n : n + 1]) for n in range(len(labels))]

    @torch.no_grad()
    def apply_totals(self, step: int, totals: Sums) -> Tensor | None:
        """Set the buffers from the totals of a step. Step 1 returns the products that `fit_fusion` takes.

        Raises:
            UpdateError: if no clips can have these totals.
        """
        parts = np.split(totals, np.cumsum(self._list_sizes(step))[:-1])
        for (scale, weight), part in zip(self._heads, parts, strict=False):
            if head := scale.apply_totals(step, part, tune_ridge=False):
                weight.copy_(head.weight)
                self.shares.copy_(head.bias)
        if not step:
            return None
        products = torch.from_numpy(parts[-1]).double().view(self._classes, len(self._sizes) + 1, -1) / _SCORE_LEVELS**2
        if (
            not torch.equal(products, products.transpose(-2, -1))
            or float(torch.linalg.eigvalsh(products).min()) < -1e-3
        ):
            raise UpdateError("no clips can have these totals, so a worker has sent wrong feature statistics")
        is_uneven = self._balanced is None and are_uneven(self.shares.tolist())
        self.summed_classes.fill_(-self._checksum if is_uneven else self._checksum)
        return products


def fit_fusion(products: Tensor, kind: Literal["global", "per-class"]) -> Tensor:
    """The weights (K, E), none of them negative, with which the heads' scores are nearest to the labels.

    Args:
        products: (K, E + 1, E + 1), for each class the summed products of the heads' scores and the label.
        kind: whether all classes have the same weights.
    """
    equal = torch.full((1, products.shape[1] - 1), EQUAL_WEIGHT, dtype=torch.float64)
    weights = _solve_non_negative(products.sum(0, keepdim=True), equal, _GLOBAL_PRIOR).expand(len(products), -1)
    if kind == "per-class":
        weights = _solve_non_negative(products, weights, _CLASS_PRIOR)
    # If no head is better than chance, they still decide.
    return (weights + (_MIN_TOTAL_WEIGHT - weights.sum(1, keepdim=True)).clamp_min(0) / equal.numel()).float()


def _solve_non_negative(products: Tensor, prior: Tensor, strength: float) -> Tensor:
    """Least squares with a pull to `prior`, by coordinate descent."""
    matrix = products[:, :-1, :-1] + strength * torch.eye(prior.shape[1])
    right = products[:, :-1, -1] + strength * prior
    weights = prior.clone()
    for _, n in itertools.product(range(_SWEEPS), range(prior.shape[1])):
        weights[:, n] += (right[:, n] - (matrix[:, n] * weights).sum(1)) / matrix[:, n, n]
        weights.clamp_min_(0)
    return weights
