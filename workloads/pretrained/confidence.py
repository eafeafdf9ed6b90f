"""Temperature scaling (Guo et al. 2017) from sums: the factor on the logits that makes confidence equal accuracy.

A worker scores examples that the model has not seen, and adds up their confidences under each of some factors.

On a frozen backbone, these are the training examples, by leave-one-group-out cross-validation. After fine-tuning, they
are the held-out examples.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import numpy as np
import torch
from torch import Tensor

from neurofed.errors import UpdateError
from workloads.base import Batch
from workloads.pretrained.statistics import Sums

_OCTAVES: Final = np.arange(-12, 17) / 4
"""The binary logarithms of the factors."""
_STEPS_PER_OCTAVE: Final = 16
"""The result is rounded, so that the last bits of the workers' arithmetic do not change the model."""
_LEVELS: Final = 1 << 10
_MIN_EXAMPLES: Final = 10
_MAX_ACCURACY: Final = 0.95
"""A higher estimate often comes from views of one object that no folder groups, so that they are not left out."""
CONFIDENCE_SIZE: Final = 2 + len(_OCTAVES)
"""The sums are the number of examples, that of the right answers, and the confidence under each factor."""


def sum_confidences(logits: Tensor, labels: Tensor) -> Sums:
    """The sums for logits (N, classes) and class indices (N,)."""
    logits = logits.detach().float().cpu()
    correct = int((logits.argmax(1) == labels.cpu()).sum())
    confidences = ((logits * 2**octave).softmax(1).amax(1) for octave in _OCTAVES)
    levels = [int((confidence * _LEVELS).round().to(torch.int64).sum()) for confidence in confidences]
    return np.array([len(labels), correct, *levels], np.int64)


def sum_batch_confidences(
    model: Callable[[Tensor], Tensor], batches: Iterable[Batch], report: Callable[[int], None]
) -> Sums:
    """The sums for a model's logits. `report` takes the number of examples that are done."""
    sums = np.zeros(CONFIDENCE_SIZE, np.int64)
    for batch in batches:
        sums += sum_confidences(model(batch.inputs), batch.targets)
        report(int(sums[0]))
    return sums


def fit_logit_factor(totals: Sums) -> float:
    """The factor on the logits, from the totals of `sum_confidences`.

    Raises:
        UpdateError: if the examples are too few, or none can have these totals.
    """
    examples, correct, *levels = totals.tolist()
    if not (0 <= correct <= examples and 0 <= min(levels) <= max(levels) <= examples * _LEVELS):
        raise UpdateError("no examples can have these totals, so a worker has sent wrong feature statistics")
    if examples < _MIN_EXAMPLES:
        raise UpdateError(f"it needs {_MIN_EXAMPLES} held-out examples, but has {examples}")
    accuracy = min((correct + 1) / (examples + 2), _MAX_ACCURACY)  # a few right answers do not prove 100 %
    confidences = np.maximum.accumulate(np.array(levels) / examples / _LEVELS)
    octave = float(np.interp(accuracy, confidences, _OCTAVES))
    return float(2 ** (round(octave * _STEPS_PER_OCTAVE) / _STEPS_PER_OCTAVE))
