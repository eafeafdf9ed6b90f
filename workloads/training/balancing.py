"""Balanced losses: cross-entropy with logit adjustment, also called balanced softmax.

In training, the logarithm of each class's frequency is added to its logit. The network then has no reason to learn
these frequencies, and predicts as if all classes were equally frequent.

    setting `class_sizes`      the frequencies on all workers together. Every worker has the same loss.
    setting `balance_classes`  those on this worker. A class that it lacks gets no gradient, so it is not unlearned.

A task's own training loop gets this loss from `task.start_round`, not from `task.loss`.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.pure_loss import PureLoss
from workloads.data.dataset import Indices
from workloads.task import Loss

_ABSENT = -1e4
"""In place of the logarithm of 0. Its exponential is exactly 0, and it fits float16."""
_TUNING_SMOOTHING = 0.1


def adjust_loss(loss: Loss, sizes: Sequence[float]) -> Loss:
    """A cross-entropy of log-probabilities (B, ..., classes), balanced for classes of these sizes."""
    offsets = (torch.tensor(sizes, dtype=torch.float64) / max(sizes)).log().float()
    if isinstance(loss, PureLoss):
        return PureLoss(_AdjustedLoss(loss.compute), lambda targets: (offsets, *loss.list_arguments(targets)))
    return lambda outputs, targets: _AdjustedLoss(loss)(outputs, targets, offsets.to(outputs.device))


@dataclass(frozen=True, slots=True)
class _AdjustedLoss:
    """A cross-entropy that adds offsets (classes,) to the logits."""

    loss: Callable[..., Tensor]

    def __call__(self, outputs: Tensor, targets: Tensor, offsets: Tensor, *others: Tensor) -> Tensor:
        return self.loss((outputs + offsets).log_softmax(-1), targets, *others)


class _OwnFrequencies:
    """The frequencies of the classes on one worker in one round."""

    def __init__(self, labels: Indices, classes: int) -> None:
        self._counts = torch.tensor(labels).bincount(minlength=classes)
        self._seen = torch.zeros_like(self._counts)

    def find_offsets(self, targets: Tensor) -> Tensor:
        """Their logarithms, after one more batch."""
        # `--replay` may bring a class whose files are gone. Its frequency is that in the round's batches so far.
        self._seen += targets.bincount(minlength=len(self._seen))
        frequencies = torch.where(self._counts > 0, self._counts / self._counts.sum(), self._seen / self._seen.sum())
        return frequencies.log().clamp_min(_ABSENT)


class BalancedLoss:
    """The balanced loss of one worker in one round.

    Args:
        loss: a cross-entropy, from log-probabilities (B, ..., classes) and class indices (B,).
        labels: the class of each of the worker's training examples.
        classes: number of classes of the model.
    """

    def __init__(self, loss: Loss, labels: Indices, classes: int) -> None:
        self._loss = _AdjustedLoss(loss)
        self._frequencies = _OwnFrequencies(labels, classes)

    def __call__(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """The mean loss of a batch, from logits or log-probabilities (B, ..., classes)."""
        return self._loss(outputs, targets, self._frequencies.find_offsets(targets))


@functools.cache
def create_cross_entropy(smoothing: float = 0.0) -> PureLoss:
    """The mean cross-entropy of logits, with labels that are smoothed towards equal frequencies."""
    return PureLoss(functools.partial(F.cross_entropy, label_smoothing=smoothing))


def create_tuning_loss(labels: Indices, classes: int) -> Loss:
    """The loss for fine-tuning a backbone on a worker whose examples have these labels.

    It is balanced, so that workers with other classes do not pull the features apart. Labels are smoothed towards the
    worker's own frequencies, because the head of the sums already fits most training examples.
    """
    own = _OwnFrequencies(labels, classes)
    frequencies = torch.tensor(labels).bincount(minlength=classes) / max(1, len(labels))
    return PureLoss(_AdjustedLoss(_compute_smoothed_loss), lambda targets: (own.find_offsets(targets), frequencies))


def _compute_smoothed_loss(log_probabilities: Tensor, targets: Tensor, frequencies: Tensor) -> Tensor:
    smoothed = -(log_probabilities @ frequencies).mean()
    return F.nll_loss(log_probabilities, targets).lerp(smoothed, _TUNING_SMOOTHING)
