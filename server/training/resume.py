"""Resumes a run at a checkpoint, with the plan in its log."""

from __future__ import annotations

from flwr.serverapp import Grid

from neurofed.errors import ConfigError
from neurofed.options.plan import RunPlan
from server.compat.checkpoints import upgrade_checkpoint
from server.compat.plans import resume_plan
from server.compat.upgrades import record_upgrade
from server.models.new_classes import extend_checkpoint
from server.planning import (
    PlanInputs,
)
from server.rounds.checkpoint import Checkpoint
from server.rounds.loop import RoundLoop
from server.training.class_agreement import agree_on_classes
from server.training.federation import create_federation, create_loop, lacks_classes, read_origin
from server.training.preparation import PreparedRun


def resume_run(grid: Grid, prepared: PreparedRun, stored: Checkpoint) -> RoundLoop:
    """The loop of a run, after the round of a stored checkpoint."""
    run, task, services = prepared.run, prepared.task, prepared.services
    has_new_classes = lacks_classes(run, stored, task)
    start = extend_checkpoint(run, stored, task, prepared.network) if has_new_classes else stored
    origin = read_origin(run, start)
    snapshot = services.read_snapshot()
    plan = resume_plan(prepared.inputs, snapshot, origin)
    _require_planned_data(plan, prepared.inputs)
    record_upgrade(services.emit, snapshot, start.round_number + 1, plan)

    federation = create_federation(grid, prepared, start)
    start = agree_on_classes(prepared, federation, start)
    if has_new_classes:
        federation.strategy.start_from(prepared.parts.select_shared(start.model))

    loop = create_loop(prepared, federation, plan, read_origin(run, start))
    loop.start_at(upgrade_checkpoint(start, loop.context, services.checkpoints), services.evaluated_round)
    return loop


def _require_planned_data(plan: RunPlan, inputs: PlanInputs) -> None:
    chooses = plan.choice == "compared" and plan.choice_data == "validation"
    guards = inputs.run.max_drop and plan.max_drop_data == "validation"
    if (chooses or guards) and not inputs.has_validation_data:
        raise ConfigError(
            "--data: this run compares its models on the aggregator's validation data, which are missing: restore "
            "the folder `val`, and resume the run"
        )
