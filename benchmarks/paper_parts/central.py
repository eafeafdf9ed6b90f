"""Trains a task's model with all data in one place, in fp32."""

from __future__ import annotations

from collections.abc import Iterable

from torch import nn

from workloads.task import AnyTask


def train(task: AnyTask, model: nn.Module, rounds: Iterable[int]) -> None:
    """Make one pass over the data for each of these rounds."""
    optimizer = task.optimizer(model.train())
    for round_number in rounds:
        for batch in task.train_batches(0, 1, round_number, 0):
            optimizer.zero_grad()
            task.loss(model(batch.inputs), batch.targets).backward()
            optimizer.step()
