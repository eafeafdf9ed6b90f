"""Starts a run that has no checkpoint: makes the model of round 0, and decides the plan."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from flwr.serverapp import Grid

from neuro_engine.cost.bit_planes import describe_adders
from neurofed.errors import ConfigError
from neurofed.options.compatibility import RunSetup
from neurofed.report.uncounted import describe_counted_share, describe_uncounted
from neurofed.transport.tensors import require_aggregable
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation.base import Model
from server.compat.upgrades import record_upgrade
from server.models.initial import load_initial, transfer_weights
from server.models.lineage import Lineage
from server.models.new_classes import require_extensible
from server.planning import (
    describe_last_sums,
    list_plan_notes,
    plan_run,
)
from server.privacy import resolve_protection
from server.privacy.central import DPSettings
from server.rounds.checkpoint import Checkpoint
from server.rounds.loop import RoundLoop
from server.rounds.model_parts import ModelParts
from server.rounds.strategy import RuleStrategy
from server.sums.head_refit import describe_first_sums
from server.sums.steps import SumsRunner
from server.training.class_agreement import agree_on_classes
from server.training.federation import create_federation, create_loop, read_origin
from server.training.preparation import PreparedRun
from server.training.services import AppServices
from workloads import registry
from workloads.rules import ChecksReplay
from workloads.task import AnyTask
from workloads.trained_code import find_other_digest, get_training_digest
from workloads.training.constants import omit_tensors
from workloads.training.parameters import state_arrays

if TYPE_CHECKING:
    from neuro_engine.network import SpikingNetwork


_UNCOUNTED_IN_NOTE = 5


def start_run(grid: Grid, prepared: PreparedRun) -> RoundLoop:
    """The loop of a new run, at round 0. The outcome of that round completes the plan."""
    run, inputs, services = prepared.run, prepared.inputs, prepared.services
    record_upgrade(services.emit, services.read_snapshot(), first_round=1)  # another version may have queued it
    start = _create_first_checkpoint(run, prepared.task, prepared.network, inputs.rounds, services)
    require_aggregable(prepared.parts.select_shared(start.model))
    federation = create_federation(grid, prepared, start)
    start = agree_on_classes(prepared, federation, start)
    federation.balance.start()
    runner = federation.runner
    if runner and runner.method.before_training and not run.initial:
        start = _sum_round_zero(runner, prepared.network, start, prepared.parts, federation.strategy)

    origin = read_origin(run, start)
    plan = plan_run(inputs, origin)
    services.emit(plan.to_event())
    services.emit_notes(list_plan_notes(inputs, plan))
    if plan.start != "random":
        start = _save_round_zero(start, prepared.parts, federation.strategy, services)

    loop = create_loop(prepared, federation, plan, origin)
    loop.start_at(start)
    return loop


def _create_first_checkpoint(
    run: RunSpec, task: AnyTask, network: SpikingNetwork, rounds: int, services: AppServices
) -> Checkpoint:
    """Round 0: the calibrated network, or the weights of `--initial`. The user gets the notes about the options."""
    notes = registry.find_all_conflicts(run, registry.read_settings(run), RunSetup(), refused=False)
    notes += task.list_notes()
    notes += describe_last_sums(run, task, network)
    if task.measures_norms:
        _require_batch_norms(network)
    if run.replay and isinstance(task, ChecksReplay):
        task.check_replay()
    if run.trace:
        notes += _describe_counting(run, network)
    task.calibrate(network)
    model: Model = state_arrays(network)
    lineage = Lineage(task.classes, code_digest=get_training_digest(run.workload))
    state = {}
    other_code = ""
    if run.new_classes:
        require_extensible(run, model, task.classes)
    if run.initial:
        initial = load_initial(services.folder.parent, run.initial)
        initial = replace(initial, weights=task.upgrade_weights(initial.weights))
        model, note, random_head = transfer_weights(model, task.classes, task.head_names(network), initial)
        lineage = replace(lineage, random_head=random_head, inherited_privacy=initial.privacy_spent)
        state = {"inherited": initial.typical_distance}
        notes.append(note)
        is_same_model = initial.workload == run.workload and initial.classes in ((), task.classes) and not random_head
        other_code = find_other_digest(run.workload, initial.code_digest) if is_same_model else ""
    if isinstance(protection := resolve_protection(run, rounds, lineage.inherited_cost(run)), DPSettings):
        lineage = replace(lineage, noise=protection.noise)
        notes.extend(lineage.describe_privacy(run))
    services.emit_notes(notes)
    return Checkpoint(0, model, {**state, **lineage.state}).attribute_to(other_code)


def _describe_counting(run: RunSpec, network: SpikingNetwork) -> list[str]:
    """Notes on what the modelled costs guess or leave out."""
    from neuro_engine.interop.adapted_module import describe_guessed_steps  # it imports torch

    notes = [*describe_guessed_steps(network)]
    uncounted = network.uncounted_layers()
    if network.coverage and (share := network.coverage.counted_share) is not None:
        notes.append(describe_counted_share(share, uncounted))
    if uncounted:
        notes.append(describe_uncounted(uncounted, _UNCOUNTED_IN_NOTE, run.workload))
    if adders := describe_adders(run.chip):
        notes.append(adders)
    return notes


def _require_batch_norms(network: SpikingNetwork) -> None:
    from neuro_engine.norm_statistics import list_batch_norms  # it imports torch

    if not list_batch_norms(network):
        raise ConfigError("setting 'measure_norms': this network has no batch norm; set workload.measure_norms=false")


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
