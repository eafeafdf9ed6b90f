"""The Flower ServerApp: makes the initial model, runs the rounds, evaluates each new model, and saves checkpoints.

The same app runs on the fleet service and on Flower's own engines (`server.flower_runtime.app`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flwr.app import Context, RecordDict
from flwr.serverapp import Grid, ServerApp
from google.protobuf.message import Message as Payload

from neuro_engine.cost.bit_planes import describe_adders
from neurofed import flower, metrics
from neurofed.codecs import choose
from neurofed.errors import ConfigError
from neurofed.events.summary import one_line
from neurofed.options import spec
from neurofed.options.compatibility import RunSetup, is_strategy_object, protects_examples
from neurofed.options.own_data import MAX_CLASSES
from neurofed.options.plan import RunPlan, StageName
from neurofed.options.reading_rules import ReadingRules
from neurofed.options.standing import ends_burst
from neurofed.report.uncounted import MAX_UNCOUNTED_LAYERS, describe_counted_share, describe_uncounted
from neurofed.scoring.best import find_best_round
from neurofed.transport.record_names import DATA_FINGERPRINT, HOLD_OUT, MAY_OMIT, NEEDS_SCORE
from neurofed.transport.tensors import require_aggregable
from neurofed.v1 import monitor_pb2
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.fleet_pb2 import HeldOut
from server.aggregation import rule
from server.aggregation.base import Model
from server.aggregation.tree import TREE
from server.choice.drift import Drift
from server.choice.keep_better import KeepBetter
from server.choice.max_drop import MaxDrop
from server.compat.best_score import KeepBestScore
from server.compat.checkpoints import upgrade_checkpoint
from server.compat.plans import resume_plan
from server.fleet.quarantine import Quarantine
from server.models.initial import load_initial, transfer_weights
from server.models.lineage import Lineage
from server.models.new_classes import extend_checkpoint, require_extensible
from server.models.pinning import pin_files
from server.own_data import expects_no_score
from server.planning import (
    PlanInputs,
    describe_last_sums,
    find_sums,
    list_plan_notes,
    needs_held_out,
    plan_run,
)
from server.privacy import SecAggSettings, protect_rule, resolve_protection
from server.privacy.central import DPSettings
from server.privacy.secagg_strategy import SecAggStrategy
from server.rounds.admission import StepPlan
from server.rounds.aggregator_data import AggregatorData
from server.rounds.checkpoint import MODEL_ROUND_KEY, Checkpoint, CheckpointStore
from server.rounds.evaluation import BackgroundThread
from server.rounds.frozen_layers import FrozenLayers
from server.rounds.grid import FleetGrid
from server.rounds.loop import RoundLoop
from server.rounds.model_exchange import ModelExchange
from server.rounds.model_parts import ModelParts
from server.rounds.scoring import Scorer
from server.rounds.selection import WorkerSelector, find_selection
from server.rounds.stages import Stage, StageContext
from server.rounds.strategy import BufferedStrategy, RoundPolicy, RuleStrategy
from server.sums.head_refit import HeadRefit, describe_first_sums
from server.sums.steps import SumsRunner
from workloads import registry
from workloads.task import AnyTask, as_task
from workloads.training import device
from workloads.training.constants import omit_tensors
from workloads.training.late_layers import find_frozen_names
from workloads.training.parameters import release, state_arrays
from workloads.training.personal import personal_names
from workloads.traits import describe_settings

if TYPE_CHECKING:
    from neuro_engine.network import SpikingNetwork
    from server.strategy_objects.parts import StrategyParts

_UNCOUNTED_IN_NOTE = 5


@dataclass(frozen=True, slots=True)
class AppServices:
    """The services that the app needs from its process.

    Attributes:
        emit: writes an event to the run's log.
        checkpoints: the checkpoints of the run.
        between_rounds: called after each checkpoint except the last. It raises an error if the run must stop or pause.
        test_folder: the aggregator's test data in a run on private data. With None, only the workers evaluate.
        worker_examples: the number of examples of each worker in a run on private data, by worker name.
        evaluated_round: the newest round whose model was evaluated before a restart; -1 if there is none.
        evaluation_thread: evaluates during the next round. Wait for it before the run pauses.
        begun_unix_s: when the run was submitted. It distinguishes the run from an earlier one with the same name.
        read_snapshot: returns the run's state, with its last rounds.
        pinned: the settings whose frozen files the run's log has recorded.
        create_strategy: makes the strategy of an object in the user's script. None takes the rule that the run names.
        may_skip_round: as in `RoundPolicy`.
        only_finishes: whether the run has been stopped, and only gives its newest model the last sums.
        extra_stages: make further stages of the rounds. They come before those of the run's plan.
    """

    emit: Callable[[Payload], object]
    checkpoints: CheckpointStore
    between_rounds: Callable[[], None] = lambda: None
    test_folder: Path | None = None
    worker_examples: Mapping[str, int] = field(default_factory=dict)
    begun_unix_s: float = 0.0
    evaluated_round: int = -1
    evaluation_thread: BackgroundThread = field(default_factory=BackgroundThread)
    read_snapshot: Callable[[], monitor_pb2.Snapshot] = monitor_pb2.Snapshot
    pinned: frozenset[str] = frozenset()
    create_strategy: Callable[[StrategyParts], RuleStrategy] | None = None
    may_skip_round: Callable[[int], bool] = lambda _round_number: False
    only_finishes: bool = False
    extra_stages: Sequence[Callable[[StageContext], Stage]] = ()


def build_app(services: AppServices) -> ServerApp:
    """Create the ServerApp for one run."""
    app = ServerApp()

    @app.main()
    def main(grid: Grid, context: Context) -> None:
        _run(grid, spec.from_run_config(context.run_config), services)

    return app


def run_app(services: AppServices, grid: Grid, run: RunSpec, run_number: int) -> None:
    """Run the app in this process, without one of Flower's engines."""
    flower.set_identity(run_number, flower.SERVER_NODE_ID)
    context = Context(
        run_id=run_number,
        node_id=flower.SERVER_NODE_ID,
        node_config={},
        state=RecordDict(),
        run_config=dict(spec.to_run_config(run)),
    )
    build_app(services)(grid, context)


def _run(grid: Grid, run: RunSpec, services: AppServices) -> None:
    pin_files(run, services.checkpoints.folder.parent, services.emit, services.pinned)
    settings = registry.resolve_settings(run)
    task = as_task(registry.load(run.workload).prepare(settings, run.seed))
    if run.max_drop and not run.max_drop_metric and describe_settings(settings).balance_classes:
        run.max_drop_metric = metrics.BALANCED_ACCURACY  # balancing trades accuracy for it
    loop = _create_loop(grid, run, task, services)
    if not services.only_finishes:
        loop.run()
    elif finished := loop.finish_stopped_run():
        path = services.checkpoints.save_fallback(finished)
        services.emit(monitor_pb2.CheckpointWritten(round=finished.round_number, file=_format_run_path(path)))


def _create_loop(grid: Grid, run: RunSpec, task: AnyTask, services: AppServices) -> RoundLoop:
    """Prepare the rounds after the newest checkpoint. The first model's arrays are freed on return."""
    folder = services.checkpoints.folder.parent
    data = AggregatorData(run, task, services.test_folder, services.read_snapshot().version)
    if services.evaluated_round < 0:
        _emit_notes(data.notes, services)
    network = task.build_model()
    constant = frozenset[str]() if protects_examples(run) else _find_constant_names(task, network)
    parts = ModelParts(folder, personal_names(task, network), constant)
    settings = registry.resolve_settings(run)
    inputs = PlanInputs(
        run=run,
        traits=describe_settings(settings),
        sums=find_sums(run, task, network),
        rounds=run.rounds or settings.rounds,
        has_default_rounds=services.read_snapshot().default_rounds,
        has_personal_layers=bool(parts.personal),
        has_test_data=data.has_test_data,
        has_validation_data=data.has_validation_data,
    )

    # The first model
    stored = _load_newest_checkpoint(services)
    if stored is None:
        start = _create_first_checkpoint(run, task, network, inputs.rounds, services)
        require_aggregable(parts.select_shared(start.model))
    else:
        start = extend_checkpoint(run, stored, task, network) if _lacks_classes(run, stored, task) else stored

    # The workers
    origin = Lineage.read(run, start)
    shared = parts.select_shared(start.model)
    policy = _create_policy(run, task, services, find_frozen_names(network, run.late_layers).intersection(shared))
    strategy = _create_strategy(grid, run, task, policy, inputs.rounds, origin, services)
    config = _create_task_config(inputs, origin, services)
    started = _create_started_event(grid, shared, start.round_number + 1, task, data.unknown_classes)
    started.expects_no_score = not data.has_test_data and expects_no_score(run, services.read_snapshot().data.held_out)
    _emit_start(started, network, services)
    pool = strategy.create_pool(grid)
    runner = SumsRunner(run, task, inputs.sums, pool, config, folder, strategy.bases) if inputs.sums else None

    # Round 0, whose outcome completes the plan
    if stored is None:
        if runner and runner.method.before_training and not run.initial:
            start = _sum_round_zero(runner, network, start, parts, strategy)
        plan = plan_run(inputs, Lineage.read(run, start))
        services.emit(plan.to_event())
        _emit_notes(list_plan_notes(inputs, plan), services)
        if plan.start != "random":
            start = _save_round_zero(start, parts, strategy, services)
    else:
        plan = resume_plan(inputs, services.read_snapshot(), origin)
        _require_planned_data(plan, inputs)
        if start is not stored:
            strategy.start_from(shared)
    _release_unused_examples(config, plan)

    # The loop and its stages
    release(network)
    device.place(network)
    evaluator = data.create_evaluator(plan, network, folder, services.emit, services.evaluation_thread)
    scorer = Scorer(run, config, strategy, grid, evaluator, services.emit)
    awaits_refit = runner is not None and plan.awaits_sums(run) and not parts.personal
    context = StageContext(run, plan, scorer, parts, services.emit, awaits_refit)
    stages = _create_stages(context, task, runner, services)
    save = partial(_save_checkpoint, run=run, services=services)
    loop = RoundLoop(
        context, config, strategy, grid, save, stages, services.between_rounds, Lineage.read(run, start).state
    )
    loop.start_at(upgrade_checkpoint(start, context, services.checkpoints), services.evaluated_round if stored else -1)
    return loop


def _lacks_classes(run: RunSpec, stored: Checkpoint, task: AnyTask) -> bool:
    """Whether the run has added classes since a checkpoint."""
    return run.new_classes and Lineage.read(run, stored).classes != task.classes


def _create_task_config(inputs: PlanInputs, origin: Lineage, services: AppServices) -> dict[str, Any]:
    config = {**origin.task_config(inputs.run, services.begun_unix_s), "num-server-rounds": inputs.rounds}
    if inputs.traits.is_users_module and inputs.run.strategy != TREE.name:  # an older relay would pass it on
        config[MAY_OMIT] = True
    if fingerprint := registry.compute_data_fingerprint(inputs.run):
        config[DATA_FINGERPRINT] = fingerprint
    if needs_held_out(inputs):
        config[HOLD_OUT] = True
    if not inputs.has_test_data and services.read_snapshot().data.held_out == HeldOut.HELD_OUT_ON_REQUEST:
        config[NEEDS_SCORE] = True
    config |= spec.format_cost_rule(services.read_snapshot().version)
    if inputs.run.data:
        config[spec.READING_RULES_KEY] = int(ReadingRules.from_version(services.read_snapshot().version))
    return config


def _release_unused_examples(config: dict[str, Any], plan: RunPlan) -> None:
    """If the first sums have failed, the run compares no models. Workers then hold out no examples for that."""
    if plan.choice == "last" and config.get(spec.READING_RULES_KEY, 0) >= ReadingRules.V0_8:
        config.pop(HOLD_OUT, None)


def _load_newest_checkpoint(services: AppServices) -> Checkpoint | None:
    def note_skipped(path: Path, reason: str) -> None:
        services.emit(monitor_pb2.CheckpointSkipped(file=_format_run_path(path), reason=reason))

    return services.checkpoints.newest(note_skipped)


def _sum_round_zero(
    runner: SumsRunner, network: SpikingNetwork, calibrated: Checkpoint, parts: ModelParts, strategy: RuleStrategy
) -> Checkpoint:
    """The model of the sums, or else the calibrated one."""
    collector = runner.set_initial_model(network)
    if collector is None:  # the workers keep their partitions
        return replace(calibrated, state={**strategy.state, **calibrated.state})
    origin = replace(Lineage.read(runner.run, calibrated), summed=True)
    summed = omit_tensors(state_arrays(network), parts.personal)
    return Checkpoint(0, {**calibrated.model, **summed}, {**origin.state, **describe_first_sums(collector)})


def _save_round_zero(start: Checkpoint, parts: ModelParts, strategy: RuleStrategy, services: AppServices) -> Checkpoint:
    """Store a start that is not random, so that a restart needs neither another run nor sums."""
    strategy.start_from(parts.select_shared(start.model))
    saved = replace(start, state={**strategy.state, **start.state}, memory=strategy.arrays)
    services.checkpoints.save(saved)
    return saved


def _require_planned_data(plan: RunPlan, inputs: PlanInputs) -> None:
    chooses = plan.choice == "compared" and plan.choice_data == "validation"
    guards = inputs.run.max_drop and plan.max_drop_data == "validation"
    if (chooses or guards) and not inputs.has_validation_data:
        raise ConfigError(
            "--data: this run compares its models on the aggregator's validation data, which are missing: restore "
            "the folder `val`, and resume the run"
        )


def _create_stages(
    context: StageContext, task: AnyTask, runner: SumsRunner | None, services: AppServices
) -> list[Stage]:
    """The stages that the run's plan lists."""
    run = context.run

    def add_classes(stored: Checkpoint) -> Checkpoint:
        if not _lacks_classes(run, stored, task):
            return stored
        services.evaluation_thread.wait()  # it uses the task
        return extend_checkpoint(run, stored, task, task.build_model())

    keep_better = KeepBestScore if context.plan.choice == "best-score" else KeepBetter
    advise = runner.method.advise_after_run if runner else None
    create: dict[StageName, Callable[[], Stage]] = {
        "head-refit": lambda: HeadRefit(context, runner) if runner else Stage(),
        "keep-better": lambda: keep_better(context, services.checkpoints, services.read_snapshot, add_classes, advise),
        "drift": lambda: Drift(context),
        "max-drop": lambda: MaxDrop(context),
    }
    extra = [create_extra(context) for create_extra in services.extra_stages]
    return [*extra, *(create[name]() for name in context.plan.list_stages(run))]


def _emit_start(started: monitor_pb2.RunStarted, network: SpikingNetwork, services: AppServices) -> None:
    if services.only_finishes:
        return
    started.uncounted_layers.extend(network.uncounted_layers()[:MAX_UNCOUNTED_LAYERS])
    if (share := _find_counted_share(network)) is not None:
        started.counted_share = share
    services.emit(started)


def _find_counted_share(network: SpikingNetwork) -> float | None:
    return None if network.coverage is None else network.coverage.counted_share


def _emit_notes(notes: Iterable[str], services: AppServices) -> None:
    for text in notes:
        services.emit(monitor_pb2.RunNoted(text=text))


def _create_first_checkpoint(
    run: RunSpec, task: AnyTask, network: SpikingNetwork, rounds: int, services: AppServices
) -> Checkpoint:
    """Round 0: the calibrated network, or the weights of `--initial`. The user gets the notes about the options."""
    notes = [*registry.find_all_conflicts(run, RunSetup(), refused=False), *task.list_notes()]
    notes += describe_last_sums(run, task, network)
    if task.measures_norms:
        _require_batch_norms(network)
    if run.trace:
        from neuro_engine.interop.adapted_module import describe_guessed_steps  # it imports torch

        notes += describe_guessed_steps(network)
    if run.trace and (share := _find_counted_share(network)) is not None:
        notes.append(describe_counted_share(share, network.uncounted_layers()))
    if run.trace and (uncounted := network.uncounted_layers()):
        notes.append(describe_uncounted(uncounted, _UNCOUNTED_IN_NOTE, run.workload))
    if run.trace and (adders := describe_adders(run.chip)):
        notes.append(adders)
    task.calibrate(network)
    model: Model = state_arrays(network)
    lineage = Lineage(task.classes)
    state = {}
    if run.new_classes:
        require_extensible(run, model, task.classes)
    if run.initial:
        initial = load_initial(services.checkpoints.folder.parents[1], run.initial)
        initial = replace(initial, weights=task.upgrade_weights(initial.weights))
        model, note, random_head = transfer_weights(model, task.classes, task.head_names(network), initial)
        lineage = Lineage(task.classes, random_head, initial.privacy_spent)
        state = {"inherited": initial.typical_distance}
        notes.append(note)
    if isinstance(protection := resolve_protection(run, rounds, lineage.inherited_cost(run)), DPSettings):
        lineage = replace(lineage, noise=protection.noise)
        notes.extend(lineage.describe_privacy(run))
    _emit_notes(notes, services)
    return Checkpoint(0, model, {**state, **lineage.state})


def _require_batch_norms(network: SpikingNetwork) -> None:
    from neuro_engine.norm_statistics import list_batch_norms  # it imports torch

    if not list_batch_norms(network):
        raise ConfigError("setting 'measure_norms': this network has no batch norm; set workload.measure_norms=false")


def _create_policy(run: RunSpec, task: AnyTask, services: AppServices, frozen: frozenset[str]) -> RoundPolicy:
    takes_turns = choose(run.codec, spec.settings_of(run, "codec"), run.workers).up.turns > 1
    return RoundPolicy(
        partitions=run.workers,
        quorum=spec.quorum(run),
        target_updates=run.updates or run.buffer,
        max_staleness=run.max_staleness,
        timeout_s=spec.get_round_timeout_s(run),
        private_data=bool(run.data),
        has_local_layers=describe_settings(registry.resolve_settings(run)).has_local_layers,
        fixed_workers=takes_turns or run.privacy not in ("", "none"),
        equal_weights=run.equal_weights,
        scale_work=run.scale_work,
        selector=_create_selector(run, task, services.worker_examples),
        frozen=FrozenLayers(frozen, run.warm_up, services.checkpoints.folder.parent),
        classes=task.classes,
        step_plan=_create_step_plan(run, task),
        may_skip_round=services.may_skip_round,
    )


def _create_step_plan(run: RunSpec, task: AnyTask) -> StepPlan:
    traits = describe_settings(registry.resolve_settings(run))
    has_same_data = not (run.data or traits.folder or run.strategy == TREE.name)
    sizes = task.partition_sizes(run.workers) if has_same_data else ()
    return StepPlan(traits.batch_size or 1, task.epochs, run.local_steps, sizes)


def _create_strategy(
    grid: Grid, run: RunSpec, task: AnyTask, policy: RoundPolicy, rounds: int, lineage: Lineage, services: AppServices
) -> RuleStrategy:
    """Create the strategy with the run's aggregation rule, privacy and codec."""
    quarantine = grid.quarantine if isinstance(grid, FleetGrid) else Quarantine("", services.emit)
    if protects_examples(run):
        from server.privacy.private_strategy import PrivateStrategy  # it imports torch

        return PrivateStrategy(run, task, rounds, services.checkpoints.folder.parent, policy, quarantine, services.emit)
    initial = partial(_build_initial_parameters, task)
    exchange = ModelExchange(run.codec, spec.settings_of(run, "codec"), run.seed, run.workers, initial)
    if services.create_strategy or is_strategy_object(run):
        from server.strategy_objects.parts import StrategyParts  # it imports torch

        parts = StrategyParts(run, task, policy, quarantine, services.emit, exchange, services.evaluation_thread.wait)
        return (services.create_strategy or partial(_create_carried_strategy, services))(parts)
    spent = lineage.inherited_cost(run)
    protection = resolve_protection(run, rounds, spent)
    plain_rule = rule(run.strategy, spec.settings_of(run, "strategy"))
    protected_rule = protect_rule(plain_rule, protection, services.checkpoints.folder, spent)
    if isinstance(protection, SecAggSettings):
        return SecAggStrategy(protection.threshold, protected_rule, policy, quarantine, services.emit)
    strategy_class = BufferedStrategy if run.buffer else RuleStrategy
    return strategy_class(protected_rule, policy, quarantine, services.emit, exchange)


def _create_carried_strategy(services: AppServices, parts: StrategyParts) -> RuleStrategy:
    from server.strategy_objects import find_carried  # it imports torch

    run = parts.run
    if (carried := find_carried(run)) is None:
        raise ConfigError(
            f"this run has the strategy {run.strategy}, which the workload {run.workload!r} no longer carries: install "
            "its earlier version, or start a new run with --initial"
        )
    carried.require_resumable(services.checkpoints.folder.parent)
    if not services.read_snapshot().rounds:
        text = f"the run has its workload's strategy {run.strategy}; for fedavg, set workload.own_strategy=false"
        _emit_notes([text], services)
    return carried.create(parts)


def _create_selector(run: RunSpec, task: AnyTask, worker_examples: Mapping[str, int]) -> WorkerSelector | None:
    selection = find_selection(run.selection, spec.settings_of(run, "selection"))
    if selection is None:
        return None
    sizes = worker_examples if run.data else task.partition_sizes(run.workers)
    return WorkerSelector(selection, run.seed, sizes, run.min_workers)


def _build_initial_parameters(task: AnyTask) -> Model:
    """The network's initial parameters, before calibration, and without personal parts and constants."""
    network = task.build_model()
    return omit_tensors(state_arrays(network), personal_names(task, network) | _find_constant_names(task, network))


def _find_constant_names(task: AnyTask, network: SpikingNetwork) -> frozenset[str]:
    """The tensors that workers get once, and not in each round."""
    return frozenset(task.constant_names(network)) - personal_names(task, network)


def _save_checkpoint(checkpoint: Checkpoint, run: RunSpec, services: AppServices) -> None:
    path = services.checkpoints.save(checkpoint, find_best_round(services.read_snapshot()))
    if ends_burst(run, checkpoint.round_number) and checkpoint.is_finished:
        services.checkpoints.keep(checkpoint)
    file = _format_run_path(path)
    model_round = checkpoint.state.get(MODEL_ROUND_KEY)
    written = monitor_pb2.CheckpointWritten(round=checkpoint.round_number, file=file, model_round=model_round)
    written.unfinished = not checkpoint.is_finished
    services.emit(written)


def _format_run_path(path: Path) -> str:
    """The path of a checkpoint within the run's folder."""
    return f"{path.parent.name}/{path.name}"


def _create_started_event(
    grid: Grid, model: Model, first_round: int, task: AnyTask, unknown_classes: Mapping[str, int]
) -> monitor_pb2.RunStarted:
    return monitor_pb2.RunStarted(
        first_round=first_round,
        model_bytes=sum(array.nbytes for array in model.values()),
        parameters=sum(array.size for array in model.values()),
        workers=sorted(node.name or f"node-{node.node_id}" for node in grid.get_nodes()),
        classes=task.classes if len(task.classes) <= MAX_CLASSES else (),
        unknown_test_classes={one_line(name): n for name, n in islice(unknown_classes.items(), MAX_CLASSES)},
    )
