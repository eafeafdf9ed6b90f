"""Decides the plan of a run. No other module derives a run's course from its options, its settings or its task."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from neurofed.options.compatibility import adds_noise, find_last_sums_obstacle, find_sums_obstacle, protects_examples
from neurofed.options.plan import RunPlan, ScoredData, Start, read_plan
from neurofed.options.standing import is_standing
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Snapshot
from server.models.lineage import Lineage
from server.rounds.checkpoint import Checkpoint
from workloads.task import AnyTask, SumsMethod
from workloads.traits import WorkloadTraits

if TYPE_CHECKING:
    from neuro_engine.network import SpikingNetwork


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanInputs:
    """What a plan depends on, besides the outcome of round 0.

    Attributes:
        run: the options of the run.
        traits: those of the workload's resolved settings.
        sums: the result of `find_sums`.
        rounds: the user's number of rounds, or else the preset's.
        has_default_rounds: whether it is the preset's.
        has_personal_layers: whether a part of the model stays on each worker.
        has_test_data: whether the aggregator can score models.
        has_validation_data: whether it has a second set of examples for that.
    """

    run: RunSpec
    traits: WorkloadTraits
    sums: SumsMethod[Any] | None
    rounds: int
    has_default_rounds: bool = False
    has_personal_layers: bool = False
    has_test_data: bool = False
    has_validation_data: bool = False


def find_sums(run: RunSpec, task: AnyTask, network: SpikingNetwork) -> SumsMethod[Any] | None:
    """The exact sums of a task, if it has any. `--privacy dp-examples` sets the constants in its rounds instead."""
    sums = task.sums()
    if sums is None or not sums.list_sizes(network) or protects_examples(run):
        return None
    if not sums.before_training and find_last_sums_obstacle(run):
        return None
    return sums


def describe_last_sums(run: RunSpec, task: AnyTask, network: SpikingNetwork) -> list[str]:
    """The note of a task whose only sums follow its training: what they reveal, or why the run has none."""
    sums = task.sums()
    if sums is None or sums.before_training:
        return []
    obstacle = find_last_sums_obstacle(run)
    if not sums.list_sizes(network):
        obstacle = "the network's last layer has too many inputs"
    if obstacle:
        return [
            f"the run ends without a head refit, so it learns less if its workers have different classes: {obstacle}"
        ]
    return [
        "the run ends with a head refit. The summed feature statistics reveal each class's number of examples and "
        "mean features, and the features' covariance: --set workload.last_sums=false turns the refit off"
    ]


def plan_run(inputs: PlanInputs, origin: Lineage) -> RunPlan:
    """The plan of a new run, whose model of round 0 has this origin."""
    sums = inputs.sums
    start = find_start(inputs.run, origin)
    if start == "random" and inputs.traits.has_trained_start:
        start = "shipped"
    sums_in_bursts = renews_in_bursts(inputs)
    choice_data = _choose_data(inputs)
    # Personal layers suit only the newest model
    can_compare = choice_data is not None and not inputs.has_personal_layers
    compares = can_compare and (start in ("sums", "shipped") or sums_in_bursts)
    return RunPlan(
        start=start,
        rounds=0 if compares and start == "sums" and skips_rounds(inputs) else inputs.rounds,
        sums_in_bursts=sums_in_bursts,
        sums_after_training=sums is not None and sums.after_training,
        validates_sums=sums is not None and sums.validation is not None,
        choice="compared" if compares else "last",
        choice_data=choice_data or "reported",
        max_drop_data="validation" if inputs.has_validation_data else "reported",
    )


def needs_held_out(inputs: PlanInputs) -> bool:
    """Whether the workers' examples will choose the final model. Workers must know it before the round of sums."""
    run = inputs.run
    if run.initial or is_standing(run) or inputs.has_personal_layers or _choose_data(inputs) != "workers":
        return False
    starts_with_sums = inputs.sums is not None and inputs.sums.before_training
    return inputs.traits.has_trained_start or (starts_with_sums and not skips_rounds(inputs))


def is_trained(snapshot: Snapshot, checkpoint: Checkpoint) -> bool:
    """Whether the model of a run's checkpoint can be used."""
    if checkpoint.model_round:
        return True
    if snapshot.HasField("plan"):
        return read_plan(snapshot).has_trained_start
    origin = Lineage.read(snapshot.spec, checkpoint)
    return RunPlan(start=find_start(snapshot.spec, origin)).has_trained_start


def list_plan_notes(inputs: PlanInputs, plan: RunPlan) -> list[str]:
    """What the user would not expect of a plan."""
    run = inputs.run
    notes = []
    if inputs.sums and run.new_classes and not (plan.sums_after_training or plan.sums_in_bursts):
        notes.append(
            "with --new-classes, the run has no second head refit: after a new class, the model marks no input as "
            "unknown"
        )
    if inputs.sums and run.initial and not plan.sums_after_training:
        notes.append(
            "with --initial, the run has no head refit: the model marks the same inputs as unknown as before, or "
            "none if its classes have changed"
        )
    if plan.start == "shipped" and _choose_data(inputs) is None:
        notes.append(
            "the run keeps its last model, because epsilon would not cover a choice on the workers' examples: give "
            "the aggregator validation data"
        )
    return notes


def find_start(run: RunSpec, origin: Lineage) -> Start:
    """The origin of round 0, unless the workload ships a model."""
    if run.initial:
        return "initial-body" if origin.random_head else "initial"
    return "sums" if origin.summed else "random"


def skips_rounds(inputs: PlanInputs) -> bool:
    """Whether the sums set the whole model, and the user has asked for no rounds."""
    if inputs.sums is None or inputs.sums.needs_training:
        return False
    return inputs.has_default_rounds and not is_standing(inputs.run)


def renews_in_bursts(inputs: PlanInputs) -> bool:
    """Whether each training cycle may begin with a head refit."""
    run = inputs.run
    if run.initial or find_sums_obstacle(run):  # sums would replace all that the initial model has learned
        return False
    return bool(inputs.sums and inputs.sums.in_bursts and run.data and is_standing(run))


def _choose_data(inputs: PlanInputs) -> ScoredData | None:
    """The examples that choose a model. The test data do so only if there are no others."""
    run = inputs.run
    # With --buffer, workers have no time to evaluate. Epsilon does not cover their held-out examples
    workers_can_choose = bool(run.data) and not run.buffer and not adds_noise(run)
    if workers_can_choose and is_standing(run):  # the aggregator's data do not follow their scenes
        return "workers"
    if inputs.has_validation_data:
        return "validation"
    if workers_can_choose:
        return "workers"
    return "test" if inputs.has_test_data else None
