"""Rounds of a federation as in `neurofed run`, but in one process."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property, partial
from typing import Any, Generic, TypeVar

from torch.optim import Optimizer

from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from neurofed.options import spec
from neurofed.transport.record_names import PROXIMAL_MU
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation.base import NOTHING, Model, Rule, Update
from server.aggregation.fedavg import FEDAVG
from worker.trainer import LocalOptions, Trainer
from worker.training.gradient_correction import ScaffoldCorrection, add_proximal_term
from workloads.base import FederatedTask
from workloads.task import AnyTask
from workloads.training.parameters import state_arrays

TaskT = TypeVar("TaskT", bound=FederatedTask | AnyTask)


def ignore_progress(_done: int, _steps: int, _metrics: Mapping[str, float]) -> None:
    """Ignore the progress."""


class LocalFederation(Generic[TaskT]):
    """The workers and the aggregator of a run, in this process. All workers use the same trainer.

    Args:
        run: the fields of the run that differ from the defaults.
        task: the run's task, which builds and evaluates the model.
        rounds: the number of rounds.
        workers: the number of partitions of the training set.
    """

    def __init__(self, run: RunSpec, task: TaskT, rounds: int, workers: int) -> None:
        complete = spec.default_spec()
        complete.MergeFrom(run)
        complete.trace = False
        self.trainer = Trainer(spec.to_run_config(complete), complete.chip)
        self.task, self.rounds, self.workers = task, rounds, workers

    @cached_property
    def initial(self) -> Model:
        """The calibrated initial model."""
        network = self.task.build_model()
        self.task.calibrate(network)
        return state_arrays(network)

    def train(self, model: Model, first: int = 1, last: int | None = None, rule: Rule[Any] = FEDAVG) -> Model:
        """Run the rounds `first` to `last`, by default to the end. Returns the global model."""
        memory, controls = NOTHING, [NOTHING] * self.workers
        for round_number in range(first, (last or self.rounds) + 1):
            state = rule.init(model, self.workers, memory)
            sent = memory or rule.memory(state)
            for partition in range(self.workers):
                correction = ScaffoldCorrection(sent, controls[partition]) if rule.sends_memory else None
                prepare = partial(_correct_gradients, correction, rule.client.get(PROXIMAL_MU, 0.0))
                result = self.trainer.train(
                    dict(model), partition, self.workers, round_number, ignore_progress, prepare=prepare
                )
                change = NOTHING
                if correction:
                    change, controls[partition] = correction.result()
                state = rule.add(state, Update(result.arrays, int(result.metrics[metrics.NUM_EXAMPLES]), change))
            model, memory = rule.finish(state), rule.memory(state)
        return model

    def train_alone(self, partition: int, partitions: int) -> Model:
        """The last model of a worker that trains on one partition with the steps of all, and never sends anything."""
        model = dict(self.initial)
        task = self.trainer.task
        steps = task.epochs * sum(task.batches_in_pass(part, partitions) or 0 for part in range(partitions))
        options = LocalOptions(steps=steps)
        for round_number in range(1, self.rounds + 1):
            model = self.trainer.train(
                model, partition, partitions, round_number, ignore_progress, options=options
            ).arrays
        return model


def _correct_gradients(
    correction: ScaffoldCorrection | None, mu: float, network: SpikingNetwork, optimizer: Optimizer
) -> None:
    if correction:
        correction.attach(network, optimizer)
    add_proximal_term(optimizer, mu)
