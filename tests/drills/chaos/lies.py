"""One malicious worker among honest ones. The round must finish, report the worker, and have the correct model."""

from __future__ import annotations

from typing import Any

from support.testbed.kills import train_reference
from support.testbed.processes import Fleet, stub_run

from drills.chaos import liar
from drills.chaos.liar import KINDS, LATE, LATE_S
from neurofed.v1.control_pb2 import RunSpec

_NAME = "worker-9"
"""Last in alphabetical order, so that the honest workers have the same parts of the data with and without it."""


def _run(fleet: Fleet) -> RunSpec:
    run = stub_run(len(fleet.workers) + 1, 2)
    run.min_workers, run.join_timeout_s = len(fleet.workers), 3.0
    run.round_timeout_s = LATE_S * 2 / 3
    return run


def run_malicious_workers(fleet: Fleet, kinds: tuple[str, ...] = KINDS) -> list[dict[str, Any]]:
    """One row for each kind of lie. `met` if the round, the report and the model are correct."""
    train_reference(fleet, "warm", stub_run(len(fleet.workers), 1))  # a process imports its modules in its first round
    without = train_reference(fleet, "without", _run(fleet)).digests
    rows = []
    for kind in kinds:
        digests = _digests(fleet, kind)
        equal = digests == without
        quarantined = [e.body["reason"] for e in fleet.events(_id(kind), "worker_quarantined")]
        refused = [e.body["reason"] for e in fleet.events(_id(kind), "result_rejected")]
        # A late worker is slow, not malicious: its result is refused, but it gets the next task.
        told = refused if kind == LATE else quarantined
        rows.append(
            {
                "lie": kind,
                "completed": bool(digests),
                "quarantined": bool(quarantined),
                "equal": equal,
                "reason": (told or [None])[0],
                "met": bool(digests) and equal and bool(told),
            }
        )
    return rows


def _digests(fleet: Fleet, kind: str) -> list[str]:
    with fleet.guest(liar.__name__, fleet.address, _NAME, kind):
        fleet.submit(_id(kind), _run(fleet))
        return fleet.finish(_id(kind))


def _id(kind: str) -> str:
    return f"lie-{kind.replace(' ', '-')}"
