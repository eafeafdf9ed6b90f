"""The demo with five real workers and TLS behind one slow line, which loses packets and is interrupted twice.

The aggregator and the workers are in two network namespaces of their own, so the kernel's TCP carries the traffic. The
line has 2 Mbit/s up and 16 down, a queue of 200 ms, and drops 1 % of the packets in each direction. It goes dead during
two rounds: for 6 s, which a connection survives, and for 30 s, which breaks all connections. The run must end
with the weights that it has on loopback. Needs root, iproute2 and nftables. With --quick, the run has three rounds.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from support.results import finish, must, parse_arguments
from support.testbed.journal import Journal
from support.testbed.processes import LEASH

from neurofed.storage.run_folder import EVENTS_FILE

WORKERS = 5
_AGGREGATOR_IP, _WORKERS_IP = "10.77.0.1", "10.77.0.2"
_ADDRESS = f"{_AGGREGATOR_IP}:9050"
_UP_KBIT_S, _DOWN_KBIT_S = 2_000, 16_000
_OUTAGES_S = (6, 30)
_PATIENCE_S = 1800


def _call(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True, stdout=subprocess.DEVNULL)


@dataclass(frozen=True, slots=True)
class Line:
    """The names of the namespaces at both ends."""

    aggregator: str
    workers: str

    def drop_packets(self, percent: int) -> None:
        """Each end drops this share of what arrives, so that the sender learns it only by TCP."""
        for space in (self.aggregator, self.workers):
            nft = ("ip", "netns", "exec", space, "nft")
            _call(*nft, "flush chain inet line arrival")
            share = f"numgen random mod 100 < {percent}" if percent < 100 else ""
            _call(*nft, f"add rule inet line arrival iifname line {share} drop")


@contextlib.contextmanager
def open_line() -> Iterator[Line]:
    """Two namespaces that reach nothing but each other."""
    line = Line(f"neurofed-{os.getpid()}-a", f"neurofed-{os.getpid()}-w")
    with contextlib.ExitStack() as stack:
        for space in (line.aggregator, line.workers):
            _call("ip", "netns", "add", space)
            stack.callback(_call, "ip", "netns", "delete", space)
        _call("ip", "-n", line.aggregator, "link", "add", "line", "type", "veth", "peer", "line", "netns", line.workers)
        ends = ((line.aggregator, _AGGREGATOR_IP, _DOWN_KBIT_S), (line.workers, _WORKERS_IP, _UP_KBIT_S))
        for space, address, kbit_s in ends:
            _call("ip", "-n", space, "address", "add", f"{address}/24", "dev", "line")
            _call("ip", "-n", space, "link", "set", "lo", "up")
            _call("ip", "-n", space, "link", "set", "line", "gso_max_segs", 1, "up")  # else one drop takes 44 packets
            shape = ("tbf", "rate", f"{kbit_s}kbit", "burst", "16kb", "latency", "200ms")
            _call("tc", "-n", space, "qdisc", "add", "dev", "line", "root", *shape)
            chain = "add table inet line; add chain inet line arrival { type filter hook input priority 0; }"
            _call("ip", "netns", "exec", space, "nft", chain)
        line.drop_packets(1)
        yield line


@contextlib.contextmanager
def start(space: str, folder: Path, name: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    """A command of NeuroFed in a namespace."""
    command = ["ip", "netns", "exec", space, *LEASH, sys.executable, "-m", "neurofed", *arguments]
    with (
        (folder / f"{name}.log").open("wb") as log,
        subprocess.Popen(command, cwd=folder, stdout=log, stderr=subprocess.STDOUT) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def _wait_until(holds: Callable[[], object], what: str) -> None:
    deadline_s = time.monotonic() + _PATIENCE_S
    while not holds():
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"waited in vain for {what}")
        time.sleep(0.1)


def _is_under_way(journal: Journal, round_number: int) -> bool:
    """Whether a worker has its task of this round, or the run has ended before."""
    events = {(entry.kind, entry.body.get("round")) for entry in journal.entries()}
    return bool(events & {("task_sent", round_number), ("run_finished", None)})


def interrupt_rounds(line: Line, journal: Journal) -> None:
    """Interrupt the line once in each of the first rounds."""
    for round_number, outage_s in enumerate(_OUTAGES_S, 1):
        _wait_until(partial(_is_under_way, journal, round_number), f"round {round_number}")
        print(f"round {round_number}: the line is dead for {outage_s} s", flush=True)
        line.drop_packets(100)
        time.sleep(outage_s)
        line.drop_packets(1)


def run_behind_line(folder: Path, options: list[str]) -> Journal:
    """Returns the events of the run, when it has ended."""
    names = [f"worker-{number}" for number in range(WORKERS)]
    provision = ("provision", "init", folder / "pki", f"--host={_AGGREGATOR_IP}")
    _call(sys.executable, "-m", "neurofed", *provision, *(f"--worker={name}" for name in names))
    journal = Journal(folder / "runs/line" / EVENTS_FILE)
    with contextlib.ExitStack() as stack:
        line = stack.enter_context(open_line())
        serve = ("server", f"--listen={_ADDRESS}", "--tls-dir=pki/server", "--address-file=address", "--threads=1")
        stack.enter_context(start(line.aggregator, folder, "aggregator", *serve))
        _wait_until((folder / "address").exists, "the aggregator")
        for name in names:
            join = ("worker", "join", _ADDRESS, f"--tls-dir=pki/worker-{name}", f"--state-dir={name}", "--threads=1")
            stack.enter_context(start(line.workers, folder, name, *join))
        submit = ("submit", f"--address={_ADDRESS}", "--tls-dir=pki/operator", "--run-id=line", *options)
        if stack.enter_context(start(line.aggregator, folder, "submit", *submit)).wait():
            raise RuntimeError((folder / "submit.log").read_text())
        interrupt_rounds(line, journal)
        _wait_until((folder / "runs/line/report.json").exists, "the end of the run")
    return journal


def _read_report(folder: Path) -> Any:
    return json.loads((folder / "report.json").read_text())


def main() -> None:
    """Run the drill."""
    options = parse_arguments(__doc__)
    run = [f"--workers={WORKERS}", *(["--rounds=3"] if options.quick else [])]
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        _call(sys.executable, "-m", "neurofed", "run", *run, f"--out={folder}/runs", "--run-id=loopback", "--http=off")
        events = run_behind_line(folder, run).entries()
        expected, found = _read_report(folder / "runs/loopback"), _read_report(folder / "runs/line")
    digests = [[row["model_sha256"] for row in report["rounds"]] for report in (expected, found)]
    row = {
        "state": found["state"],
        "reason": found["reason"],
        "rounds": len(digests[1]),
        "reconnections": sum(entry.kind == "worker_joined" and "rejoined" in entry.body for entry in events),
        "wall_s": found["updated_unix_s"] - found["started_unix_s"],
        "summary": found["summary"]["links"],
    }
    musts = [
        must("the run behind the line has completed", found["state"] == "completed", "==", True),
        must("each round has the weights that it has on loopback", digests[0] == digests[1], "==", True),
        must("connections that the long interruption has broken", row["reconnections"], ">=", WORKERS),
    ]
    finish("slow_line", options, [0], [row], musts)


if __name__ == "__main__":
    main()
