"""The event with which a run of another version begins to follow the rules of this one."""

from __future__ import annotations

from collections.abc import Callable

from neurofed.events.upgrades import find_version
from neurofed.options.plan import RunPlan
from neurofed.revision import version
from neurofed.v1.monitor_pb2 import RunUpgraded, Snapshot
from neurofed.version import parse_minor


def record_upgrade(
    emit: Callable[[RunUpgraded], object], snapshot: Snapshot, first_round: int, plan: RunPlan | None = None
) -> None:
    """Write the event if another minor version has trained the run so far. A log without a plan gets `plan`."""
    earlier = find_version(snapshot)
    if not earlier or parse_minor(earlier) == parse_minor(version()):
        return
    event = RunUpgraded(from_version=earlier, to_version=version(), first_round=first_round)
    if plan and not snapshot.HasField("plan"):
        event.plan.CopyFrom(plan.to_event())
    emit(event)
