"""The plan of a stored run. Versions up to 0.4 stored none."""

from __future__ import annotations

from dataclasses import replace

from neurofed.options.plan import RunPlan, read_plan
from neurofed.v1.monitor_pb2 import Snapshot
from server.models.lineage import Lineage
from server.planning import PlanInputs, find_start, plan_run


def resume_plan(inputs: PlanInputs, snapshot: Snapshot, origin: Lineage) -> RunPlan:
    """The plan in a run's log. Without one, this version's plan, as far as the run's beginning allows it."""
    if snapshot.HasField("plan"):
        stored = read_plan(snapshot)
        return stored if stored.skips_rounds else replace(stored, rounds=inputs.rounds)
    plan = plan_run(inputs, origin)
    # A comparison needs the model of round 0, which only these runs have kept, or that of a training cycle's start
    can_compare = origin.hands_over or plan.sums_in_bursts
    return replace(
        plan,
        start=find_start(inputs.run, origin),
        rounds=plan.rounds if can_compare and not snapshot.rounds else inputs.rounds,  # begun rounds are finished
        choice=plan.choice if can_compare else "last",
    )
