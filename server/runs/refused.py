"""Keeps a run from going on silently without the workers that are refused because of their version."""

from __future__ import annotations

from neurofed.events.log import EventLog
from neurofed.v1.monitor_pb2 import Snapshot, WorkersRefused
from server.fleet.service import FleetService


def record_refused(log: EventLog, snapshot: Snapshot, fleet: FleetService) -> None:
    """Write the refused workers that may have the run's data to its log, if they have changed since the snapshot."""
    refused = fleet.list_refused(snapshot.spec.data)
    if refused != list(snapshot.refused):
        log.emit(WorkersRefused(workers=refused))


def list_awaited(snapshot: Snapshot, fleet: FleetService) -> list[str]:
    """The refused workers for which a run waits: those that it has had, and those behind a relay that it has had.

    On public data, any worker can take the place of another. Nobody upgrades the workers of `neurofed run`.
    """
    run = snapshot.spec
    if not (fleet.workers_return and snapshot.parameters):
        return []
    members = {view.name for view in snapshot.workers if not (view.lacks_data or view.quarantined)}
    refused = (one.name for one in fleet.list_refused(run.data) if not one.is_spare)
    awaited = [name for name in refused if name.partition("/")[0] in members]
    if awaited and not run.data and len(fleet.workers()) >= run.workers:
        return [name for name in awaited if "/" in name]
    return awaited
