"""How much CPU time do an idle worker, the monitor in a terminal and an open page take?

Two workers have finished a run, and wait for the next one. The same is measured during a run whose workers only wait,
and report four steps a second. The cost of the page is that of the aggregator with a page in Chromium, less that
without. CPU time comes from `/proc`, in hundredths of a second.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from benchmarks.support.common import finish, must, parse_arguments
from benchmarks.support.fleet.processes import Fleet, stub_run
from benchmarks.support.fleet.screen import browser_page, serve_page, terminal_monitor

WORKERS, STEPS, STEP_S = 2, 40, 0.25
Row = Mapping[str, Any]


def cpu_s(pid: int) -> float:
    """CPU time of a process so far, in seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure_cpu_load(pids: Sequence[int], window_s: float) -> list[float]:
    """CPU time of some processes during a window, in percent of one core. The time before it, for starts, is free."""
    time.sleep(window_s / 4)
    before, began_s = [cpu_s(pid) for pid in pids], time.monotonic()
    time.sleep(window_s)
    took_s = time.monotonic() - began_s
    return [100 * (cpu_s(pid) - old) / took_s for pid, old in zip(pids, before, strict=True)]


def measure_idle_loads(fleet: Fleet, address: str, window_s: float) -> dict[str, float | None]:
    """The load of a worker, the aggregator, the monitor and the page, in percent of one core."""
    aggregator = fleet.aggregator.pid
    workers = [worker.pid for worker in fleet.workers]
    *busy, quiet = measure_cpu_load([*workers, aggregator], window_s)
    with terminal_monitor(fleet.address) as monitor:
        (terminal,) = measure_cpu_load([monitor], window_s)
    with browser_page() as page:
        if page:
            page.goto(f"http://{address}/")
            (watched,) = measure_cpu_load([aggregator], window_s)
    return {
        "worker": max(busy),
        "aggregator": quiet,
        "monitor": terminal,
        "page": watched - quiet if page else None,
    }


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    window_s = 2.0 if options.quick else 60.0
    address = serve_page()
    with tempfile.TemporaryDirectory() as folder, Fleet(Path(folder), WORKERS, linked=False) as fleet:
        fleet.submit("short", stub_run(WORKERS, 2))
        fleet.wait_for("short", "run_finished")
        idle = measure_idle_loads(fleet, address, window_s)
        fleet.submit("long", stub_run(WORKERS, 100_000, steps=STEPS, step_s=STEP_S))
        fleet.wait_for("long", "checkpoint_written")
        running = measure_idle_loads(fleet, address, window_s)
    rows: list[Row] = [{"state": "idle", **idle}, {"state": "in a run", **running}]
    musts = [
        must("an idle worker, % of a core", idle["worker"], "<=", 0.3),
        must("the terminal monitor, idle, % of a core", idle["monitor"], "<=", 2.0),
        must("the terminal monitor, in a run, % of a core", running["monitor"], "<=", 2.0),
        must("an open page, idle, % of a core on the aggregator", idle["page"], "<=", 1.0),
        must("an open page, in a run, % of a core on the aggregator", running["page"], "<=", 1.0),
    ]
    finish("idle", options, [0], rows, musts, packages=["textual", "uvicorn"])


if __name__ == "__main__":
    main()
