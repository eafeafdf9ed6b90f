"""What follows from the options of a run alone, whether it starts or resumes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from neurofed.options.compatibility import protects_examples
from neurofed.v1.control_pb2 import RunSpec
from server.planning import (
    PlanInputs,
    find_sums,
)
from server.rounds.aggregator_data import AggregatorData
from server.rounds.model_parts import ModelParts
from server.training.services import AppServices
from workloads import registry
from workloads.task import AnyTask, as_task
from workloads.training.personal import personal_names
from workloads.traits import describe_settings

if TYPE_CHECKING:
    from neuro_engine.network import SpikingNetwork


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedRun:
    """A run before it has a model.

    Attributes:
        run: its options.
        settings: those of its workload, with which the task was made.
        task: the task of its workload.
        network: a new network of the task.
        data: the aggregator's test and validation data.
        parts: says which tensors of a model the workers share.
        inputs: what the run's plan depends on.
        services: those of the process.
    """

    run: RunSpec
    settings: Any
    task: AnyTask
    network: SpikingNetwork
    data: AggregatorData
    parts: ModelParts
    inputs: PlanInputs
    services: AppServices


def prepare_run(run: RunSpec, settings: Any, services: AppServices) -> PreparedRun:
    """Make the task and the network of a run, and open the aggregator's data."""
    traits = describe_settings(settings)
    task = as_task(registry.load(run.workload).prepare(settings, run.seed))
    data = AggregatorData(run, settings, task, services.test_folder)
    if services.evaluated_round < 0:
        services.emit_notes(data.notes)
    network = task.build_model()
    constant = frozenset[str]() if protects_examples(run) else find_constant_names(task, network)
    parts = ModelParts(services.folder, personal_names(task, network), constant)
    inputs = PlanInputs(
        run=run,
        traits=traits,
        sums=find_sums(run, task, network),
        rounds=run.rounds or settings.rounds,
        has_default_rounds=services.read_snapshot().default_rounds,
        has_personal_layers=bool(parts.personal),
        has_test_data=data.has_test_data,
        has_validation_data=data.has_validation_data,
    )
    return PreparedRun(
        run=run, settings=settings, task=task, network=network, data=data, parts=parts, inputs=inputs, services=services
    )


def find_constant_names(task: AnyTask, network: SpikingNetwork) -> frozenset[str]:
    """The tensors that workers get once, and not in each round."""
    return frozenset(task.constant_names(network)) - personal_names(task, network)
