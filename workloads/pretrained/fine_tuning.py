"""The optimizer with which workers fine-tune a converted backbone, for any model that holds `TunedStages`."""

from __future__ import annotations

from collections.abc import Callable

from torch import nn
from torch.optim import Optimizer

from neuro_engine.models.pretrained.trainable import list_trainable_convs, measure_inputs
from workloads.pretrained.whitened_adam import HEAD_LR_FACTOR, WhitenedAdam
from workloads.settings import TrainSettings
from workloads.training.optimizers import create_optimizer

SAMPLE_IMAGES = 24
"""So many of a worker's images show the optimizer the inputs of each layer."""


def create_tuning_optimizer(
    model: nn.Module,
    settings: TrainSettings,
    lr: float,
    run_sample: Callable[[], object] | None,
    head_lr_factor: float = HEAD_LR_FACTOR,
    whitening_rank: int = 0,
) -> Optimizer:
    """The optimizer of a round. `run_sample` runs the model on `SAMPLE_IMAGES`; None if there are no images."""
    if settings.optimizer != "adam" or run_sample is None:
        return create_optimizer(model.parameters(), settings, lr)
    convs = list_trainable_convs(model)
    tuned = {parameter for conv in convs for parameter in conv.parameters()}
    head = [parameter for parameter in model.parameters() if parameter not in tuned]
    measured = zip(convs, measure_inputs(convs, run_sample), strict=True)
    return WhitenedAdam(measured, head, lr, settings.weight_decay, head_lr_factor, whitening_rank)
