"""What the summed statistics of fixed features give: their scaling, a linear classifier, and a detector of outliers.

    step 0   X'X, the sum and the number of each class   ->  mean, scale, ridge regression, Mahalanobis distance
    step 1   a histogram of left-out groups' distances   ->  the distance above which an example is unknown

Features are rounded to integers first. So the totals are exact, and the same for any partition of the examples.
"""

from __future__ import annotations

import json
import math
import zlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.engines.exporting import compute_constant
from neuro_engine.kernels.choice import is_exporting
from neurofed.errors import DataError, UpdateError
from workloads.class_sizes import should_balance

Sums: TypeAlias = npt.NDArray[np.int64]
Batches: TypeAlias = Iterable[tuple[Tensor, Tensor]]
"""Features (B, F) and class indices (B,)."""

FALSE_ALARM_RATE: Final = 0.05
"""The fraction of new examples like the training data that are marked as unknown."""
_LEVELS: Final = 1 << 15
"""Features are rounded to this many steps. The products of 2^22 examples then add up exactly in float64."""
_WEIGHT_LEVELS: Final = 1 << 8
_MAX_EXAMPLES: Final = (1 << 63) // _LEVELS**2
_CHUNK_EXAMPLES, _BLOCK_ROWS = 512, 256
_SCALE_FLOOR: Final = 0.1
"""This part of the mean standard deviation is added to each, so that a feature that is rarely active stays small."""
RIDGES: Final = tuple(2 ** (exponent / 2) for exponent in range(-8, 13))
"""The ridge terms to choose from, in units of a feature's variance. Duplicates would favour ever smaller ones."""
SHRINKAGE: Final = 0.5
"""A discriminant's ridge term, in units of the mean variance within classes times the features for each example."""
_MIN_RIDGE: Final = 1e-3
_MARGIN_LOGITS, _ABSENT_LOGIT = 4.0, -30.0
DETECTOR_RIDGE: Final = 0.3
_MIN_INFLUENCE_GAP: Final = 1e-4
"""A group's influence on its own scores is below 1, but the whitening is rounded to float16."""
_MAX_GROUP_EXAMPLES: Final = 1024
"""A larger group is left out in parts, because the work grows with the cube of their size."""
_BINS_PER_OCTAVE, _OCTAVES = 32, 24
"""The histogram of distances. Its middle is a squared distance of one per feature."""


class RidgeHead(NamedTuple):
    """A linear classifier of standardised features. Ridge scores are near 1 for an example's class, else near 0.

    Attributes:
        weight: (classes, features).
        bias: (classes,).
        ridge: the ridge term for each example.
    """

    weight: Tensor
    bias: Tensor
    ridge: float


def compute_class_factors(shares: Tensor) -> Tensor:
    """The factors on ridge scores that give rare classes their due, from the fraction of the examples in each class.

    A score estimates a probability, which is proportional to the share. But dividing by the whole share would also
    multiply the noise of a rare class, until it wins for examples of all others. That noise grows with the square root.
    """
    return torch.where(shares > 0, (shares * shares.count_nonzero()).rsqrt(), 0)


def checksum_classes(names: Sequence[str]) -> int:
    """Identifies the classes of totals, because `--initial` may change a model's. It is exact in float32, and not 0."""
    return 1 + zlib.crc32(json.dumps(sorted(names)).encode()) % (1 << 23)


@mark_workload_module
class FeatureStatistics(nn.Module):
    """Standardises features, and scores how unlike the training data they are. It has only buffers.

    Args:
        features: number of features, F.
        classes: number of classes.
        limit: the largest magnitude of a feature. Larger values are clipped in the sums.
        ridge: the detector's ridge term, in units of a feature's variance.

    Attributes:
        ridge: as above.
        mean: (F,) what is subtracted from the features.
        scale: (F,) what they are then divided by.
        whitening: the rows of a lower triangle W. The Mahalanobis distance of standardised features z is |W z|.
        examples: the number of examples in the totals.
        threshold: the squared distance above which an example is unknown; 0 if there is no detector.
    """

    mean: Tensor
    scale: Tensor
    whitening: Tensor
    examples: Tensor
    threshold: Tensor
    _has_constant_buffers = True

    def __init__(self, features: int, classes: int, limit: float, ridge: float = DETECTOR_RIDGE) -> None:
        super().__init__()
        self.features, self.classes, self._unit, self.ridge = features, classes, limit / _LEVELS, ridge
        self.register_buffer("mean", torch.zeros(features))
        self.register_buffer("scale", torch.ones(features))
        self.register_buffer("whitening", torch.zeros(_count_triangle(features), dtype=torch.float16))
        self.register_buffer("examples", torch.zeros(1))
        self.register_buffer("threshold", torch.zeros(1))

    def forward(self, features: Tensor) -> Tensor:
        """Standardise features (..., F)."""
        return (features - self.mean) / self.scale

    def calibrate(self, mean: Tensor, std: Tensor) -> None:
        """Set the scaling from the features' mean and standard deviation, (F,) each."""
        floor = _SCALE_FLOOR * float(std.mean())
        self.mean.copy_(mean)
        self.scale.copy_(std + floor if floor > 0 else torch.ones_like(std))

    def unknown_scores(self, features: Tensor) -> Tensor | None:
        """(B,) scores of features (B, F): above 1 is unlike the training data. None if no totals were applied."""
        if not self.threshold > 0:
            return None
        return self._compute_distances(features) / self.threshold

    def _compute_distances(self, features: Tensor) -> Tensor:
        """Squared Mahalanobis distances."""
        return self._whiten(features).square().sum(dim=-1)

    def _whiten(self, features: Tensor) -> Tensor:
        standardised = self(features.float())
        return torch.cat([standardised[..., :end] @ rows.T for end, rows in self._unpack_whitening()], dim=-1)

    def _unpack_whitening(self) -> Iterator[tuple[int, Tensor]]:
        """Blocks of rows, and the end of each. Copying whole rows is fastest."""
        packed = self.whitening
        if is_exporting():
            yield from compute_constant(lambda: list(self._unpack_whitening()))
            return
        starts = torch.arange(self.features, device=packed.device).cumsum(0)
        for first in range(0, self.features, _BLOCK_ROWS):
            end = min(first + _BLOCK_ROWS, self.features)
            yield end, packed.unfold(0, end, 1).index_select(0, starts[first:end]).float().tril_(first)

    # -- on a worker

    @property
    def sum_sizes(self) -> tuple[int, int]:
        """The number of elements of each step's sums."""
        return _count_triangle(self.features) + self.classes * (self.features + 1), _BINS_PER_OCTAVE * _OCTAVES

    @torch.no_grad()
    def compute_sums(self, step: int, batches: Batches, out: Sums | None = None) -> Sums:
        """A step's sums over a worker's training examples. Step 1 needs the buffers that step 0 has set.

        They are added to `out`, if that is given.

        Raises:
            DataError: if a feature is not finite.
        """
        sums = torch.zeros(self.sum_sizes[step], dtype=torch.int64) if out is None else torch.from_numpy(out)
        for features, labels in _join_batches(batches):
            if not features.isfinite().all():
                raise DataError("the features of an example are not finite")
            levels = self._round(features)
            if step:
                sums += self.count_distances(self._leave_each_out((levels * self._unit).to(self.mean.device)))
            else:
                self._add_moments(sums, levels, labels)
        return sums.numpy()

    def _split_moments(self, sums: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """Views of the triangle of X'X, the sums (classes, F) and the counts (classes,)."""
        products, class_sums, counts = sums.tensor_split([_count_triangle(self.features), -self.classes])
        return products, class_sums.view(self.classes, self.features), counts

    def _add_moments(self, sums: Tensor, levels: Tensor, labels: Tensor) -> None:
        products, class_sums, counts = self._split_moments(sums)
        for end, part, lower in _divide_triangle(self.features):
            products[part] += (levels[:, end - len(lower) : end].T @ levels[:, :end])[lower].long()
        class_sums.index_add_(0, labels, levels.long())
        counts += labels.bincount(minlength=self.classes)

    @property
    def weighted_size(self) -> int:
        """The number of elements of `sum_weighted`."""
        return self.classes * (self.features + 1)

    def sum_weighted(self, parts: Iterable[tuple[Tensor, int, Tensor]]) -> Sums:
        """The sums of each class again, from features (N, F) of step 0, their class, and weights (N,) from 0 to 1."""
        sums = torch.zeros(self.classes, self.features + 1, dtype=torch.float64)
        for features, label, weights in parts:
            levels = F.pad(self._round(features.cpu()), (0, 1), value=1)
            sums[label] += (weights.double() * _WEIGHT_LEVELS).round() @ levels
        return sums.long().flatten().numpy()

    def _round(self, features: Tensor) -> Tensor:
        return (features.double() / self._unit).round().clamp(-_LEVELS, _LEVELS)

    def _leave_each_out(self, features: Tensor) -> Tensor:
        """The squared distances that the examples would have if they were not part of the totals.

        Their own distances are far too small, unless there are many more examples than features. The formula of
        Sherman and Morrison takes one example out of the mean and the covariance.
        """
        others = max(float(self.examples) - 1, 1.0)
        own = self._compute_distances(features).double().cpu()
        return own * (others + 1) / (others - own).clamp_min(1e-9)

    def leave_groups_out(self, features: Sequence[Tensor], residuals: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
        """What groups of examples would get if each in turn were not part of the totals, by the formula of Woodbury.

        Args:
            features: (G, F) for each group.
            residuals: (G, classes) the errors of the classifier of `apply_totals` without `tune_ridge`.

        Returns:
            The errors (N, classes) and the squared distances (N,) of all examples.
        """
        errors, distances, examples = [], [], float(self.examples)
        groups = self._whiten(torch.cat(list(features))).double().cpu().split([len(group) for group in features])
        for whitened, residual in zip(groups, residuals, strict=True):
            values, axes = torch.linalg.eigh(torch.eye(len(whitened)) - (1 + whitened @ whitened.T) / examples)
            inverse = axes / values.clamp_min(_MIN_INFLUENCE_GAP) @ axes.T
            errors.append(inverse @ residual.double())
            distances.append((examples * (inverse.diagonal() - 1) - 1).clamp_min(0))
        return torch.cat(errors).float(), torch.cat(distances)

    def restore_covariance(self) -> Tensor:
        """(F, F) that of the standardised features in the totals."""
        factor = torch.linalg.solve_triangular(self._expand_whitening(), torch.eye(self.features).double(), upper=False)
        covariance: Tensor = factor @ factor.T
        covariance.diagonal().sub_(self.ridge)
        return covariance

    def standardise_sums(self, sums: Sums) -> tuple[Tensor, Tensor, Tensor]:
        """Z'Z, the sums (classes, F) and the counts of standardised features. `sums` begin with those of step 0."""
        products, class_sums, counts = self._split_moments(torch.from_numpy(sums[: self.sum_sizes[0]]).double())
        lower = torch.zeros(self.features, self.features, dtype=torch.float64)
        lower.masked_scatter_(_mask_triangle(0, self.features), products * self._unit**2)
        mean, scale = self.mean.double().cpu(), self.scale.double().cpu()
        centred_sums = class_sums * self._unit - counts.outer(mean)
        centred = (
            lower + lower.tril(-1).T - (class_sums.sum(0) * self._unit).outer(mean) - mean.outer(centred_sums.sum(0))
        )
        return centred / scale.outer(scale), centred_sums / scale, counts

    @torch.no_grad()
    def count_group_distances(self, groups: Iterable[Tensor], every: int = 1) -> Sums:
        """The sums of step 1 if examples come in groups (G, F): an example's near copies must be left out with it.

        With `every`, each example is followed by augmented copies, which make so many rows, and are not counted.
        """
        sums = torch.zeros(self.sum_sizes[1], dtype=torch.int64)
        parts = (part for group in groups for part in group.to(self.mean.device).split(_MAX_GROUP_EXAMPLES))
        for chunk in _join_groups(parts):
            _, distances = self.leave_groups_out(chunk, [torch.empty(len(x), 0) for x in chunk])
            sums += self.count_distances(distances[::every])
        return sums.numpy()

    def count_distances(self, distances: Tensor) -> Tensor:
        """The sums of step 1: a histogram of the squared distances of examples that are left out."""
        bins = ((distances / self.features).log2() + _OCTAVES / 2) * _BINS_PER_OCTAVE
        return bins.clamp(0, self.sum_sizes[1] - 1).long().bincount(minlength=self.sum_sizes[1])

    # -- on the aggregator

    def count_classes(self, totals: Sums) -> Sums:
        """The examples of each class, from totals that begin with those of step 0."""
        end = self.sum_sizes[0]
        return totals[end - self.classes : end]

    @torch.no_grad()
    def apply_totals(
        self,
        step: int,
        totals: Sums,
        *,
        balanced: bool | None = None,
        tune_ridge: bool = True,
        distinct: int = 0,
        discriminant: bool = False,
    ) -> RidgeHead | None:
        """Set the buffers from the totals of a step. Step 0 also returns the classifier.

        Args:
            step: 0, and then 1.
            totals: the sum of all workers' `compute_sums`.
            balanced: whether the classifier treats all classes as equally frequent. With None, if they are uneven.
            tune_ridge: if false, the classifier has the detector's ridge term, and is not balanced.
            distinct: the number of examples, if the totals have some of them several times.
            discriminant: whether the classifier is a linear discriminant, whose scores are logits.

        Raises:
            UpdateError: if no examples can have these totals.
        """
        if step:
            self._set_threshold(totals)
            return None
        covariance, targets, shares, examples = self._set_scaling(totals)
        whitening = self._set_whitening(covariance)
        if not tune_ridge:
            weight = targets @ whitening.T @ whitening
            _require_possible(float(weight.abs().max()) <= _LEVELS)
            return RidgeHead(weight.float(), shares.float(), self.ridge)
        _require_possible(0 <= distinct <= examples)
        if discriminant:
            balanced = should_balance(shares.tolist(), balanced)
            return _fit_discriminant(covariance, targets, shares, distinct or examples, balanced=balanced)
        path = RidgePath.decompose(covariance, targets, shares, distinct or examples)
        return path.solve(path.estimate_ridge(), balanced=balanced)

    @torch.no_grad()
    def fit_weighted(self, totals: Sums) -> RidgeHead:
        """The regression whose targets are the weights of `sum_weighted`. It has the ridge term of the detector.

        Raises:
            UpdateError: if no examples can have these totals.
        """
        means = torch.from_numpy(totals).double().view(self.classes, -1) / (_WEIGHT_LEVELS * float(self.examples))
        shares = means[:, -1]
        _require_possible(float(shares.min()) >= 0 and float(shares.sum()) <= 1.001)
        targets = (means[:, :-1] * self._unit - shares[:, None] * self.mean.cpu()) / self.scale.cpu()
        whitening = self._expand_whitening()
        weight = targets @ whitening.T @ whitening
        _require_possible(float(weight.abs().max()) <= _LEVELS)
        return RidgeHead(weight.float(), shares.float(), self.ridge)

    def measure_deviations(self, head: RidgeHead) -> Tensor:
        """(classes,) the standard deviation of a classifier's scores over the examples of step 0."""
        weight = head.weight.double()
        with_ridge = torch.linalg.solve_triangular(self._expand_whitening(), weight, upper=False, left=False)
        variances: Tensor = with_ridge.square().sum(1) - self.ridge * weight.square().sum(1)
        return variances.clamp_min(0).sqrt().float()

    def _expand_whitening(self) -> Tensor:
        square = torch.zeros(self.features, self.features, dtype=torch.float64)
        return square.masked_scatter_(_mask_triangle(0, self.features), self.whitening.double().cpu())

    @torch.no_grad()
    def compute_ridge_path(self, totals: Sums, distinct: int = 0) -> RidgePath:
        """The regressions of all ridge terms, for the arguments that `apply_totals` has had in step 0."""
        covariance, targets, shares, examples = self._set_scaling(totals)
        return RidgePath.decompose(covariance, targets, shares, distinct or examples)

    def _set_scaling(self, totals: Sums) -> tuple[Tensor, Tensor, Tensor, int]:
        """Standardise by the totals of step 0. Returns the arguments of `RidgePath.decompose`."""
        products, class_sums, counts = self._split_moments(torch.from_numpy(totals))
        examples = sum(counts.tolist())
        if not totals.any():
            raise UpdateError(
                "the feature statistics are empty, because no worker has enough training examples; add some"
            )
        _require_possible(int(counts.min()) >= 0 and 0 < examples < _MAX_EXAMPLES)
        mean = class_sums.double().sum(dim=0) * (self._unit / examples)
        covariance = torch.zeros(self.features, self.features, dtype=torch.float64)  # only its lower triangle is used
        covariance.masked_scatter_(_mask_triangle(0, self.features), products.double())
        covariance.mul_(self._unit**2 / examples)
        _require_possible(float(covariance.diagonal().max()) <= (1.001 * self._unit * _LEVELS) ** 2)
        covariance.addr_(mean, mean, alpha=-1)
        self.calibrate(mean, covariance.diagonal().clamp_min(0).sqrt())
        self.examples.fill_(examples)
        scale = self.scale.double().cpu()
        covariance.div_(scale).div_(scale[:, None])
        shares = counts.double() / examples
        targets = (class_sums.double() * (self._unit / examples) - shares[:, None] * mean) / scale
        return covariance, targets, shares, examples

    def _set_whitening(self, covariance: Tensor) -> Tensor:
        identity = torch.eye(self.features, dtype=torch.float64)
        factor, failed = torch.linalg.cholesky_ex(covariance.add(identity, alpha=self.ridge))
        _require_possible(not failed)
        inverse: Tensor = torch.linalg.solve_triangular(factor, identity, upper=False, out=identity)
        self.whitening.copy_(inverse[_mask_triangle(0, self.features)])
        _require_possible(bool(self.whitening.isfinite().all()))
        return inverse

    def _set_threshold(self, histogram: Sums) -> None:
        """The quantile of conformal prediction: the end of its bin."""
        examples = sum(histogram.tolist())
        _require_possible(int(histogram.min()) >= 0 and 0 < examples <= 1.001 * float(self.examples))
        rank = min(examples, math.ceil((examples + 1) * (1 - FALSE_ALARM_RATE)))
        end = int(np.searchsorted(histogram.cumsum(), rank)) + 1
        self.threshold.fill_(self.features * 2 ** (end / _BINS_PER_OCTAVE - _OCTAVES / 2))


class RidgePath(NamedTuple):
    """Ridge regression on one-hot labels, for any ridge term.

    Attributes:
        variances: (F,) the eigenvalues of the features' covariance, the largest last.
        axes: (F, F) its eigenvectors, as columns.
        projected: (classes, F) the covariance of the labels with the features along these.
        shares: (classes,) the fraction of the examples in each class.
        examples: their number.
    """

    variances: Tensor
    axes: Tensor
    projected: Tensor
    shares: Tensor
    examples: int

    @classmethod
    def decompose(cls, covariance: Tensor, targets: Tensor, shares: Tensor, examples: int) -> RidgePath:
        """From the lower triangle of the features' covariance, and their covariance (classes, F) with the labels."""
        variances, axes = torch.linalg.eigh(covariance)
        return cls(variances.clamp_min(0), axes, targets @ axes, shares, examples)

    def estimate_ridge(self) -> float:
        """The term of least generalised cross-validation error (Golub 1979). It takes all examples as independent."""
        variances = self.variances
        explained = self.projected.square().sum(dim=0)
        label_variance = float((self.shares * (1 - self.shares)).sum())

        def estimate_error(ridge: float) -> float:
            residual = label_variance - float((explained * (variances + 2 * ridge) / (variances + ridge) ** 2).sum())
            freedom = 1 + float((variances / (variances + ridge)).sum())
            return residual / max(1 - freedom / self.examples, 1e-9) ** 2

        return min(RIDGES, key=estimate_error)

    def choose_factors(self, balanced: bool | None) -> Tensor:
        """(classes,) the factors on the scores. For `balanced`, see `FeatureStatistics.apply_totals`."""
        if should_balance(self.shares.tolist(), balanced):
            return compute_class_factors(self.shares)
        return torch.ones_like(self.shares)

    def solve(self, ridge: float, *, balanced: bool | None) -> RidgeHead:
        """The classifier with a ridge term. For `balanced` and errors, see `FeatureStatistics.apply_totals`."""
        factors = self.choose_factors(balanced)
        weight = (self.projected / (self.variances + ridge)) @ self.axes.T * factors[:, None]
        bias = self.shares * factors
        _require_possible(float(weight.abs().max()) <= _LEVELS)
        return RidgeHead(weight.float(), bias.float(), ridge)


def _fit_discriminant(
    covariance: Tensor, targets: Tensor, shares: Tensor, examples: int, *, balanced: bool
) -> RidgeHead:
    """Linear discriminant analysis with shrinkage. The arguments are those of `RidgePath.decompose`.

    With many classes it is better than ridge regression, in which a class between two others is masked. Its own logits
    are far too confident, so they are scaled down until the mean of a class leads the next class by a fixed margin.

    A balanced one has equal priors. Class factors, as for ridge scores, would cost accuracy on trained features.
    """
    present = shares > 0
    means = targets[present] / shares[present, None]
    within = covariance.tril() + covariance.tril(-1).T - means.T @ targets[present]
    ridge = max(_MIN_RIDGE, SHRINKAGE * len(within) / examples * float(within.diagonal().mean()))
    within.diagonal().add_(ridge)
    factor, failed = torch.linalg.cholesky_ex(within)
    _require_possible(not failed)
    directions = torch.cholesky_solve(means.T, factor).T
    offsets = -(directions * means).sum(1) / 2
    at_means = means @ directions.T + offsets
    margins = at_means.diagonal() - at_means.clone().fill_diagonal_(-math.inf).amax(1)
    temperature = max(1.0, float(margins @ shares[present]) / _MARGIN_LOGITS) if len(means) > 1 else 1.0
    weight, bias = torch.zeros_like(targets), torch.full_like(shares, _ABSENT_LOGIT)
    weight[present] = directions / temperature
    bias[present] = (offsets if balanced else offsets + shares[present].log()) / temperature
    _require_possible(float(weight.abs().max()) <= _LEVELS)
    return RidgeHead(weight.float(), bias.float(), ridge)


def _join_batches(batches: Batches) -> Iterator[tuple[Tensor, Tensor]]:
    """Larger batches on the CPU, because each batch costs a pass over all sums."""
    features: list[Tensor] = []
    labels: list[Tensor] = []
    for batch_features, batch_labels in batches:
        features.append(batch_features.cpu())
        labels.append(batch_labels.long().cpu())
        if sum(map(len, labels)) >= _CHUNK_EXAMPLES:
            yield torch.cat(features), torch.cat(labels)
            features, labels = [], []
    if labels:
        yield torch.cat(features), torch.cat(labels)


def _join_groups(groups: Iterable[Tensor]) -> Iterator[list[Tensor]]:
    """Several groups at once, because each call unpacks the whitening."""
    chunk: list[Tensor] = []
    for group in groups:
        chunk.append(group)
        if sum(map(len, chunk)) >= _CHUNK_EXAMPLES:
            yield chunk
            chunk = []
    if chunk:
        yield chunk


def _count_triangle(rows: int) -> int:
    return rows * (rows + 1) // 2


def _mask_triangle(first: int, end: int) -> Tensor:
    """(end - first, end): where these rows of a square belong to its lower triangle."""
    return torch.arange(end) <= torch.arange(first, end)[:, None]


def _divide_triangle(rows: int) -> Iterator[tuple[int, slice, Tensor]]:
    """Blocks of rows: the end of each, its part of the packed triangle, and its mask. A square can take 100 MB."""
    for first in range(0, rows, _BLOCK_ROWS):
        end = min(first + _BLOCK_ROWS, rows)
        yield end, slice(_count_triangle(first), _count_triangle(end)), _mask_triangle(first, end)


def _require_possible(possible: bool) -> None:
    if not possible:
        raise UpdateError("no examples can have these totals, so a worker has sent wrong feature statistics")
