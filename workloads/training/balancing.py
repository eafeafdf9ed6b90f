"""Balanced losses: cross-entropy with logit adjustment, also called balanced softmax.

In training, the logarithm of each class's frequency is added to its logit. The network then has no reason to learn
these frequencies, and predicts as if all classes were equally frequent.

    setting `class_sizes`      the frequencies on all workers together. Every worker has the same loss.
    setting `balance_classes`  those on this worker. A class that it lacks gets no gradient, so it is not unlearned.

A task's own training loop gets this loss from `task.start_round`, not from `task.loss`.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor

from workloads.data.dataset import Indices
from workloads.task import Loss

_ABSENT = -1e4
"""In place of the logarithm of 0. Its exponential is exactly 0, and it fits float16."""


def adjust_loss(loss: Loss, sizes: Sequence[float]) -> Loss:
    """A cross-entropy of log-probabilities (B, ..., classes), balanced for classes of these sizes."""
    offsets = (torch.tensor(sizes, dtype=torch.float64) / max(sizes)).log().float()
    return lambda outputs, targets: loss((outputs + offsets.to(outputs.device)).log_softmax(-1), targets)


class BalancedLoss:
    """The balanced loss of one worker in one round.

    Args:
        loss: a cross-entropy, from log-probabilities (B, ..., classes) and class indices (B,).
        labels: the class of each of the worker's training examples.
        classes: number of classes of the model.
    """

    def __init__(self, loss: Loss, labels: Indices, classes: int) -> None:
        self._loss, self._counts = loss, torch.tensor(labels).bincount(minlength=classes)
        self._seen = torch.zeros_like(self._counts)

    def __call__(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """The mean loss of a batch, from logits or log-probabilities (B, ..., classes)."""
        # `--replay` may bring a class whose files are gone. Its frequency is that in the round's batches so far.
        self._seen += targets.bincount(minlength=len(self._seen))
        frequencies = torch.where(self._counts > 0, self._counts / self._counts.sum(), self._seen / self._seen.sum())
        return self._loss((outputs + frequencies.log().clamp_min(_ABSENT)).log_softmax(-1), targets)


def create_tuning_loss(labels: Indices, classes: int, smoothing: float = 0.1) -> Loss:
    """The loss for fine-tuning a backbone on a worker whose examples have these labels.

    It is balanced, so that workers with other classes do not pull the features apart. Labels are smoothed towards the
    worker's own frequencies, because the head of the sums already fits most training examples.
    """
    frequencies = torch.tensor(labels).bincount(minlength=classes) / max(1, len(labels))

    def compute(log_probabilities: Tensor, targets: Tensor) -> Tensor:
        smoothed = -(log_probabilities @ frequencies).mean()
        return torch.nn.functional.nll_loss(log_probabilities, targets).lerp(smoothed, smoothing)

    return BalancedLoss(compute, labels, classes)
