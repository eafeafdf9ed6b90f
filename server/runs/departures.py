"""Finds the workers that a run has lost on purpose. The run goes on without them, or waits, but it does not fail."""

from __future__ import annotations

from neurofed.v1.monitor_pb2 import Snapshot
from server.fleet.service import FleetService


def list_departed(snapshot: Snapshot, fleet: FleetService) -> set[str]:
    """The workers of a run that an operator has drained, forgotten or removed.

    A run that has not begun may not have met its workers yet, so all count that were sent away since its submission.
    """
    dismissed = fleet.dismissed.copy()
    own = {view.name for view in snapshot.workers if not view.lacks_data}
    if not snapshot.parameters:
        own.update(name for name, unix_s in dismissed.items() if unix_s > snapshot.started_unix_s)
    return own & (dismissed.keys() | fleet.list_removed())
