"""Faults at random points: killed, frozen and malicious processes, cut links, full disks, damaged files, clock jumps.

Every run is compared with one without faults, round by round and bit by bit. Everything runs in real processes on the
loopback interface. Each worker is behind a proxy that counts bytes. The random points come from a seed, but the moment
at which they occur depends on the machine's speed.
"""

from __future__ import annotations

import random
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from support.results import finish, must, parse_arguments
from support.testbed import kills
from support.testbed.processes import Fleet

from drills.chaos import cuts, liar, lies, storage
from neurofed.errors import NeuroFedError
from neurofed.transport.transfer import WINDOW_BYTES

SEED = 6
KILLED, WORKER_KILLED, CUT = "SIGKILL of the aggregator", "SIGKILL of a worker", "link cut in mid-transfer"
_MIB = 1 << 20
_QUICK_LIES = ("not finite", liar.REPLAYED)

Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class FaultCounts:
    """Number of faults of each kind.

    Attributes:
        workers: number of honest workers.
        rounds: number of rounds of a run with faults.
        aggregator_kills: number of SIGKILLs of the aggregator.
        worker_kills: number of SIGKILLs of workers.
        cuts: number of links that are cut during a transfer.
        model_bytes: size of the model in these transfers. It is larger than what may be sent without a confirmation.
        freezes_s: times for which processes are frozen, one after the other.
        damages: number of kinds of damage to checkpoints.
        others: whether faults of the disk, the clock and the link are included.
        liars: number of kinds of malicious workers.
    """

    workers: int
    rounds: int
    aggregator_kills: int
    worker_kills: int
    cuts: int
    model_bytes: int
    freezes_s: tuple[float, ...]
    damages: int
    others: bool
    liars: tuple[str, ...]


FULL = FaultCounts(4, 50, 100, 50, 50, 24_000_000, (2.0, 20.0), 5, True, liar.KINDS)
QUICK = FaultCounts(2, 15, 2, 1, 2, 12_000_000, (), 1, False, _QUICK_LIES)


def inject_faults(fleet: Fleet, scale: FaultCounts) -> dict[str, Row]:
    """Cause all faults except malicious workers. Returns a row for each, by its name."""
    rng = random.Random(SEED)
    known = kills.train_reference(fleet, "undisturbed", kills.short_rounds(fleet, scale.rounds))
    faults: dict[str, Callable[[], Row]] = {
        KILLED: lambda: kills.aggregator_kills(fleet, scale.aggregator_kills, rng, known),
        WORKER_KILLED: lambda: kills.worker_kills(fleet, scale.worker_kills, rng, known),
        CUT: lambda: cuts.cut_links(fleet, scale.cuts, rng, scale.model_bytes),
        "damaged checkpoint": lambda: storage.damaged_checkpoints(fleet, scale.damages, known),
    }
    for seconds in scale.freezes_s:
        faults[f"SIGSTOP for {seconds:g} s"] = partial(kills.freeze_processes, fleet, seconds, known)
    if scale.others:
        faults["disk full"] = lambda: storage.full_disk(fleet, known)
        faults["clock jumps by days, to and fro"] = lambda: storage.clock_jumps(fleet, known)
        faults["link slow, late and cut five times in one upload"] = lambda: cuts.run_on_slow_link(
            fleet, rng, scale.model_bytes
        )
    return {name: _run_fault(name, fault) for name, fault in faults.items()}


def _run_fault(name: str, fault: Callable[[], Row]) -> Row:
    """The row of a fault. If the fault causes a hang or an error, this is the row's result."""
    began_s = time.monotonic()
    try:
        row = fault()
    except NeuroFedError as error:
        row = {"count": 0, "runs": 1, "error": str(error)}
    row = {"fault": name, **row, "wall_s": round(time.monotonic() - began_s, 1)}
    print("  ".join(f"{key}={value}" for key, value in row.items()), flush=True)
    return row


def check_targets(scale: FaultCounts, rows: Mapping[str, Row], liars: Sequence[Row]) -> list[Row]:
    """The targets for the faults."""
    killed, worker_killed, cut = (rows[name] for name in (KILLED, WORKER_KILLED, CUT))
    others = [row for name, row in rows.items() if name not in (KILLED, WORKER_KILLED, CUT) and "skipped" not in row]
    as_ever = sum(row.get("equal") == row["runs"] for row in others)
    twice = cut.get("sent_twice_most")
    return [
        must(
            "SIGKILLs of the aggregator: run ended with the very weights",
            killed.get("survived"),
            "==",
            scale.aggregator_kills,
        ),
        _target_for_all(
            "runs with SIGKILLs of workers that finished", worker_killed.get("finished"), worker_killed["runs"]
        ),
        _target_for_all("runs with links cut in mid-transfer that finished", cut.get("finished"), cut["runs"]),
        must(
            "most bytes of a cut upload sent twice, MiB",
            None if twice is None else twice / _MIB,
            "<=",
            WINDOW_BYTES / _MIB,
        ),
        _target_for_all(
            "kinds of bad worker: rounds completed, it was told, weights as without", _met(liars), len(scale.liars)
        ),
        _target_for_all("other faults after which runs ended with the very weights", as_ever, len(others)),
    ]


def _target_for_all(name: str, value: float | None, count: int) -> Row:
    return must(f"{name}, of {count}", value, "==", count)


def _met(liars: Sequence[Row]) -> int:
    return sum(row["met"] for row in liars)


def main() -> None:
    """Run the drill."""
    options = parse_arguments(__doc__)
    scale = QUICK if options.quick else FULL
    with tempfile.TemporaryDirectory() as folder, Fleet(Path(folder), scale.workers) as fleet:
        rows = inject_faults(fleet, scale)
        liars = lies.run_malicious_workers(fleet, scale.liars)
    finish("chaos", options, [SEED], [*rows.values(), *liars], check_targets(scale, rows, liars))


if __name__ == "__main__":
    main()
