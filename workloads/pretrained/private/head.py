"""What the aggregator makes of noisy totals: the features' scaling, a detector of outliers, and a linear head.

It sees nothing else of the examples, so no choice here costs privacy. The constants were chosen on parts of the
training images of `benchmarks.private_accuracy`.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from statistics import NormalDist
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt

from workloads.class_sizes import are_uneven
from workloads.pretrained.private import sums
from workloads.pretrained.private.clipping import Floats
from workloads.pretrained.private.sums import Query, Step
from workloads.pretrained.statistics import FALSE_ALARM_RATE


class NoisyTotal(NamedTuple):
    """A total, and the standard deviation of its noise. One unit changes it by a length of at most 1."""

    values: Floats
    noise: float


Release: TypeAlias = Callable[[Query, float], NoisyTotal]
"""Answers a query. It spends the given fraction of the privacy that the run has left."""

_MEAN_SHARE, _SPREAD_SHARE, _AXES_SHARE, _DISTANCE_SHARE = 0.06, 0.02, 0.027, 0.01
_CLASSES_SHARE: Final = 0.01
_MIN_UNITS_PER_NOISE: Final = 500
"""With more units than so many times the noise of their mean, it pays to estimate spreads and principal axes too."""
_AXES, _AXES_STEPS = 8, 3
_DAMPED_LENGTH: Final = 0.8
"""The usual part of the features' length that is left after `damp_axes`."""
_SPREAD_FLOOR: Final = 0.3
_MIN_DISTANCE_STD_OCTAVES: Final = 0.1
_PACE, _PACE_WITH_AXES = 1.2, 1.6
"""The standard deviation that the noise of all rounds gives a logit. It sets the learning rate."""
_MAX_STEP: Final = 120.0
"""The largest learning rate for the mean of gradients that are clipped to 1. It matters if there is little noise."""
_MOMENTUM: Final = 0.6


@dataclass(slots=True)
class PrivateHead:
    """The state of the training. `mean`, `scale`, `axes`, `weight` and `offsets` are those of `Query`.

    Attributes:
        velocity: the moving mean of the gradients.
        units: the noisy number of units.
        unit_size: the noisy geometric mean of their numbers of examples.
        threshold: the squared length of standardised features above which an example is unknown.
    """

    mean: Floats
    scale: Floats
    axes: Floats
    weight: Floats
    velocity: Floats
    offsets: Floats
    units: float = 1.0
    unit_size: float = 1.0
    threshold: float = 0.0

    @classmethod
    def start(cls, mean: Floats, std: float, emphasis: Floats, classes: int, release: Release) -> PrivateHead:
        """Estimate all but the weights, which are 0.

        Args:
            mean: (F,) the mean features of public images.
            std: their typical standard deviation.
            emphasis: (F,) public weights of the features, for the case that the examples are enough to scale each.
            classes: number of classes.
            release: asks the workers.
        """
        zeros = np.zeros((classes, len(mean)))
        head = cls(mean, np.full(len(mean), std), zeros[:0], zeros, zeros, np.zeros(classes))
        noise = head._estimate_mean(release)
        if head.units > _MIN_UNITS_PER_NOISE * noise:
            head._estimate_spread(emphasis, release)
            head._estimate_axes(release)
        head._estimate_threshold(release)
        head._estimate_offsets(release)
        return head

    @classmethod
    def from_arrays(cls, arrays: Mapping[str, npt.NDArray[Any]]) -> PrivateHead:
        """The inverse of `arrays`. A checkpoint without `offsets` has had none in its rounds."""
        arrays = {"offsets": np.zeros(len(arrays["weight"])), **arrays}
        stored = {field.name: arrays[field.name] for field in dataclasses.fields(cls)}
        values: dict[str, Any] = {name: array if array.ndim else float(array) for name, array in stored.items()}
        return cls(**values)

    @property
    def arrays(self) -> dict[str, Floats]:
        """The state for a checkpoint."""
        return {field.name: np.asarray(getattr(self, field.name)) for field in dataclasses.fields(self)}

    @property
    def logit_weight(self) -> Floats:
        """(classes, F) the head for standardised features of the usual length. An example's logits add up to 0."""
        weight = sums.damp_axes(self.weight - self.weight.mean(axis=0), self.axes)
        usual_length = math.sqrt(len(self.mean)) * (_DAMPED_LENGTH if len(self.axes) else 1.0)
        return weight / usual_length

    def descend(self, release: Release, rounds_left: int, rounds: int) -> None:
        """Do the step of one round. `rounds_left` includes it."""
        gradient, noise = release(self._ask(Step.GRADIENT), 1 / rounds_left)
        pace = _PACE_WITH_AXES if len(self.axes) else _PACE
        self.velocity = _MOMENTUM * self.velocity + (1 - _MOMENTUM) * gradient
        self.weight = self.weight - min(pace / (noise * math.sqrt(rounds)), _MAX_STEP / self.units) * self.velocity

    def _ask(self, step: Step) -> Query:
        return Query(step, self.mean, self.scale, self.axes, self.weight, self.offsets)

    def _estimate_mean(self, release: Release) -> float:
        """Returns the noise."""
        (total,), noise = release(self._ask(Step.MEAN), _MEAN_SHARE)
        features = total[:-2] / sums.MEAN_WEIGHT
        self.units = max(total[-2] / sums.COUNT_WEIGHT, float(np.linalg.norm(features)), 1.0)
        self.unit_size = 2 ** (sums.SIZE_OCTAVES * np.clip(total[-1] / sums.SIZE_WEIGHT / self.units, 0, 1))
        self.mean = self.mean + features / self.units * (sums.MEAN_RADIUS * math.sqrt(len(features))) * self.scale
        return noise

    def _estimate_spread(self, emphasis: Floats, release: Release) -> None:
        (total,), noise = release(self._ask(Step.SPREAD), _SPREAD_SHARE)
        spread = total.clip(0)
        factors = (spread + _SPREAD_FLOOR * spread.mean() + noise) / emphasis
        self.scale = self.scale * factors / factors.mean()

    def _estimate_axes(self, release: Release) -> None:
        axes = np.random.default_rng(0).standard_normal((min(_AXES, len(self.mean)), len(self.mean)))
        for _ in range(_AXES_STEPS):
            self.axes = np.linalg.qr(axes.T).Q.T
            axes, _ = release(self._ask(Step.AXES), _AXES_SHARE)
        self.axes = np.linalg.qr(axes.T).Q.T

    def _estimate_offsets(self, release: Release) -> None:
        """Balance the classes if they are uneven by more than the noise explains."""
        totals, noise = release(self._ask(Step.CLASSES), _CLASSES_SHARE)
        counts = totals[:, 0].clip(max(noise, 1.0))
        largest_error = noise * math.sqrt(2 * math.log(len(counts)))  # the usual maximum of so many normal errors
        smallest, largest = counts.min() + largest_error, counts.max() - largest_error
        if largest > smallest and are_uneven([smallest, largest]):
            self.offsets = np.log(counts / counts.max())

    def _estimate_threshold(self, release: Release) -> None:
        """Scale the features to a usual length, and fit a log-normal distribution to the lengths above it.

        Two numbers need far less privacy than the tail of a histogram.
        """
        octaves = release(self._ask(Step.DISTANCE), _DISTANCE_SHARE).values.item() / self.units
        self.scale = self.scale * 2 ** (sums.DISTANCE_OCTAVES * np.clip(octaves, -1, 1))
        excess = release(self._ask(Step.EXCESS), _DISTANCE_SHARE).values.item() / self.units
        std = max(sums.EXCESS_OCTAVES * min(excess, 1.0) * math.sqrt(2 * math.pi), _MIN_DISTANCE_STD_OCTAVES)
        self.threshold = len(self.mean) * 4 ** (std * NormalDist().inv_cdf(1 - FALSE_ALARM_RATE))
