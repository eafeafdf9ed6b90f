"""Whole runs of the preset `pretrained` against those of version 0.3, and the memory of a worker that also predicts.

A run is `neurofed run` with five workers. Its CPU time is that of all its processes, with imports and the conversion.
The caches of features and of converted backbones are empty. Those of the hub and of compiled kernels are not.
Both versions have the settings of 0.3. The share of the peak counts only the backbone's products, once for each file.
The versions run one after the other, so run nothing else: other work changes their CPU times by up to a half.
"""

from __future__ import annotations

import contextlib
import shutil
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial
from pathlib import Path

import neurofed
from benchmarks.backbone_speed.one_image import measure_peak
from benchmarks.pretrained.federation import WORKLOAD, write_tiny_backbone
from benchmarks.pretrained.photos import WORKERS, PhotoSet
from benchmarks.real_video import clip_sets
from benchmarks.support.common import must
from benchmarks.support.datasets import split_with_links
from benchmarks.support.fleet.probe import peak_rss_bytes
from benchmarks.support.fleet.processes import ChildProcess, free_port
from benchmarks.support.ledger import Ledger, Row
from benchmarks.support.versions import ROOT, empty_caches, time_run, unpack_release
from neurofed import metrics
from neurofed.client import AggregatorClient
from neurofed.events.log import read_events
from neurofed.events.summary import is_over
from neurofed.options.earlier_presets import add_earlier_values
from neurofed.secagg.messages import MIN_WORKERS
from neurofed.storage.run_folder import EVENTS_FILE

RELEASE = "14e04a4f"
"""The commit of version 0.3."""
_LEAST_SPEEDS = {"trashnet": 1.5, clip_sets.ACTIONS: 2.0}
_RELEASED_VIDEO_SETTINGS = add_earlier_values("tclsta", "pretrained", "0.3", {})
_RELEASED_ROUNDS = {WORKLOAD: 5, "tclsta": 8}  # today's presets have none
_MAX_WORKER_MIB = 600
_PREDICTION_INTERVAL_S = 2.0


def _split(name: str, work: Path, *, is_video: bool) -> Path:
    (work := work / ("videos" if is_video else "images")).mkdir(exist_ok=True)
    folder = clip_sets.unpack(name, work) if is_video else PhotoSet.unpack(name, work).folder
    return split_with_links(folder, work / f"{name}, parts", f"--workers={WORKERS}", "--seed=0")


def _run(source: Path, name: str, work: Path, settings: Mapping[str, str]) -> Row:
    """Train with the code in `source`."""
    parts, folder = _split(name, work, is_video=name == clip_sets.ACTIONS), work / "run"
    workload = "tclsta" if name == clip_sets.ACTIONS else WORKLOAD
    options = [f"--workload={workload}", "--preset=pretrained", f"--workers={WORKERS}", f"--data=files={parts}"]
    options += [f"--set=workload.{key}={value}" for key, value in settings.items()]
    options.append(f"--rounds={settings.get('rounds', _RELEASED_ROUNDS[workload])}")
    run, cpu_s = time_run(source, options, folder)
    products = _count_products(folder / "runs/timed") * sum(file.is_file() for file in parts.glob("*/*/**/*"))
    return {
        "run_cpu_s": cpu_s,
        "products": products,
        "run_of_peak": products / cpu_s / measure_peak(),
        "accuracy": run.rounds[-1]["accuracy"],
    }


def _count_products(run: Path) -> float:
    """Those of the backbone for one example."""
    results = (event.result_received.metrics for event in read_events(run / EVENTS_FILE))
    counted = next(values for values in results if metrics.BACKBONE_EXAMPLES in values)
    return counted[f"{metrics.OPS_DENSE}/{metrics.BACKBONE}"] / counted[metrics.BACKBONE_EXAMPLES]


@cache
def _warm_up(source: Path, work: Path) -> Row:
    """A tiny run, which compiles the kernels."""
    return _run(source, "digits", work, {"backbone": write_tiny_backbone(work), "rounds": "1"})


def _time_run(version: str, name: str, work: Path, quick: bool) -> Row:
    source = unpack_release(RELEASE, work) if version == RELEASE else ROOT
    tiny = _warm_up(source, work)
    settings = _RELEASED_VIDEO_SETTINGS if name == clip_sets.ACTIONS and version != RELEASE else {}
    return tiny if quick else _run(source, name, work, settings)


def measure_runs(name: str, ledger: Ledger, work: Path, quick: bool) -> list[Row]:
    """The rows of both versions on a data set. With `quick`, they are those of a tiny run."""
    return [
        ledger.once({"set": name, "code": code}, partial(_time_run, code, name, work, quick), needed=True)
        for code in (RELEASE, "today")
    ]


def list_targets(rows: Sequence[Row]) -> Iterator[Row]:
    """The targets of runs and memory. One without rows was not measured."""
    for name, least in _LEAST_SPEEDS.items():
        cpu_s = {row["code"]: row["run_cpu_s"] for row in rows if row.get("set") == name}
        speed = cpu_s[RELEASE] / cpu_s["today"] if cpu_s else None
        yield must(f"{name}: speed of a whole run over version 0.3", speed, ">=", least)
    peak_mib = next((row["worker_peak_mib"] for row in rows if "worker" in row), None)
    yield must("peak MiB of a TCLSTA worker with --serve", peak_mib, "<=", _MAX_WORKER_MIB)


def _serve_while_training(work: Path, quick: bool) -> Row:
    """A worker trains twice. The second time it has new clips, and predicts with the first model all along.

    Other workers take part, because one alone has no round of sums, which needs the most memory.
    """
    parts, folder = _split(clip_sets.DIGITS if quick else clip_sets.ACTIONS, work, is_video=True), work / "serving"
    environment, clips, port = empty_caches(folder), folder / "clips", free_port()
    settings = {"workload.backbone": write_tiny_backbone(work), "workload.size": "32"} if quick else {}
    run = neurofed.run_spec(
        "tclsta", preset="pretrained", workers=MIN_WORKERS, rounds=2, data="files", settings=settings
    )
    request = urllib.request.Request(f"http://127.0.0.1:{port}/predict", min(parts.rglob("*.mp4")).read_bytes())
    opener, answers = urllib.request.build_opener(urllib.request.ProxyHandler({})), list[bytes]()
    with contextlib.ExitStack() as stack:
        processes: list[ChildProcess] = []

        def start(*arguments: str) -> None:
            processes.append(ChildProcess(["neurofed", *arguments], folder / f"{len(processes)}.log", environment))
            stack.callback(processes[-1].kill)

        def wait_until(holds: Callable[[], object]) -> None:
            while not holds():
                for ended in (process for process in processes if not process.is_alive):
                    raise RuntimeError(f"a process has ended: {ended.last_words()}")
                time.sleep(_PREDICTION_INTERVAL_S)

        def predict() -> bool:
            with contextlib.suppress(OSError), opener.open(request) as response:  # it may not have a model yet
                answers.append(response.read())
            return bool(answers)

        def has_ended() -> bool:
            return all(is_over(known.state) for known in client.runs())

        address = folder / "address"
        start("server", "--listen=127.0.0.1:0", f"--out={folder}/runs", f"--address-file={address}")
        wait_until(address.exists)
        host = address.read_text().split()[0]
        shutil.copytree(parts / "worker-0", clips)
        start("worker", "join", host, f"--data=files={clips}", f"--serve={port}")
        for name in (f"worker-{WORKERS - n}" for n in range(1, MIN_WORKERS)):
            start("worker", "join", host, f"--data=files={parts / name}", f"--name={name}")
        wait_until(lambda: all(worker.has_said("joined the aggregator") for worker in processes[1:]))
        client = stack.enter_context(AggregatorClient(host))
        run_ids = [client.submit(run)]
        wait_until(has_ended)
        wait_until(lambda: neurofed.open_run(folder / "runs" / run_ids[0]).state != "completed" or predict())
        shutil.rmtree(clips)
        shutil.copytree(parts / "worker-1", clips)
        run_ids.append(client.submit(run))
        wait_until(lambda: (predict(), has_ended())[1])
        if (states := {neurofed.open_run(folder / "runs" / run_id).state for run_id in run_ids}) != {"completed"}:
            raise RuntimeError(f"expected completed runs, got {states}")
        return {"worker_peak_mib": peak_rss_bytes(processes[1].pid) / 2**20, "predictions": len(answers)}


def measure_memory(ledger: Ledger, work: Path, quick: bool) -> list[Row]:
    """The row of the worker's memory."""
    return [ledger.once({"worker": "TCLSTA with --serve"}, partial(_serve_while_training, work, quick), needed=True)]
