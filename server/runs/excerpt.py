"""Shortens a run's rounds, or the list of runs, to the size of one message."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate

from neurofed.link.channels import MAX_MESSAGE_BYTES
from neurofed.v1.control_pb2 import RunEntry
from neurofed.v1.monitor_pb2 import GetSnapshotRequest, GetSnapshotResponse, Snapshot

_FRAME_BYTES = 16
"""Upper limit of the bytes that a message adds to each part: the field's number and the length."""


def limit_runs(runs: Sequence[RunEntry], max_bytes: int = MAX_MESSAGE_BYTES) -> Sequence[RunEntry]:
    """The first runs of the list that fit into a response."""
    return runs[: sum(total <= max_bytes for total in accumulate(run.ByteSize() + _FRAME_BYTES for run in runs))]


def limit_rounds(
    snapshot: Snapshot, request: GetSnapshotRequest, max_bytes: int = MAX_MESSAGE_BYTES
) -> GetSnapshotResponse:
    """The run with the newest of the requested rounds that fit into a response.

    A round that is too large by itself, with thousands of workers, comes without the workers' metrics. Interrupted
    rounds that were repeated are left out.

    Args:
        snapshot: the run with all its rounds; this function changes it.
        request: the requested rounds.
        max_bytes: largest size of the response.
    """
    snapshot.ClearField("undone")
    rounds = snapshot.rounds
    if request.before_round:
        del rounds[bisect_left(rounds, request.before_round, key=lambda view: view.round) :]
    sizes = [view.ByteSize() for view in rounds]
    free_bytes = max_bytes - (snapshot.ByteSize() - sum(sizes)) - 2 * _FRAME_BYTES
    wanted = reversed(sizes[-request.max_rounds :])
    count = sum(total <= free_bytes for total in accumulate(wanted))
    if rounds and not count:
        for part in rounds[-1].workers:
            part.ClearField("metrics")
        count = 1
    earlier = len(rounds) - count
    del rounds[:earlier]
    return GetSnapshotResponse(snapshot=snapshot, earlier_rounds=earlier)
