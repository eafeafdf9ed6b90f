"""Training with all data in one place, in fp32."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import torch
from torch import Tensor, nn

from workloads.task import AnyTask


def train_task(task: AnyTask, model: nn.Module, rounds: Iterable[int]) -> None:
    """Train as the only worker of these rounds would."""
    for round_number in rounds:
        training = task.start_round(model.train(), 0, 1, round_number)
        for batch in training.batches:
            training.optimizer.zero_grad()
            training.loss(model(batch.inputs), batch.targets).backward()
            training.optimizer.step()


def minimise(loss: Callable[[], Tensor], optimizer: torch.optim.Optimizer, steps: int) -> None:
    """Train on a loss that draws a new batch at each call."""
    for _ in range(steps):
        optimizer.zero_grad()
        loss().backward()
        optimizer.step()


def measure_accuracy(scores: Tensor, labels: Tensor) -> float:
    """The share of the rows of scores (B, K) whose largest one is that of the label."""
    return float((scores.argmax(1) == labels).float().mean())
