"""What the tasks that fine-tune a backbone share, for images and for videos."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeAlias

import numpy as np
from torch.optim import Optimizer

from neuro_engine.models.pretrained.trainable import list_trainable_convs
from neuro_engine.trace import Trace
from neurofed import metrics
from workloads.dataset_task import ClassificationTask
from workloads.notices import warn_once
from workloads.pretrained.classifier import SummedClassifier
from workloads.pretrained.fine_tuning import SAMPLE_IMAGES, create_tuning_optimizer
from workloads.pretrained.whitened_adam import HEAD_LR_FACTOR, count_whitening_macs
from workloads.settings import TrainSettings
from workloads.task import Loss, RoundContext, evaluation_mode
from workloads.training.balancing import create_tuning_loss

_SAMPLE_STREAM = 104
_WARM_UP_LR_FACTOR = 0.2
_Task: TypeAlias = ClassificationTask[Any, Any]


@dataclass(frozen=True, slots=True)
class TuningRecipe:
    """Makes the optimizer and the loss of a classifier's round.

    Attributes:
        sample_examples: so many of a worker's examples show the optimizer the inputs of each layer.
        head_lr_factor: the learning rate of the head, relative to that of the stages.
        whitening_rank: see `WhitenedAdam`.
        warms_up: whether round 1 has a low learning rate. The schedule of the settings then begins in round 2.
    """

    sample_examples: int = SAMPLE_IMAGES
    head_lr_factor: float = HEAD_LR_FACTOR
    whitening_rank: int = 0
    warms_up: bool = False

    def create_optimizer(self, task: _Task, model: SummedClassifier, context: RoundContext) -> Optimizer:
        """See `create_tuning_optimizer`."""
        rng = context.rng(_SAMPLE_STREAM, 0)
        indices = rng.permutation(task.partition_indices(context.partitions)[context.partition])
        run_sample = None
        if examples := task.data.train.read(indices[: self.sample_examples].tolist()):
            run_sample = partial(model.compute_features, task.collate(examples, rng).inputs)
        lr = self._choose_lr(task.settings, context.round_number)
        return create_tuning_optimizer(model, task.settings, lr, run_sample, self.head_lr_factor, self.whitening_rank)

    def _choose_lr(self, settings: TrainSettings, round_number: int) -> float:
        if not self.warms_up:
            return settings.lr_in_round(round_number)
        if round_number == 1:
            return _WARM_UP_LR_FACTOR * settings.lr
        return settings.lr_in_round(round_number - 1)

    def count_host_work(self, task: _Task, model: SummedClassifier) -> dict[str, float]:
        """The score that tells the host's multiply-adds in a step of the optimizer; empty if it does not whiten."""
        if task.settings.optimizer != "adam":
            return {}
        macs = count_whitening_macs(list_trainable_convs(model), self.whitening_rank)
        return {f"{metrics.HOST_MACS}/optimizer": float(macs)}

    def create_loss(self, task: _Task, context: RoundContext) -> Loss:
        """See `create_tuning_loss`. The setting `balance_classes` only concerns the head that the sums set."""
        labels = task.data.train.labels[task.partition_indices(context.partitions)[context.partition]]
        if len(np.unique(labels)) == 1:
            warn_once(
                "a worker with examples of only one class takes part in the head refit, but cannot fine-tune the "
                "backbone; give it a few examples of another class"
            )
        return create_tuning_loss(labels, len(task.classes))


def trace_sums(task: _Task, indices: Sequence[int], passes: int) -> Trace | None:
    """Count the passes of some examples in all rounds of sums. The pretrained weights stand for the trained ones."""
    examples = task.data.train.read(indices)
    if not examples:
        return None
    model = task.build_model()
    inputs = task.collate(examples).inputs
    trace = Trace()
    with evaluation_mode(model), model.recording(trace):
        for _ in range(passes):
            model.compute_features(inputs)
    trace.steps = min(passes, len(examples))
    trace.samples = len(examples)
    return trace
