"""The networks that our workloads train, each with its workload's own batch, loss and optimizer.

Only that of the first workload is built in other libraries, too.
"""

from __future__ import annotations

from collections.abc import Iterable

import torch
from torch import nn
from torch.optim import Optimizer

from benchmarks.support.snn.nets import Net
from benchmarks.support.snn.ours import OurTrainer
from benchmarks.support.snn.peers import PLAIN, PeerTrainer, installed_libraries
from benchmarks.support.snn.trainers import Trainer
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.models import topology
from workloads import registry
from workloads.base import Batch, FederatedTask

DEFAULT_WORKLOAD = "video-classification"
"""The workload that `neurofed run` trains if none is named."""
OTHER_WORKLOADS = ("tclsta", "video-captioning", "super-resolution")
OURS, UNCOUNTED = "NeuroFed", "NeuroFed, not counting"
_SEED, _WORKERS = 0, 2


def adam(parameters: Iterable[nn.Parameter]) -> Optimizer:
    """The optimizer of `DEFAULT_WORKLOAD`."""
    return torch.optim.Adam(parameters, lr=5e-3)


def task(workload: str, preset: str) -> FederatedTask:
    """A workload's task."""
    chosen = registry.load(workload)
    return chosen.prepare(chosen.settings(preset, {}), _SEED)


def first_batch(task: FederatedTask) -> Batch:
    """The first batch of the first of two workers."""
    return next(iter(task.train_batches(0, _WORKERS, 1, 0)))


def describe_topology(task: FederatedTask) -> Net:
    """The topology of `DEFAULT_WORKLOAD` for other libraries."""
    model = task.build_model()
    *widths, classes = (len(model.get_parameter(f"layers.{name}.weight")) for name, _ in model.engine_layers())
    steps, batch, channels, side, _ = first_batch(task).inputs.shape
    hidden = [part for width in widths for part in (topology.Conv(width), topology.Pool())]
    return Net(
        DEFAULT_WORKLOAD, channels, side, steps, batch, False, (*hidden, topology.Flatten(), topology.Readout(classes))
    )


class ShippedTrainer(OurTrainer):
    """Trains a workload's network as a worker does."""

    def __init__(self, task: FederatedTask, *, counting: bool) -> None:
        self.model, self._loss = task.build_model(), task.loss
        task.calibrate(self.model)
        self._optimizer = task.optimizer(self.model)
        self._group = CoreGroup(self.model, Chip.load("core20_28nm"), tracing=counting, precision=task.precision)


def contestants(workload: str, preset: str) -> dict[str, Trainer]:
    """Our trainers of a workload's network. For `DEFAULT_WORKLOAD` also plain torch and the installed libraries."""
    found: dict[str, Trainer] = {  # a task for each, because a task's loss can read the model that it built
        OURS: ShippedTrainer(task(workload, preset), counting=True),
        UNCOUNTED: ShippedTrainer(task(workload, preset), counting=False),
    }
    if workload == DEFAULT_WORKLOAD:
        net = describe_topology(task(workload, preset))
        found |= {name: PeerTrainer(name, net, adam) for name in (PLAIN, *installed_libraries())}
    return found
