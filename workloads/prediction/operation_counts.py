"""Counts the operations of a model's predictions on a task's test examples."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING

from neurofed.v1.monitor_pb2 import PredictionsCounted
from workloads.dataset_task import DatasetTask
from workloads.task import AnyTask
from workloads.traits import describe_settings

if TYPE_CHECKING:
    from neuro_engine.chip import Chip
    from neuro_engine.network import SpikingNetwork


def predicts_in_one_pass(task: AnyTask) -> bool:
    """Other models compute more than one pass of their network for an answer."""
    return isinstance(task, DatasetTask) and bool(task.classes or describe_settings(task.settings).is_users_module)


def count_operations(task: AnyTask, network: SpikingNetwork, chip: Chip | None) -> PredictionsCounted | None:
    """The mean prediction, without its round and the name of its chip. None if there is nothing to count."""
    from neuro_engine.cost.operation_energy import compute_operation_energy
    from neuro_engine.meter.predictions import count_predictions

    if not (isinstance(task, DatasetTask) and predicts_in_one_pass(task)):
        return None
    tally = count_predictions(network, ((batch.inputs, batch.size) for batch in task.test_batches()))
    if not tally.trace.geometry:
        return None
    figures = asdict(compute_operation_energy(tally, chip))
    return PredictionsCounted(examples=tally.trace.samples, spike_rate=tally.trace.mean_spike_rate(), **figures)
