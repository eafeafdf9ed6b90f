"""Faults that stop a standing run: does each raise an alert, does the alert clear, and does the run go on by itself?

An aggregator and two boards run as processes. The folder of runs and one board's state are on small disks, so this
needs root. A later run has ended, so the standing run is not the active one. Each fault is made, seen on the page, and
removed; no command is sent to the run. `promtool` then evaluates the alert rules on the scrapes of `/metrics` from
before, during and after the fault, each held for ten minutes. A second standing run has `--new-classes`.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from PIL import Image
from support.disks import fill_disk, mount_small_disk, remount_disk
from support.results import finish, must, parse_arguments
from support.testbed.journal import Journal
from support.testbed.processes import ChildProcess, free_port

from neurofed.storage.run_folder import EVENTS_FILE
from server.web.attention import ALERTS_FILE

RUN, GROWING_RUN = "yard", "herd"
BOARDS = ("board-1", "board-2")
OLD_CLASSES, NEW_CLASS = ("red", "green"), "blue"
_PATIENCE_S, _HELD_MINUTES, _IMAGES = 120.0, 10, 30
_RUN_OPTIONS = {"workload": "image-classification", "preset": "tiny", "data": "camera", "workers": 2, "trace": False}
_STANDING_OPTIONS = {"rounds": 100_000, "min_workers": 1}

Row = dict[str, Any]


class MonitoredFederation:
    """An aggregator with a page, and the boards."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.runs, self.state = folder, folder / "runs", folder / "state"
        self._address, self.url = f"127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
        self.prediction_ports = {name: free_port() for name in BOARDS}
        self._journal = Journal(self.runs / RUN / EVENTS_FILE)
        self.processes: dict[str, ChildProcess] = {}

    def start_aggregator(self) -> None:
        """Start the aggregator, and kill an earlier one."""
        options = ("--listen", self._address, "--http", self.url.removeprefix("http://"), "--out", str(self.runs))
        self._start("aggregator", "server", *options, "--threads", "1")

    def start_board(self, name: str, state: Path) -> None:
        """Start a board with images of the old classes."""
        for colour in OLD_CLASSES:
            write_images(self.folder / name / colour)
        options = ("--name", name, "--state-dir", str(state), "--data", f"camera={self.folder / name}")
        more = ("--data-tells", "counts", "--serve", str(self.prediction_ports[name]))
        self._start(name, "worker", "join", self._address, *options, *more)

    def _start(self, name: str, *arguments: str) -> None:
        if name in self.processes:
            self.processes[name].kill()
        self.processes[name] = ChildProcess(["neurofed", *arguments], self.folder / f"{name}.log", os.environ)

    def request(self, path: str, body: Row | None = None) -> str:
        """The answer of the page's port to a GET, or with a body to a POST."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, {"X-NeuroFed": "1"})
        with urllib.request.urlopen(request, timeout=_PATIENCE_S) as answer:
            return str(answer.read().decode())

    def find_run(self, run_id: str) -> Row:
        """The entry of a run."""
        return next(run for run in json.loads(self.request("/api/runs"))["runs"] if run["run_id"] == run_id)

    def read_alert(self, name: str) -> str:
        """The text of an alert on the page, unless it is about the second run; empty if it does not apply."""
        lines = json.loads(self.request("/api/workers"))["attention"]
        texts = ("; ".join(filter(None, (one["summary"], one["detail"]))) for one in lines if one["alert"] == name)
        return next((text for text in texts if GROWING_RUN not in text), "")

    def list_events(self, kind: str) -> list[Row]:
        """The standing run's events of one kind."""
        return [entry.body for entry in self._journal.entries() if entry.kind == kind]

    def await_full_round(self) -> bool:
        """Wait for a new round that has the updates of all boards, and is saved."""
        before = self.find_run(RUN)["round"]

        def is_saved() -> bool:
            saved, rounds = self.find_run(RUN)["round"], self.list_events("round_aggregated")
            return any(before < one["round"] <= saved and one["updates"] == len(BOARDS) for one in rounds)

        return wait_until(is_saved)


@dataclass(frozen=True, slots=True)
class InjectedFault:
    """A fault, the alert that it must raise, and a word that the alert must contain."""

    name: str
    alert: str
    word: str
    make: Callable[[], object]
    remove: Callable[[], object]


def write_images(folder: Path) -> None:
    """Noisy images in the colour that the folder is named after."""
    folder.mkdir(parents=True)
    for number in range(_IMAGES):
        pixels = random.Random(f"{folder.parent.name} {folder.name} {number}").randbytes(3 * 16 * 16)
        plain = Image.new("RGB", (16, 16), folder.name)
        Image.blend(plain, Image.frombytes("RGB", plain.size, pixels), 0.3).save(folder / f"{number}.png")


def wait_until(holds: Callable[[], object]) -> bool:
    """Whether a condition comes to hold. It does not while the aggregator is starting."""
    deadline_s = time.monotonic() + _PATIENCE_S
    while time.monotonic() < deadline_s:
        with contextlib.suppress(OSError):
            if holds():
                return True
        time.sleep(0.5)
    return False


@contextlib.contextmanager
def start_federation(folder: Path) -> Iterator[MonitoredFederation | None]:
    """Context manager: the processes, two standing runs, and a later run. None if no disk can be mounted."""
    fleet = MonitoredFederation(folder)
    with mount_small_disk(fleet.runs) as mounted, mount_small_disk(fleet.state):
        if not mounted:
            yield None
            return
        try:
            fleet.start_aggregator()
            for name, state in zip(BOARDS, (fleet.state, folder / "other-state"), strict=True):
                fleet.start_board(name, state)
            wait_until(lambda: len(json.loads(fleet.request("/api/workers"))["boards"]) == len(BOARDS))
            for run_id, options in (
                (GROWING_RUN, {**_STANDING_OPTIONS, "new_examples": _IMAGES, "burst": 12, "new_classes": True}),
                (RUN, {**_STANDING_OPTIONS, "every_s": 4}),
                ("trial", {"rounds": 1}),
            ):
                fleet.request(f"/api/runs?run_id={run_id}", _RUN_OPTIONS | options)
            if not wait_until(lambda: fleet.find_run("trial")["state"] == "completed"):
                raise TimeoutError(fleet.processes["aggregator"].last_words())
            yield fleet
        finally:
            for process in fleet.processes.values():
                process.kill()


def list_faults(fleet: MonitoredFederation) -> list[InjectedFault]:
    """The faults. The first one of each alert is enough for a quick run."""
    board = BOARDS[0]
    photos, away = fleet.folder / board, fleet.folder / "unmounted"
    runs_ballast, state_ballast = fleet.runs / "ballast", fleet.state / "ballast"

    def fill_during_round(*, restart: bool = False) -> None:
        wait_until(lambda: fleet.find_run(RUN)["state"] == "paused")
        os.kill(fleet.processes[board].pid, signal.SIGSTOP)  # so that the next round waits for it
        wait_until(lambda: fleet.find_run(RUN)["state"] == "running")
        fill_disk(runs_ballast)
        if restart:
            fleet.start_aggregator()
        os.kill(fleet.processes[board].pid, signal.SIGCONT)
        wait_until(lambda: fleet.find_run(RUN)["reason"])

    def fill_between_bursts() -> None:
        wait_until(lambda: fleet.find_run(RUN)["state"] == "paused")
        fill_disk(runs_ballast)

    def add_class() -> None:
        write_images(away / NEW_CLASS)
        (away / NEW_CLASS).rename(photos / NEW_CLASS)
        away.rmdir()
        wait_until(lambda: fleet.find_run(GROWING_RUN)["round"] == 24)

    def set_read_only(*, read_only: bool) -> Callable[[], object]:
        return lambda: wait_until(lambda: remount_disk(fleet.state, read_only=read_only))

    stalled = "NeuroFedStandingRunStalled", "disk is full"
    # fmt: off
    return [
        InjectedFault("the aggregator's disk fills during a round", *stalled, fill_during_round, runs_ballast.unlink),
        InjectedFault("the aggregator's disk fills between two bursts", *stalled,
                      fill_between_bursts, runs_ballast.unlink),
        InjectedFault("a board's disk is full", "NeuroFedWorkerDiskFull", board,
                      lambda: fill_disk(state_ballast), state_ballast.unlink),
        InjectedFault("a board's folder is lost", "NeuroFedFolderLost", board,
                      lambda: photos.rename(away), lambda: away.rename(photos)),
        InjectedFault("a board misses rounds, as its disk is read-only", "NeuroFedWorkerMissesRounds", board,
                      set_read_only(read_only=True), set_read_only(read_only=False)),
        InjectedFault("a new class is left out", "NeuroFedClassNotLearned",
                      f"{RUN} leaves out a new class: {NEW_CLASS}",
                      add_class, lambda: shutil.rmtree(photos / NEW_CLASS)),
        InjectedFault("the aggregator is killed, and starts with a full disk", *stalled,
                      lambda: fill_during_round(restart=True), runs_ballast.unlink),
    ]
    # fmt: on


def try_fault(fleet: MonitoredFederation, fault: InjectedFault) -> Row:
    """Make a fault and remove it."""
    print(f"{fault.name} ...", file=sys.stderr)
    was_quiet, scrapes = wait_until(lambda: not fleet.read_alert(fault.alert)), [fleet.request("/metrics")]
    fault.make()
    raised = wait_until(lambda: fault.word in fleet.read_alert(fault.alert))
    text = fleet.read_alert(fault.alert)
    scrapes.append(fleet.request("/metrics"))
    fault.remove()
    trained = fleet.await_full_round()
    cleared = wait_until(lambda: not fleet.read_alert(fault.alert))
    scrapes.append(fleet.request("/metrics"))
    return {
        "fault": fault.name,
        "alert": fault.alert,
        "text": text,
        "page_raises": int(was_quiet and raised),
        "page_clears": int(cleared),
        "prometheus_raises_and_clears": int(check_rules(fault.alert, scrapes, fleet.folder)),
        "trains_afterwards": int(trained),
    }


def check_rules(alert: str, scrapes: Sequence[str], folder: Path) -> bool:
    """Whether Prometheus fires an alert with the second of three scrapes, and not with the others."""
    samples = [dict(line.rsplit(" ", 1) for line in text.splitlines() if line[:1] != "#") for text in scrapes]
    held, gone = f"x{_HELD_MINUTES - 1}", f"stale _x{_HELD_MINUTES - 1}"
    series = [
        {"series": name, "values": " ".join(f"{float(one[name]):f}{held}" if name in one else gone for one in samples)}
        for name in sorted(set().union(*samples))
    ]
    labels = f'alertname="{alert}", alertstate="firing", run_id!="{GROWING_RUN}"'
    expression = f"sgn(count(ALERTS{{{labels}}})) or vector(0)"
    checks = [
        {"expr": expression, "eval_time": f"{(n + 1) * _HELD_MINUTES - 1}m", "exp_samples": [{"value": firing}]}
        for n, firing in enumerate((0, 1, 0))
    ]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (path := folder / "rules-test.yml").write_text(json.dumps({"rule_files": [str(ALERTS_FILE)], "tests": [test]}))
    return subprocess.run(["promtool", "test", "rules", str(path)], stdout=sys.stderr, check=False).returncode == 0


def measure(fleet: MonitoredFederation, *, quick: bool) -> tuple[list[Row], dict[str, float]]:
    """A row for each fault, and the recall of each class in the run with `--new-classes`."""
    faults = list_faults(fleet)
    first = {fault.alert: fault for fault in reversed(faults)}
    rows = [try_fault(fleet, fault) for fault in faults if not quick or first[fault.alert] is fault]
    by_class = json.loads(fleet.request(f"/api/runs/{GROWING_RUN}/classes"))["by_class"]
    return rows, {row["name"]: row["recall"] for row in by_class}


def count_unhandled(rows: Sequence[Row]) -> int:
    """The faults for which one of the checks has failed."""
    return sum(not all(row.values()) for row in rows)


def main() -> None:
    """Run the drill."""
    options = parse_arguments(__doc__)
    rows: list[Row] = []
    recalls: dict[str, float] = {}
    with tempfile.TemporaryDirectory() as folder, start_federation(Path(folder)) as fleet:
        if fleet and shutil.which("promtool"):
            rows, recalls = measure(fleet, quick=options.quick)
        else:
            print("nothing is measured: this needs promtool, and the right to mount a disk", file=sys.stderr)
    handled = 1 - count_unhandled(rows) / len(rows) if rows else None
    lowest = min(recalls.get(name) or 0.0 for name in (*OLD_CLASSES, NEW_CLASS)) if recalls else None
    musts = [
        must("share of the faults that raise and clear an alert, after which the run trains", handled, "==", 1),
        must("with --new-classes: lowest recall of the old colours and the new one", lowest, ">=", 0.9),
    ]
    finish("board.alerts", options, [0], rows, musts)


if __name__ == "__main__":
    main()
