"""What it takes to read large images and videos, for `benchmarks.own_data`. All files are generated."""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import shutil
import statistics
import struct
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image

from benchmarks.support.common import must
from benchmarks.support.fleet.processes import ChildProcess, free_port
from neurofed.client import AggregatorClient
from neurofed.events.summary import is_over
from neurofed.local_fleet import LocalFleet
from neurofed.options.spec import default_spec
from neurofed.storage.run_folder import REPORT_FILE
from workloads.tclsta.data.decoding import read_pairs

Row = dict[str, Any]
_IN_OPEN, _IN_ISDIR = 0x20, 0x40000000
_LIMIT_MB = 1000
_PNG_SIZES = {50: (8660, 5774), 108: (12000, 9000)}
_TIMEOUT_S = 900


def measure_media(folder: Path, *, quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and their targets. With `quick`, the 1080p clips are shorter."""
    lengths = [_compare_clip_lengths(folder, *form) for form in (("mpeg4", 320, 240), ("libx264", 640, 360))]
    clip = write_clip(folder / "1080p.mp4", "libx264", (1920, 1080), 1 if quick else 10, rate=30, key_frames=250)
    for index in range(6):
        (folder / "clips" / "ab"[index % 2]).mkdir(parents=True, exist_ok=True)
        shutil.copy(clip, folder / "clips" / "ab"[index % 2] / f"{index}.mp4")
    for index in range(40):
        (folder / "photos" / "ab"[index % 2]).mkdir(parents=True, exist_ok=True)
        Image.fromarray(_draw_scene(640, 480, index)).save(folder / "photos" / "ab"[index % 2] / f"{index}.jpg")
    first, second = (
        [
            _train(folder, "tclsta", "clips", f"clips-{n}"),
            _train(folder, "image-classification", "photos", f"photos-{n}"),
        ]
        for n in (1, 2)
    )
    uploads = list(_send_large_images(folder))
    survived = all(row["peak_mb"] <= _LIMIT_MB for row in uploads)
    answered = survived and all(row["status"] == 200 for row in uploads if row["megapixels"] == 50)
    handled = survived and all(row["status"] in (200, 422, 503) for row in uploads)
    opened_again = sum(row["opened"] for row in second)
    musts = [
        must("worker on six 1080p clips: peak memory, MB", first[0]["peak_mb"], "<=", 450.0),
        must("frames from an 80 s clip over an 8 s clip, CPU", max(row["ratio"] for row in lengths), "<=", 2.0),
        must("files that a second run opens, also only to read their size", opened_again, "==", 0),
        must("a PNG of 50 megapixels is answered by a worker with 1 GB", int(answered), "==", 1),
        must("a PNG of 108 megapixels is answered or refused by it", int(handled), "==", 1),
    ]
    return [*lengths, *first, *second, *uploads], musts


def _draw_scene(width: int, height: int, seed: int = 0) -> np.ndarray:
    small = np.random.default_rng(seed).integers(0, 256, (height // 20, width // 20, 3), np.uint8)
    return np.asarray(Image.fromarray(small).resize((width, height), Image.Resampling.BICUBIC))


def write_clip(path: Path, codec: str, size: tuple[int, int], seconds: int, *, rate: int, key_frames: int) -> Path:
    """A camera pans over a scene. `key_frames` is the distance between them, in frames."""
    import av

    planes = av.VideoFrame.from_ndarray(_draw_scene(*size), "rgb24").to_ndarray(format="yuv420p")
    options = {"g": str(key_frames), **({"preset": "superfast"} if codec == "libx264" else {})}
    with av.open(str(path), "w") as container:
        stream: Any = container.add_stream(codec, rate, options=options)
        stream.width, stream.height = size
        for index in range(rate * seconds):
            container.mux(stream.encode(av.VideoFrame.from_ndarray(np.roll(planes, 2 * index, 1), "yuv420p")))
        container.mux(stream.encode())
    return path


def _compare_clip_lengths(folder: Path, codec: str, width: int, height: int) -> Row:
    """CPU time for eight pairs of frames, with a key frame each second: medians of nine turns."""
    clips = {s: write_clip(folder / f"{s}.mp4", codec, (width, height), s, rate=25, key_frames=25) for s in (8, 80)}
    times_s: dict[int, list[float]] = {seconds: [] for seconds in clips}
    for seconds in [*clips] * 9:
        began_s = time.process_time()
        read_pairs(clips[seconds], 8)
        times_s[seconds].append(time.process_time() - began_s)
    short_s, long_s = map(statistics.median, times_s.values())
    return {"clip": f"{codec}, {width}x{height}", "cpu_s_8": short_s, "cpu_s_80": long_s, "ratio": long_s / short_s}


def _train(folder: Path, workload: str, data: str, name: str) -> Row:
    """Three rounds of the default preset on a new worker. Linux reports which of its files any process opens."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open(libc.inotify_init1(os.O_NONBLOCK), "rb", buffering=0) as events:  # noqa: PTH123
        if any(
            libc.inotify_add_watch(events.fileno(), bytes(path), _IN_OPEN) < 0 for path in (folder / data).iterdir()
        ):
            raise OSError(ctypes.get_errno(), "cannot watch the folder")
        with _run_worker(folder, name, workload, data, rounds=3) as worker:
            peak_mb = _read_peak_mb(worker)
        opened, content, start = set(), events.readall() or b"", 0
    while start < len(content):
        watch, mask, _, length = struct.unpack_from("iIII", content, start)
        start += 16 + length
        if not mask & _IN_ISDIR:
            opened.add((watch, content[start - length : start]))
    return {"run": name, "files": len([*(folder / data).glob("*/*")]), "opened": len(opened), "peak_mb": peak_mb}


def _send_large_images(folder: Path) -> Iterator[Row]:
    """Each image twice. The limit is that of `--memory-limit-mib`, so the peak shows whether a container's holds."""
    address = f"127.0.0.1:{free_port()}"
    options = ("--serve", address, "--memory-limit-mib", str(_LIMIT_MB * 10**6 >> 20))
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with _run_worker(folder, "serving", "image-classification", "photos", *options, rounds=2) as worker:
        for megapixels, size in _PNG_SIZES.items():
            Image.new("RGB", size, "grey").save(folder / "large.png", compress_level=1)
            for attempt in (1, 2):
                try:
                    response = opener.open(f"http://{address}/predict", (folder / "large.png").read_bytes(), _TIMEOUT_S)
                except urllib.error.HTTPError as error:
                    response = error
                with response:
                    answer = {"status": response.status, "error": json.load(response).get("error", "")}
                yield {"megapixels": megapixels, "attempt": attempt, **answer, "peak_mb": _read_peak_mb(worker)}


@contextlib.contextmanager
def _run_worker(
    folder: Path, name: str, workload: str, data: str, *options: str, rounds: int
) -> Iterator[ChildProcess]:
    """Context manager: a process of `worker join` that has finished a run. All such workers share one cache."""
    run = default_spec()
    run.workload, run.data, run.workers, run.rounds = workload, data, 1, rounds
    environment = {**os.environ, "NEUROFED_EXAMPLE_CACHE": str(folder / "cache"), "NEUROFED_EXAMPLE_CACHE_MIB": ""}
    with LocalFleet("127.0.0.1:0", folder / name, folder / name / "logs", ()) as fleet:
        own = ("--data", f"{data}={folder / data}", "--state-dir", str(folder / name / "state"), "--threads", "1")
        command = ("neurofed", "worker", "join", fleet.address, "--name", "board", *own, *options)
        worker = ChildProcess(command, folder / name / "worker.log", environment)
        try:
            with AggregatorClient(fleet.address) as client:
                run_id, deadline_s = client.submit(run), time.monotonic() + _TIMEOUT_S
                while not is_over(next(entry.state for entry in client.runs() if entry.run_id == run_id)):
                    if not worker.is_alive or time.monotonic() > deadline_s:
                        raise RuntimeError(f"the worker does not finish: {worker.last_words()}")
                    time.sleep(0.5)
            report = json.loads((folder / name / run_id / REPORT_FILE).read_text())
            if report["exit_code"]:
                raise RuntimeError(f"the run failed: {report['reason']}")
            yield worker
        finally:
            worker.kill()


def _read_peak_mb(worker: ChildProcess) -> float:
    return int(Path(f"/proc/{worker.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6
