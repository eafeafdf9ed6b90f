"""The plan of a stored run. Versions up to 0.4 stored none."""

from __future__ import annotations

from dataclasses import replace

from neurofed.options.plan import RunPlan, read_plan
from neurofed.v1.monitor_pb2 import Snapshot
from server.models.lineage import Lineage
from server.planning import PlanInputs, find_start, renews_in_bursts, skips_rounds


def resume_plan(inputs: PlanInputs, snapshot: Snapshot, origin: Lineage) -> RunPlan:
    """The plan in a run's log, or else what the run's version has decided."""
    if snapshot.HasField("plan"):
        stored = read_plan(snapshot)
        return stored if stored.skips_rounds else replace(stored, rounds=inputs.rounds)
    sums_in_bursts = renews_in_bursts(inputs)
    sums_after_training = inputs.sums is not None and inputs.sums.after_training
    # These versions had rounds for videos by default. A run that has begun them finishes them
    has_no_rounds = origin.hands_over and skips_rounds(inputs) and not snapshot.rounds
    compares = origin.hands_over or (sums_in_bursts and not sums_after_training)
    return RunPlan(
        start=find_start(inputs.run, origin),
        rounds=0 if has_no_rounds else inputs.rounds,
        sums_in_bursts=sums_in_bursts,
        sums_after_training=sums_after_training,
        choice="best-score" if compares else "last",
    )
