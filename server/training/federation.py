"""What a new and a resumed run both need once they have a model: the workers' side, and the loop with its stages."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from flwr.serverapp import Grid

from neurofed.events.summary import one_line
from neurofed.options.own_data import MAX_CLASSES
from neurofed.options.plan import RunPlan, StageName
from neurofed.options.standing import ends_burst
from neurofed.report.uncounted import MAX_UNCOUNTED_LAYERS
from neurofed.scoring.best import find_best_round
from neurofed.transport.record_names import DATA_FINGERPRINT, HOLD_OUT, MAY_OMIT, NEEDS_SCORE
from neurofed.v1 import monitor_pb2
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.fleet_pb2 import HeldOut
from server.aggregation.base import Model
from server.aggregation.tree import TREE
from server.choice.deployment import Deployment
from server.choice.selection import ModelSelection
from server.client_classes import count_divided_classes, identify_shared_data
from server.models.lineage import Lineage
from server.models.new_classes import extend_checkpoint
from server.own_data import expects_no_score
from server.planning import (
    PlanInputs,
    needs_held_out,
)
from server.prediction_cost import PredictionCost
from server.rounds.checkpoint import MODEL_ROUND_KEY, Checkpoint
from server.rounds.loop import RoundLoop
from server.rounds.scoring import Scorer
from server.rounds.stages import Stage, StageContext
from server.rounds.strategy import RuleStrategy
from server.sites.stage import SiteCheck
from server.sums.head_refit import HeadRefit
from server.sums.steps import SumsRunner
from server.training.class_balance import ClassBalance
from server.training.preparation import PreparedRun
from server.training.services import AppServices, format_run_path
from server.training.strategy import create_strategy
from workloads import registry
from workloads.prediction.operation_counts import predicts_in_one_pass
from workloads.task import AnyTask
from workloads.trained_code import find_other_digest, get_training_digest
from workloads.training import device
from workloads.training.parameters import release

if TYPE_CHECKING:
    pass


@dataclass(frozen=True, slots=True)
class Federation:
    """The workers' side of a run.

    Attributes:
        grid: the workers.
        strategy: makes their tasks and aggregates their updates.
        config: the configuration that each task carries.
        runner: does the head refits; None if the run has none.
        balance: tells the workers the sizes of the classes.
    """

    grid: Grid
    strategy: RuleStrategy
    config: dict[str, Any]
    runner: SumsRunner | None
    balance: ClassBalance


def read_origin(run: RunSpec, start: Checkpoint) -> Lineage:
    """The lineage of the models that this process trains. Another version of the package may have trained `start`."""
    return replace(Lineage.read(run, start), code_digest=get_training_digest(run.workload))


def create_federation(grid: Grid, prepared: PreparedRun, start: Checkpoint) -> Federation:
    """Prepare the workers' side for the rounds after `start`, and write to the log that they begin."""
    run, sums, services = prepared.run, prepared.inputs.sums, prepared.services
    origin = read_origin(run, start)
    shared = prepared.parts.select_shared(start.model)
    strategy = create_strategy(grid, prepared, origin, shared)
    config = _create_task_config(prepared.inputs, origin, services)
    if not services.only_finishes:
        services.emit(_create_started_event(grid, prepared, shared, start.round_number + 1))
    pool = strategy.create_pool(grid)

    def renew_config() -> None:
        config.update(origin.task_config(run, services.begun_unix_s))

    balance = ClassBalance(run, prepared.task, services.emit, renew_config)
    runner = None
    if sums:
        runner = SumsRunner(run, prepared.task, sums, pool, config, services.folder, strategy.bases, balance.follow)
    return Federation(grid, strategy, config, runner, balance)


def create_loop(prepared: PreparedRun, federation: Federation, plan: RunPlan, origin: Lineage) -> RoundLoop:
    """Create the loop with the stages of a plan. The caller says at which checkpoint it starts."""
    run, network, parts, services = prepared.run, prepared.network, prepared.parts, prepared.services
    grid, strategy, config = federation.grid, federation.strategy, federation.config
    _release_unused_examples(config, plan)
    release(network)
    device.place(network)
    evaluator = prepared.data.create_evaluator(
        plan, network, services.folder, services.emit, services.evaluation_thread
    )
    scorer = Scorer(run, config, strategy, grid, evaluator, services.emit)
    awaits_refit = federation.runner is not None and plan.awaits_sums(run) and not parts.personal
    submitted_digest = services.read_snapshot().code.sha256

    def find_other_code(digest: str) -> str:
        return find_other_digest(run.workload, digest or submitted_digest)  # as in `find_model_code`

    context = StageContext(run, plan, scorer, parts, services.emit, awaits_refit, origin.code_digest, find_other_code)
    stages = _create_stages(context, prepared.task, federation.runner, origin, services)
    deployment = Deployment(
        context=context,
        classes=prepared.task.classes,
        class_digest=origin.class_digest,
        test_folder=services.test_folder,
        read_snapshot=services.read_snapshot,
        find_rival=services.find_rival,
        name_deployed=services.name_deployed,
    )
    stages.append(PredictionCost(context, prepared.task, network, services.read_snapshot))
    if run.data and predicts_in_one_pass(prepared.task):
        stages.append(SiteCheck(context, prepared.task.classes, services.read_snapshot))
    stages.append(deployment)
    save = partial(_save_checkpoint, run=run, services=services)
    return RoundLoop(context, config, strategy, grid, save, stages, services.between_rounds, origin.state)


def lacks_classes(run: RunSpec, stored: Checkpoint, task: AnyTask) -> bool:
    """Whether the run has added classes since a checkpoint."""
    return run.new_classes and Lineage.read(run, stored).classes != task.classes


def _create_task_config(inputs: PlanInputs, origin: Lineage, services: AppServices) -> dict[str, Any]:
    config = {**origin.task_config(inputs.run, services.begun_unix_s), "num-server-rounds": inputs.rounds}
    if inputs.traits.is_users_module and inputs.run.strategy != TREE.name:  # a relay sends all tensors anyway
        config[MAY_OMIT] = True
    if fingerprint := registry.compute_data_fingerprint(inputs.run):
        config[DATA_FINGERPRINT] = fingerprint
    if needs_held_out(inputs):
        config[HOLD_OUT] = True
    if not inputs.has_test_data and services.read_snapshot().data.held_out == HeldOut.HELD_OUT_ON_REQUEST:
        config[NEEDS_SCORE] = True
    return config


def _release_unused_examples(config: dict[str, Any], plan: RunPlan) -> None:
    """If the first sums have failed, the run compares no models. Workers then hold out no examples for that."""
    if plan.choice == "last":
        config.pop(HOLD_OUT, None)


def _create_started_event(grid: Grid, prepared: PreparedRun, shared: Model, first_round: int) -> monitor_pb2.RunStarted:
    classes, data, network = prepared.task.classes, prepared.data, prepared.network
    held_out = prepared.services.read_snapshot().data.held_out
    return monitor_pb2.RunStarted(
        first_round=first_round,
        model_bytes=sum(array.nbytes for array in shared.values()),
        parameters=sum(array.size for array in shared.values()),
        workers=sorted(node.name or f"node-{node.node_id}" for node in grid.get_nodes()),
        classes=classes if len(classes) <= MAX_CLASSES else (),
        unknown_test_classes={one_line(name): n for name, n in islice(data.unknown_classes.items(), MAX_CLASSES)},
        expects_no_score=not data.has_test_data and expects_no_score(prepared.run, held_out),
        uncounted_layers=network.uncounted_layers()[:MAX_UNCOUNTED_LAYERS],
        counted_share=network.coverage.counted_share if network.coverage else None,
        client_classes=count_divided_classes(prepared.run, prepared.task),
        data_identity=identify_shared_data(prepared.run, prepared.task),
    )


def _create_stages(
    context: StageContext, task: AnyTask, runner: SumsRunner | None, origin: Lineage, services: AppServices
) -> list[Stage]:
    """The stages that the run's plan lists."""
    run = context.run

    def add_classes(stored: Checkpoint) -> Checkpoint:
        if not lacks_classes(run, stored, task):
            return stored
        services.evaluation_thread.wait()  # it uses the task
        return extend_checkpoint(run, stored, task, task.build_model())

    advise = runner.method.advise_after_run if runner else None
    create: dict[StageName, Callable[[], Stage]] = {
        "head-refit": lambda: HeadRefit(context, runner) if runner else Stage(),
        "selection": lambda: ModelSelection(
            context=context,
            store=services.checkpoints,
            read_snapshot=services.read_snapshot,
            add_classes=add_classes,
            advise=advise,
            fixed_state=origin.state,
            name_deployed=services.name_deployed,
        ),
    }
    extra = [create_extra(context) for create_extra in services.extra_stages]
    return [*extra, *(create[name]() for name in context.plan.list_stages(run))]


def _save_checkpoint(checkpoint: Checkpoint, run: RunSpec, services: AppServices) -> None:
    path = services.checkpoints.save(checkpoint, find_best_round(services.read_snapshot()))
    if ends_burst(run, checkpoint.round_number) and checkpoint.is_finished:
        services.checkpoints.keep(checkpoint)
    file = format_run_path(path)
    model_round = checkpoint.state.get(MODEL_ROUND_KEY)
    written = monitor_pb2.CheckpointWritten(round=checkpoint.round_number, file=file, model_round=model_round)
    written.unfinished = not checkpoint.is_finished
    services.emit(written)
