"""Thousands of real training cycles of a continual run: do the aggregator and a worker level off?

Each cycle is one tiny round on the same local images. The dashboard is open, and Prometheus scrapes. The clocks of both
processes jump by days and years in both directions, if possible while the run waits. Both processes are killed early
and late. A restart would hide a leak, so two parts of the long stretch in between are compared.

Only the event log must grow. The short form has too few rounds for the dashboard's buffers to fill, so it does not
judge the memory.
"""

from __future__ import annotations

import itertools
import os
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from support.datasets import write_digits
from support.results import Row, finish, must, parse_arguments
from support.testbed import dashboard, probe
from support.testbed.clock import JumpingClock
from support.testbed.journal import Entry, Journal
from support.testbed.processes import ChildProcess, Fleet, free_port

from neurofed.api.options import run_spec
from neurofed.storage.run_folder import EVENTS_FILE, SNAPSHOT_FILE

_RUN = "year"
_EVERY_S = 0.1
_DAY_S = 86_400
_OFFSETS_S = (-_DAY_S, 400 * _DAY_S, 0, -20_000 * _DAY_S, 3600, -3 * _DAY_S)
_ROUNDS_PER_SAMPLE = 5
_KILLS = {0.05: ["aggregator"], 0.1: ["worker"], 0.15: ["aggregator", "worker"], 0.96: ["aggregator"], 0.98: ["worker"]}
"""Which processes are killed after which fraction of the rounds."""
_EARLY, _LATE = (0.45, 0.55), (0.85, 0.95)
_IMAGES_PER_CLASS = 12
_MIB = 1 << 20


class _Site:
    """An aggregator and a worker, each with its own clock."""

    def __init__(self, folder: Path) -> None:
        self.page = f"127.0.0.1:{free_port()}"
        self.clocks = [JumpingClock(folder / name) for name in ("aggregator-clock", "worker-clock")]
        self.fleet = Fleet(folder, 0, environment=self.clocks[0].add_to({**os.environ, "NEUROFED_HTTP": self.page}))
        self.log = self.fleet.runs / _RUN / EVENTS_FILE
        self._state, self._images = folder / "state", write_digits(folder / "digits", 2) / "train"
        for label in self._images.iterdir():
            for path in sorted(label.iterdir())[_IMAGES_PER_CLASS:]:
                path.unlink()

    def start_worker(self) -> None:
        command = ["neurofed", "worker", "join", self.fleet.address, "--name", "board", "--threads", "1"]
        command += ["--data", f"camera={self._images}", "--state-dir", str(self._state), "--serve", "0"]
        log = self.fleet.folder / "worker.log"
        self.fleet.workers[:] = [ChildProcess(command, log, self.clocks[1].add_to(os.environ))]

    def restart(self, processes: Sequence[str]) -> None:
        if "worker" in processes:
            self.fleet.workers[0].kill()
            self.start_worker()
        if "aggregator" in processes:
            self.fleet.restart_aggregator()

    def measure(self) -> dict[str, float]:
        for route in ("/metrics", "/api/workers", "/api/runs"):
            dashboard.fetch(self.page, route)
        sizes = {"log": _measure_kb(self.log), "snapshot": _measure_kb(self.log.with_name(SNAPSHOT_FILE))}
        sample = {f"{name}_kb": size for name, size in sizes.items()}
        sample["aggregator_state_kb"] = _measure_kb(*self.fleet.runs.rglob("*")) - sum(sizes.values())
        sample["worker_state_kb"] = _measure_kb(*self._state.rglob("*"))
        for name, process in (("aggregator", self.fleet.aggregator), ("worker", self.fleet.workers[0])):
            sample[f"{name}_memory_mib"] = probe.anonymous_bytes(process.pid) / _MIB
            sample[f"{name}_open_files"] = probe.descriptors(process.pid)
            sample[f"{name}_cpu_s"] = probe.cpu_s(process.pid)
        return sample


def _measure_kb(*paths: Path) -> float:
    total = 0
    for path in paths:
        try:
            total += path.stat().st_size
        except FileNotFoundError:
            continue
    return total / 1000


def _follow(fleet: Fleet, journal: Journal) -> Iterator[Entry]:
    """Each event of the run. A wait that a jump has prolonged raises an error here."""
    for number in itertools.count():
        fleet.wait_until(lambda n=number: len(journal.entries()) > n or not fleet.workers[0].is_alive, "the next event")
        if not fleet.workers[0].is_alive:
            raise RuntimeError(f"the worker has ended: {fleet.workers[0].last_words()}")
        yield (entry := journal.entries()[number])
        if entry.kind == "run_finished":
            return


def _live_through(site: _Site, rounds: int) -> tuple[dict[int, dict[str, float]], list[Entry]]:
    """The samples by round, and all events."""
    journal, samples, saved = Journal(site.log), {}, 0
    kills = {round(fraction * rounds): processes for fraction, processes in _KILLS.items()}
    offsets = itertools.cycle(_OFFSETS_S)
    for entry in _follow(site.fleet, journal):
        if entry.kind == "checkpoint_written":
            saved = entry.body["round"]
            for due in [number for number in kills if number <= saved]:
                site.restart(kills.pop(due))
        elif entry.kind == "run_paused" and saved % _ROUNDS_PER_SAMPLE == 2:
            site.clocks[0].shift(next(offsets))
            site.clocks[1].shift(_OFFSETS_S[saved % len(_OFFSETS_S)])
        elif entry.kind == "run_paused" and saved % _ROUNDS_PER_SAMPLE == 0:
            samples[saved] = site.measure()
            if saved % (rounds // 20) == 0:
                print(f"round {saved}", {name: round(n, 1) for name, n in samples[saved].items()}, flush=True)
    return samples, journal.entries()


def _compare(samples: dict[int, dict[str, float]], rounds: int) -> dict[str, Row]:
    """For each quantity, its median in the early and in the late part."""
    early, late = ([samples[n] for n in samples if a * rounds <= n <= b * rounds] for a, b in (_EARLY, _LATE))
    rows = {}
    for name in early[0]:
        first, last = (statistics.median(sample[name] for sample in part) for part in (early, late))
        per_round = (last - first) / ((_LATE[0] - _EARLY[0]) * rounds)
        rows[name] = {"quantity": name, "early": first, "late": last, "grown": last - first, "per_round": per_round}
    return rows


def main() -> None:
    """Run the drill."""
    options = parse_arguments(__doc__)
    rounds, began_s = 100 if options.quick else 2000, time.monotonic()
    run = run_spec("image-classification", preset="tiny", data="camera", workers=1, rounds=rounds, every_s=_EVERY_S)
    run.local_steps = 1
    with tempfile.TemporaryDirectory(prefix="neurofed-") as folder, (site := _Site(Path(folder))).fleet as fleet:
        site.start_worker()
        fleet.submit(_RUN, run)
        with dashboard.keep_open(site.page, _RUN) as connections:
            samples, events = _live_through(site, rounds)
    rows = _compare(samples, rounds)
    saved = {entry.body["round"] for entry in events if entry.kind == "round_aggregated"}
    waits = [b.time_s - a.time_s for a, b in itertools.pairwise(events) if a.kind == "run_paused"]
    course = {
        "rounds": rounds,
        "jumps_back_in_a_wait": sum(wait_s < -3000 for wait_s in waits),
        "jumps_ahead_in_a_wait": sum(wait_s > 3000 for wait_s in waits),
        "dashboard_connections": len(connections),
        "wall_s": time.monotonic() - began_s,
    }
    musts = [
        must("rounds in the log", len(saved), "==", rounds),
        must("exit code of the run", events[-1].body.get("exit_code", 0), "==", 0),
        must("waits in which the clock was set back", course["jumps_back_in_a_wait"], ">=", 1),
        must("connections of the dashboard", len(connections), ">=", 2),
        must("worker: state grown, kB", rows["worker_state_kb"]["grown"], "<=", 4),
        *(
            must(f"{name}: open files grown", rows[f"{name}_open_files"]["grown"], "<=", 1)
            for name in ("aggregator", "worker")
        ),
    ]
    if not options.quick:
        musts += [
            must(
                "aggregator: state grown, without log and snapshot, kB", rows["aggregator_state_kb"]["grown"], "<=", 20
            ),
            must(
                "aggregator: snapshot, late over early",
                rows["snapshot_kb"]["late"] / rows["snapshot_kb"]["early"],
                "<=",
                1.5,
            ),
            *(
                must(f"{name}: memory grown, MiB", rows[f"{name}_memory_mib"]["grown"], "<=", 4)
                for name in ("aggregator", "worker")
            ),
        ]
    curve = [{"round": number, **samples[number]} for number in samples if number % (rounds // 20) == 0]
    finish("year", options, [0], [*curve, *rows.values(), course], musts)


if __name__ == "__main__":
    main()
