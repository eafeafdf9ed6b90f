"""A worker's sums, before its noise. Whatever the aggregator asks, one unit changes them by at most `SENSITIVITY`.

What a unit adds depends only on that unit and on the question. So nothing here may mix the examples of a batch, not
even by rounding, and no example may cause an error.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import torch

from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork
from neuro_engine.precision import FP16
from neuro_engine.trace import Trace
from neurofed.errors import DataError
from neurofed.privacy.guarantee import SENSITIVITY
from workloads.pretrained.private.clipping import (
    LEFT_LEVELS,
    MAX_BATCH,
    RIGHT_LEVELS,
    Floats,
    limit_length,
    normalize,
    round_left,
    round_right,
)

CLIP: Final = 0.25
"""The length to which the gradient of a unit is clipped."""
MAX_GROUP: Final = 32
"""The most examples of a group in one sum. Those of a larger group take turns."""
MEAN_RADIUS: Final = 1.2
"""The step `MEAN` clips standardised features to this root mean square."""
MEAN_WEIGHT, COUNT_WEIGHT, SIZE_WEIGHT = 0.92, 0.3125, 0.1875
"""How that step divides a unit's length: among its features, the number 1, and the logarithm of its size."""
SIZE_OCTAVES, DISTANCE_OCTAVES, EXCESS_OCTAVES = 8.0, 1.5, 0.5
"""The ranges of the logarithms that are summed."""
_AXES_DAMPING: Final = 0.7
_MAX_AXES: Final = 64


class Step(StrEnum):
    """What is summed."""

    MEAN = "mean"
    """The features, and the number and sizes of the units."""
    CLASSES = "classes"
    """The number of units of each class. A unit with several classes is divided among them."""
    SPREAD = "spread"
    """The magnitudes of the standardised features."""
    AXES = "axes"
    """One step of a power iteration for the principal axes."""
    DISTANCE = "distance"
    """The logarithm of the distance from the mean."""
    EXCESS = "excess"
    """That logarithm, where it is positive."""
    GRADIENT = "gradient"
    """The gradient of the head's cross-entropy."""


@dataclass(frozen=True, slots=True)
class Query:
    """The aggregator's question.

    Attributes:
        step: what is summed.
        mean: (F,) what is subtracted from the features.
        scale: (F,) what they are then divided by.
        axes: (A, F) principal axes of the result. The head sees them damped.
        weight: (classes, F) the head.
        offsets: (classes,) what the gradient adds to the logits, see `workloads.training.balancing`.
    """

    step: Step
    mean: Floats
    scale: Floats
    axes: Floats
    weight: Floats
    offsets: Floats

    @classmethod
    def parse(cls, step: object, arrays: Mapping[str, npt.NDArray[Any]], classes: int, features: int) -> Query:
        """The inverse of `arrays`. Raises `DataError` if the question does not fit the model."""
        axes = min(len(np.atleast_1d(arrays.get("axes", ()))), _MAX_AXES)
        shapes = {"mean": (features,), "scale": (features,), "axes": (axes, features), "weight": (classes, features)}
        shapes["offsets"] = (classes,)
        fits = {name: array.shape for name, array in arrays.items()} == shapes and step in tuple(Step)
        if not fits or not all(array.dtype == np.float32 and np.isfinite(array).all() for array in arrays.values()):
            raise DataError(f"expected one of the steps {', '.join(Step)}, and finite tensors of the shapes {shapes}")
        return cls(Step(str(step)), **{name: array.astype(np.float64) for name, array in arrays.items()})

    @property
    def arrays(self) -> dict[str, npt.NDArray[np.float32]]:
        """The tensors of a task."""
        names = ("mean", "scale", "axes", "weight", "offsets")
        return {name: getattr(self, name).astype(np.float32) for name in names}

    @property
    def shape(self) -> tuple[int, int]:
        """The shape of the sums."""
        features = len(self.mean)
        return {
            Step.MEAN: (1, features + 2),
            Step.CLASSES: (len(self.weight), 1),
            Step.SPREAD: (1, features),
            Step.AXES: (len(self.axes), features),
            Step.GRADIENT: (len(self.weight), features),
        }.get(self.step, (1, 1))


@dataclass(frozen=True, slots=True)
class PrivateExamples:
    """A worker's training examples.

    Attributes:
        features: (N, F).
        labels: (N,) the indices of their classes.
        units: the indices of the examples of each unit.
    """

    features: npt.NDArray[np.float16]
    labels: npt.NDArray[np.int64]
    units: Sequence[Sequence[int]]

    def iter_batches(self, turn: int) -> Iterator[tuple[npt.NDArray[np.int64], Floats]]:
        """The indices (units, examples) of batches, and the whole sizes (units,) of their units."""
        by_length = defaultdict(list)
        for unit in self.units:
            stride = math.ceil(len(unit) / MAX_GROUP)
            chosen = unit[turn % stride :: stride]
            by_length[len(chosen)].append((chosen, len(unit)))
        for length, units in by_length.items():
            for start in range(0, len(units), MAX_BATCH // length):
                indices, sizes = zip(*units[start : start + MAX_BATCH // length], strict=True)
                yield np.array(indices), np.array(sizes, np.float64)


def damp_axes(vectors: Floats, axes: Floats) -> Floats:
    """Shorten vectors (..., F) along the axes, which would otherwise take most of their length."""
    along = np.einsum("...f,af->...a", vectors, axes)  # unlike BLAS, it rounds a row alike in any batch
    damped: Floats = vectors - _AXES_DAMPING * np.einsum("...a,af->...f", along, axes)
    return damped


def compute_sums(
    query: Query, examples: PrivateExamples, turn: int = 0, trace: Trace | None = None
) -> npt.NDArray[np.int64]:
    """The sums of a worker. `turn` chooses among the examples of large groups, and `trace` counts the engines' work."""
    sums = np.zeros(query.shape, np.int64)
    head = _EngineHead(query.weight, query.offsets) if query.step is Step.GRADIENT else None
    with np.errstate(all="ignore"):
        for indices, sizes in examples.iter_batches(turn):
            standardised = (examples.features[indices] - query.mean) / query.scale
            if head:
                right = round_right(normalize(damp_axes(standardised, query.axes)))
                sums += head.sum_gradients(right, examples.labels[indices], trace)
            else:
                left, right = _compute_factors(query, standardised, examples.labels[indices], sizes)
                sums += np.einsum("uil,uir->lr", round_left(left, right := round_right(right)), right).astype(np.int64)
    return sums


def _compute_factors(
    query: Query, standardised: Floats, labels: npt.NDArray[np.int64], sizes: Floats
) -> tuple[Floats, Floats]:
    """The left and the right vectors of a step other than the gradient."""
    ones, root = np.ones((*standardised.shape[:2], 1)), math.sqrt(standardised.shape[2])
    if query.step is Step.MEAN:
        features = limit_length(standardised / (MEAN_RADIUS * root))
        octaves = ones * np.minimum(np.log2(sizes) / SIZE_OCTAVES, 1)[:, None, None]
        return ones, np.concatenate([MEAN_WEIGHT * features, COUNT_WEIGHT * ones, SIZE_WEIGHT * octaves], axis=2)
    if query.step is Step.CLASSES:
        return (labels[..., None] == np.arange(len(query.weight))).astype(np.float64), ones
    if query.step is Step.SPREAD:
        return ones, normalize(np.abs(standardised))
    if query.step is Step.AXES:
        return normalize(np.einsum("uif,af->uia", standardised, query.axes)), normalize(standardised)
    octaves = np.log2(np.linalg.norm(standardised, axis=2, keepdims=True) / root)
    return ones, (octaves / DISTANCE_OCTAVES if query.step is Step.DISTANCE else octaves.clip(0) / EXCESS_OCTAVES)


class _EngineHead:
    """The head on the FP and WG engines. They store float16 and add in float32, which is exact for these numbers."""

    def __init__(self, weight: Floats, offsets: Floats) -> None:
        self._offsets = offsets
        # No partial sum of a logit then reaches 2^24
        levels = min(LEFT_LEVELS, (1 << 23) / RIGHT_LEVELS / math.sqrt(weight.shape[1]))
        self._weight_step = float(np.abs(weight).max()) / levels or 1.0
        with torch.random.fork_rng(devices=[]):
            self._layer = Readout(weight.shape[1], len(weight), leak=0.0, analog_input=True)
        self._layer.weight.data.copy_(torch.from_numpy(np.rint(weight / self._weight_step) / LEFT_LEVELS))
        self._layer.bias.requires_grad_(False)
        self._network = SpikingNetwork({"head": self._layer})
        self._network.set_precision(FP16.name)

    def sum_gradients(self, right: Floats, labels: npt.NDArray[np.int64], trace: Trace | None) -> npt.NDArray[np.int64]:
        """The sum of a batch's clipped gradients. The host computes and clips the errors, between FP and WG."""
        self._layer.zero_grad()
        with torch.enable_grad(), self._network.recording(trace):
            outputs = self._network(torch.from_numpy(right / RIGHT_LEVELS).float().flatten(0, 1)[None])
            logits = outputs.detach().double().numpy().reshape(*labels.shape, -1) * (LEFT_LEVELS * self._weight_step)
            logits += self._offsets
            odds = np.exp(logits - logits.max(axis=2, keepdims=True))
            errors = odds / odds.sum(axis=2, keepdims=True) - (labels[..., None] == np.arange(odds.shape[2]))
            outputs.backward(torch.from_numpy(round_left(errors / CLIP, right) / LEFT_LEVELS).flatten(0, 1).to(outputs))
        assert self._layer.weight.grad is not None
        sums: npt.NDArray[np.int64] = (self._layer.weight.grad * SENSITIVITY).long().numpy()
        return sums
