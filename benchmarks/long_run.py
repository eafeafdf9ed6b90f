"""What a run's age costs the aggregator: a continual run of five workers with 10,000 rounds, against one with 1,000.

The logs repeat one real training cycle of the preset `tiny`, with other costs and scores in each round. They lack
the reports of progress, whose number depends on the time that a round takes. Memory and the
times of requests are those of a real aggregator. A live update is timed in this process, from a round's events to its
frame. `/metrics` is timed while the whole long log is read, as after an upgrade, when no stored snapshot fits.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

from google.protobuf import json_format
from support.datasets import split_folder, write_digits
from support.results import Row, finish, must, parse_arguments
from support.testbed import dashboard, probe
from support.testbed.processes import LEASH, ChildProcess, Fleet, free_port

from neurofed.api.options import run_spec
from neurofed.events.log import EventLog, summarize_log
from neurofed.report import write_report
from neurofed.storage.run_folder import EVENTS_FILE, REPORT_PAGE, SNAPSHOT_FILE
from neurofed.v1.monitor_pb2 import Event, RunPaused, RunResumed
from server.runs.run import Run
from server.web import live_run

Payload = tuple[str, dict[str, Any]]
_RUN = "long"
_WORKERS = [f"board-{number}" for number in range(5)]
_LIVE_ROUNDS = 100
_EVENT_GAP_S = 59.1234567
_SCRAPES = 30
_SCRAPE_PAUSE_S = 0.1
_END: Payload = ("run_finished", {"state": "RUN_STATE_STOPPED"})


def _record_cycle(folder: Path) -> tuple[list[Payload], list[Payload]]:
    """The events of a real continual run of one worker: those up to its third training cycle, and that cycle."""
    images = split_folder(write_digits(folder / "digits", 3), folder / "parts", "--workers", "5") / "worker-0"
    with Fleet(folder, 0) as fleet:
        command = ["neurofed", "worker", "join", fleet.address, "--name", _WORKERS[0], "--data", f"camera={images}"]
        command += ["--state-dir", str(folder / "state")]
        fleet.workers.append(ChildProcess(command, folder / "worker.log", os.environ))
        run = run_spec("image-classification", preset="tiny", data="camera", workers=1, rounds=4, every_s=1)
        run.local_steps = 200  # long enough for reports of progress
        fleet.submit(_RUN, run)
        fleet.finish(_RUN)
        events = [(entry.kind, entry.body) for entry in fleet.events(_RUN) if entry.kind != "task_progress"]
    starts = [number for number, (kind, _) in enumerate(events) if kind == "run_resumed"]
    beginning = [(kind, body) for kind, body in events[: starts[0]] if not body.get("round") and kind != "run_paused"]
    for kind, body in beginning:
        if kind == "run_submitted":
            body["spec"] |= {"workers": len(_WORKERS), "rounds": 100_000}
        elif kind == "run_planned":
            body["rounds"] = 100_000
    return beginning, events[starts[1] : starts[2]]


def _repeat(cycle: Sequence[Payload], number: int) -> Iterator[Payload]:
    """A cycle of one worker as a round of five."""
    rng = random.Random(number)  # noqa: S311
    for kind, body in cycle:
        changes: dict[str, Any] = {key: number for key in ("round", "first_round") if key in body}
        changes |= {"workers": _WORKERS} if "workers" in body else {}
        name_key = next((key for key in ("worker", "name") if key in body), "")
        for name in _WORKERS if name_key else [""]:
            if "metrics" in body:
                scale = rng.uniform(0.9, 1.0)
                changes["metrics"] = {key: n * scale if n % 1 else n for key, n in body["metrics"].items()}
            yield kind, {**body, **changes, **({name_key: name} if name_key else {})}


def _write_log(path: Path, beginning: Sequence[Payload], cycle: Sequence[Payload], rounds: int) -> None:
    path.parent.mkdir(parents=True)
    parts = (beginning, *(_repeat(cycle, number) for number in range(1, rounds + 1)), [_END])
    with path.open("w") as log:
        for seq, (kind, body) in enumerate((payload for part in parts for payload in part), 1):
            named = {**body, "run_id": path.parent.name} if kind == "run_submitted" else body
            log.write(json.dumps({"seq": str(seq), "time_unix_s": 1.75e9 + seq * _EVENT_GAP_S, kind: named}) + "\n")


@contextmanager
def _serve(folder: Path) -> Iterator[tuple[int, str]]:
    """Run an aggregator in this process's session, so that it has the same priority. Gives its id and its dashboard."""
    page = f"127.0.0.1:{free_port()}"
    command = [*LEASH, sys.executable, "-m", "neurofed", "server", "--listen", "127.0.0.1:0", "--http", page]
    with subprocess.Popen([*command, "--out", folder / "runs"], stderr=subprocess.PIPE) as server:
        try:
            next(line for line in server.stderr or () if b"aggregator listening" in line)
            yield server.pid, page
        finally:
            server.kill()


def _time_request(page: str, route: str) -> float:
    began_s = time.perf_counter()
    dashboard.fetch(page, route)
    return time.perf_counter() - began_s


def _scrape(page: str) -> float:
    time.sleep(_SCRAPE_PAUSE_S)
    return _time_request(page, "/metrics")


def _time_scrapes(folder: Path, whole_log: Path) -> Row:
    """The run `today` is short and counts as the newest, so the metrics are about it.

    The long run gets its whole log only after the aggregator's start, which would else read it too.
    """
    with _serve(folder) as (_, page), ThreadPoolExecutor(1) as browser:
        idle_s = [_scrape(page) for _ in range(_SCRAPES)]
        whole_log.replace(folder / "runs" / _RUN / EVENTS_FILE)
        opening, busy_s = browser.submit(_time_request, page, f"/api/runs/{_RUN}/snapshot"), []
        while not opening.done():
            busy_s.append(_scrape(page))
    return {
        "metrics_idle_ms": 1000 * statistics.median(idle_s),
        "metrics_while_opening_ms": 1000 * statistics.median(busy_s),
        "metrics_while_opening_worst_ms": 1000 * max(busy_s),
        "opening_whole_log_s": opening.result(),
    }


def _measure_aggregator(folder: Path, empty_bytes: int) -> Row:
    """The aggregator starts with the long run paused, and the dashboard shows it."""
    with _serve(folder) as (pid, page):
        row = {"start_cpu_s": probe.cpu_s(pid), "opening_s": _time_request(page, "/metrics")}
        with dashboard.keep_open(page, _RUN) as first_sizes:
            while not first_sizes:
                time.sleep(_SCRAPE_PAUSE_S)
            row["own_metrics_ms"] = 1000 * statistics.median(_scrape(page) for _ in range(_SCRAPES))
            for route in ("workers", "runs", f"runs/{_RUN}/classes", f"runs/{_RUN}/models"):
                dashboard.fetch(page, f"/api/{route}")
            added_bytes = probe.anonymous_bytes(pid) - empty_bytes
    return {**row, "added_memory_mb": added_bytes / 1e6, "first_answer_mb": first_sizes[0] / 1e6}


def _measure_empty_aggregator(folder: Path) -> int:
    with _serve(folder) as (pid, page):
        dashboard.fetch(page, "/metrics")
        return probe.anonymous_bytes(pid)


async def _time_live_updates(folder: Path, cycle: Sequence[Payload], rounds: int) -> float:
    """The mean CPU time of a round's update. It includes the rounds in which older ones are merged."""
    run = Run(folder)
    feed, spent_s = live_run.Feed(run, list), 0.0
    frames = feed.frames(None)
    await anext(frames)
    for number in range(rounds + 1, rounds + _LIVE_ROUNDS + 1):
        payloads = [
            getattr(json_format.ParseDict({kind: body}, Event()), kind) for kind, body in _repeat(cycle, number)
        ]
        began_s = time.process_time()
        for payload in payloads:
            run.log.emit(payload)
        while b"-%d\n" % run.log.seq not in (await anext(frames))[:40]:
            pass
        spent_s += time.process_time() - began_s
    feed.close()
    run.log.close()
    return spent_s / _LIVE_ROUNDS


def _measure(folder: Path, beginning: list[Payload], cycle: list[Payload], rounds: int, empty_bytes: int) -> Row:
    log, newest = folder / "runs" / _RUN / EVENTS_FILE, folder / "runs" / "today" / EVENTS_FILE
    whole_log = folder / _RUN / EVENTS_FILE
    for path, length in ((log, 3), (newest, 3), (whole_log, rounds)):
        _write_log(path, beginning, cycle, length)
    row = {"rounds": rounds, "log_kb_per_round": whole_log.stat().st_size / rounds / 1000}
    row |= _time_scrapes(folder, whole_log)
    snapshot = summarize_log(log)
    began_s = time.process_time()
    write_report(log.parent, snapshot)
    row |= {
        "report_cpu_s": time.process_time() - began_s,
        "report_page_mb": (log.parent / REPORT_PAGE).stat().st_size / 1e6,
    }
    row["snapshot_file_mb"] = log.with_name(SNAPSHOT_FILE).stat().st_size / 1e6
    newest.unlink()
    with EventLog(log) as opened:
        opened.emit(RunResumed())
        opened.emit(RunPaused())
    row |= _measure_aggregator(folder, empty_bytes)
    with mock.patch.object(live_run, "PERIOD_S", 0.01):
        return {**row, "live_update_cpu_ms": 1000 * asyncio.run(_time_live_updates(log.parent, cycle, rounds))}


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    with tempfile.TemporaryDirectory(prefix="neurofed-") as name:
        folder = Path(name)
        beginning, cycle = _record_cycle(folder / "real")
        lines = (folder / "real" / "runs" / _RUN / EVENTS_FILE).read_bytes().splitlines(keepends=True)
        progress = {"progress_event_bytes": statistics.mean(len(line) for line in lines if b"task_progress" in line)}
        empty_bytes = _measure_empty_aggregator(folder / "empty")
        sizes = (250, 500) if options.quick else (1000, 10_000)
        short, long = (_measure(folder / str(rounds), beginning, cycle, rounds, empty_bytes) for rounds in sizes)
    musts = [
        must(f"{title}, ten times the rounds, ratio", long[key] / short[key], "<=", 1.5)
        for title, key in (
            ("added memory", "added_memory_mb"),
            ("time of a live update", "live_update_cpu_ms"),
            ("size of the dashboard's first answer", "first_answer_mb"),
        )
    ]
    slowdown = long["metrics_while_opening_ms"] / long["metrics_idle_ms"]
    musts.append(must("time of /metrics while a long run is opened, over idle", slowdown, "<=", 2))
    finish("long_run", options, [0], [short, long, progress], musts)


if __name__ == "__main__":
    main()
