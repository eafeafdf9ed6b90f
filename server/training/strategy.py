"""Creates the strategy of a run, with its aggregation rule, privacy, codec and selection of workers."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from flwr.serverapp import Grid

from neurofed.codecs import choose
from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.options.compatibility import (
    RunSetup,
    adds_noise,
    is_strategy_object,
    protects_examples,
    require_compatible,
)
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation import rule
from server.aggregation.base import Model
from server.aggregation.tree import TREE
from server.fleet.quarantine import Quarantine
from server.models.lineage import Lineage
from server.own_data import CLASSES_SETTING
from server.privacy import SecAggSettings, protect_rule, resolve_protection
from server.privacy.secagg_strategy import SecAggStrategy
from server.rounds.admission import StepPlan
from server.rounds.frozen_layers import FrozenLayers
from server.rounds.grid import FleetGrid
from server.rounds.model_exchange import ModelExchange
from server.rounds.selection import WorkerSelector, find_selection
from server.rounds.strategy import BufferedStrategy, RoundPolicy, RuleStrategy
from server.training.preparation import PreparedRun, find_constant_names
from server.training.services import AppServices
from workloads.task import AnyTask
from workloads.training.constants import omit_tensors
from workloads.training.late_layers import find_frozen_names
from workloads.training.parameters import state_arrays
from workloads.training.personal import personal_names
from workloads.traits import WorkloadTraits

if TYPE_CHECKING:
    from server.strategy_objects.parts import StrategyParts


def create_strategy(grid: Grid, prepared: PreparedRun, lineage: Lineage, shared: Model) -> RuleStrategy:
    """Create the strategy of a run whose workers share these tensors."""
    run, task, services, rounds = prepared.run, prepared.task, prepared.services, prepared.inputs.rounds
    policy = _create_policy(prepared, shared)
    quarantine = grid.quarantine if isinstance(grid, FleetGrid) else Quarantine("", services.emit)
    if protects_examples(run):
        from server.privacy.private_strategy import PrivateStrategy  # it imports torch

        return PrivateStrategy(run, task, rounds, services.folder, policy, quarantine, services.emit)
    initial = partial(_build_initial_parameters, task)
    exchange = ModelExchange(run.codec, spec.settings_of(run, "codec"), run.seed, run.workers, initial)
    if services.create_strategy or is_strategy_object(run):
        from server.strategy_objects.parts import StrategyParts  # it imports torch

        await_scoring = services.evaluation_thread.wait
        parts = StrategyParts(run, prepared.settings, task, policy, quarantine, services.emit, exchange, await_scoring)
        return (services.create_strategy or partial(_create_carried_strategy, services))(parts)
    if adds_noise(run):  # an earlier version may have begun the run with options for which no epsilon holds
        learns_classes = run.new_classes or CLASSES_SETTING in services.read_snapshot().data.settings
        require_compatible(run, RunSetup(test_data=prepared.inputs.has_test_data, learns_classes=learns_classes))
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
    if (carried := find_carried(run, parts.settings)) is None:
        raise ConfigError(
            f"this run has the strategy {run.strategy}, which the workload {run.workload!r} no longer carries: install "
            "its earlier version, or start a new run with --initial"
        )
    carried.require_resumable(services.folder)
    if not services.read_snapshot().rounds:
        text = f"the run has its workload's strategy {run.strategy}; for fedavg, set workload.own_strategy=false"
        services.emit_notes([text])
    return carried.create(parts)


def _create_policy(prepared: PreparedRun, shared: Model) -> RoundPolicy:
    run, task, services, traits = prepared.run, prepared.task, prepared.services, prepared.inputs.traits
    frozen = find_frozen_names(prepared.network, run.late_layers).intersection(shared)
    takes_turns = choose(run.codec, spec.settings_of(run, "codec"), run.workers).up.turns > 1
    return RoundPolicy(
        partitions=run.workers,
        quorum=spec.quorum(run),
        target_updates=run.updates or run.buffer,
        max_staleness=run.max_staleness,
        timeout_s=spec.get_round_timeout_s(run),
        private_data=bool(run.data),
        has_local_layers=traits.has_local_layers,
        fixed_workers=takes_turns or run.privacy not in ("", "none"),
        equal_weights=run.equal_weights,
        scale_work=run.scale_work,
        selector=_create_selector(run, task, services.worker_examples),
        frozen=FrozenLayers(frozen, run.warm_up, services.folder),
        classes=task.classes,
        step_plan=_create_step_plan(run, task, traits),
        may_skip_round=services.may_skip_round,
    )


def _create_step_plan(run: RunSpec, task: AnyTask, traits: WorkloadTraits) -> StepPlan:
    has_same_data = not (run.data or traits.folder or run.strategy == TREE.name)
    sizes = task.partition_sizes(run.workers) if has_same_data else ()
    return StepPlan(traits.batch_size or 1, task.epochs, run.local_steps, sizes)


def _create_selector(run: RunSpec, task: AnyTask, worker_examples: Mapping[str, int]) -> WorkerSelector | None:
    selection = find_selection(run.selection, spec.settings_of(run, "selection"))
    if selection is None:
        return None
    sizes = worker_examples if run.data else task.partition_sizes(run.workers)
    return WorkerSelector(selection, run.seed, sizes, run.min_workers)


def _build_initial_parameters(task: AnyTask) -> Model:
    """The network's initial parameters, before calibration, and without personal parts and constants."""
    network = task.build_model()
    return omit_tensors(state_arrays(network), personal_names(task, network) | find_constant_names(task, network))
