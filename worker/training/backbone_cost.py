"""Adds the passes of a frozen backbone, and those of a final head refit, to the cost of a round.

A run pays one pass for each training example, in the first round in which a worker has it. That a cache may spare the
emulator this work does not matter. So runs can be compared, and a repeated round reports the same cost.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

import numpy as np
import xxhash

from neuro_engine.chip import Chip
from neuro_engine.trace import Engine, Trace
from neurofed import metrics
from neurofed.transport.tensors import Array
from worker.task import RoundState, TaskConfig
from worker.trainer import Arrays, Trainer, add_metrics, compute_additive_metrics
from workloads.own_data import OwnData
from workloads.prediction.chip_cost import prediction_cost

_PAID = "backbone-paid"
"""Name of the state with a number for each example whose pass has been counted."""


def add_backbone_cost(
    values: dict[str, float | int], trainer: Trainer, task: TaskConfig, state: RoundState, own_data: OwnData | None
) -> None:
    """Add the passes of the examples that are new in this round to its metrics `values`."""
    if not (trainer.run.trace and trainer.task.has_frozen_backbone):
        return
    examples = _identify_examples(trainer, task, own_data)
    if cost := _compute_unpaid_cost(trainer, task, examples, state.load(_PAID)):
        add_metrics(values, cost)
        state.save(_PAID, {_PAID: examples})


def compute_refit_cost(
    trainer: Trainer, task: TaskConfig, state: RoundState, own_data: OwnData | None, tensors: Arrays
) -> dict[str, float]:
    """The cost of the final head refit of the model with these tensors.

    The backbone's trace of a fine-tuned preset includes the refit. So a worker that has trained has paid for it.
    """
    cost: dict[str, float] = {}
    if trainer.run.trace and trainer.task.has_frozen_backbone:
        examples = _identify_examples(trainer, task, own_data)
        add_metrics(cost, _compute_unpaid_cost(trainer, task, examples, state.after_round().load(_PAID)))
    if trainer.run.trace and trainer.has_only_last_sums:
        trainer.load(tensors)
        add_metrics(cost, _compute_forward_cost(trainer, task))
    return cost


def _identify_examples(trainer: Trainer, task: TaskConfig, own_data: OwnData | None) -> Array:
    if own_data is None:
        return np.arange(trainer.task.partition_sizes(task.partitions)[task.partition])
    return np.array([xxhash.xxh3_64_intdigest(os.fsencode(one.path)) >> 1 for one in own_data.train], np.int64)


def _compute_unpaid_cost(
    trainer: Trainer, task: TaskConfig, examples: Array, paid: Mapping[str, Array]
) -> Mapping[str, float]:
    new = len(np.setdiff1d(examples, paid.get(_PAID, examples[:0])))
    trace = trainer.task.trace_backbone(task.partition, task.partitions) if new else None
    return compute_backbone_metrics(trace, new, trainer.chip) if trace and trace.samples else {}


def _compute_forward_cost(trainer: Trainer, task: TaskConfig) -> Mapping[str, float]:
    """A forward pass of each training example through the trainer's network."""
    examples = trainer.task.partition_sizes(task.partitions)[task.partition]
    trace = trainer.trace_prediction(task.partition, task.partitions) if examples else None
    return compute_backbone_metrics(trace, examples, trainer.chip) if trace and trace.samples else {}


def compute_sums_cost(trainer: Trainer, task: TaskConfig, own_data: OwnData | None) -> Mapping[str, float]:
    """The passes of all training examples, for a run that may end with its round of sums. Round 1 counts them again."""
    method = trainer.task.sums()
    if method is None or method.needs_training or not (trainer.run.trace and trainer.task.has_frozen_backbone):
        return {}
    examples = len(own_data.train) if own_data else trainer.task.partition_sizes(task.partitions)[task.partition]
    trace = trainer.task.trace_backbone(task.partition, task.partitions) if examples else None
    return compute_backbone_metrics(trace, examples, trainer.chip) if trace and trace.samples else {}


def compute_backbone_metrics(trace: Trace, examples: int, chip: Chip) -> Mapping[str, float]:
    """The cost of `examples` passes like those of `trace`. In the parts of a metric, the backbone is an engine."""
    counted = compute_additive_metrics(trace, prediction_cost(trace, chip), chip)
    values = {
        name.replace(f"/{Engine.FP}", f"/{metrics.BACKBONE}"): value * examples / trace.samples
        for name, value in counted.items()
    }
    shares = {share: values[total] for total, share in metrics.BACKBONE_SHARES.items()}
    return {**values, **shares, metrics.BACKBONE_EXAMPLES: float(examples)}
