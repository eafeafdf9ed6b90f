"""`neurofed predict` on ten minutes of 720p with the preset `pretrained` of TCLSTA: CPU time and peak memory.

The model has one round on a few clips of weizmann9, because the time does not depend on what it has learned. These
clips last a second, so the timeline has ten times as many windows as with topics8. The video repeats a real clip of
1280x720 pixels, which x264 has encoded with its defaults.
"""

from __future__ import annotations

import json
import os
import resource
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import av
from support.places import data_folder
from support.results import must

from benchmarks.pretrained.federation import describe_run, simulate, write_tiny_backbone
from benchmarks.pretrained.photos import WORKERS
from benchmarks.real_video import clip_sets
from benchmarks.support.ledger import Ledger, Row
from neurofed.local_fleet import TEST_FOLDER

_SOURCE = "video/msvd_clips/UXs3eq68ZjE_250_255.avi"
_RATE, _VIDEO_S, _QUICK_VIDEO_S = 30, 600, 4


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The row and its targets."""

    def run() -> Row:
        clips = clip_sets.unpack(clip_sets.DIGITS if quick else clip_sets.ACTIONS, work)
        model = _train(clips, work / "long_video", seeds[0], quick=quick)
        stretch = _encode(min(clips.rglob("*.mp4")) if quick else data_folder() / _SOURCE, work / "stretch.mp4")
        return _predict(_repeat(stretch, work / "long.mp4", _QUICK_VIDEO_S if quick else _VIDEO_S), model)

    row = ledger.once({"variant": "timeline of a 720p video", "seed": seeds[0]}, run, needed=True)
    return [row], [
        must("predict on 10 minutes of 720p: CPU time over the video's length", row["cpu_per_video_s"], "<=", 1.0),
        must("predict on 10 minutes of 720p: peak memory, MiB", row["peak_mib"], "<=", 600.0),
    ]


def _train(clips: Path, folder: Path, seed: int, *, quick: bool) -> Path:
    """Train for a round, with one clip of each class on each worker and on the aggregator. Returns the run's folder."""
    shutil.rmtree(folder, ignore_errors=True)
    for source in clips.glob("*/*/"):
        owners = [TEST_FOLDER] if source.parent.name == "test" else [f"worker-{n}" for n in range(WORKERS)]
        files = sorted(source.rglob("*.mp4"))
        for owner, file in zip(owners, files[:: max(1, len(files) // len(owners))], strict=False):
            (folder / "parts" / owner / source.name).mkdir(parents=True)
            (folder / "parts" / owner / source.name / file.name).symlink_to(file)
    settings = {"backbone": write_tiny_backbone(folder), "size": "32"} if quick else {}
    simulate(describe_run("pretrained", seed, {"rounds": "1", **settings}, "tclsta"), folder / "parts", folder / "run")
    return folder / "run"


def _encode(clip: Path, path: Path) -> Path:
    with av.open(str(clip)) as source, av.open(str(path), "w") as target:
        stream: Any = target.add_stream("libx264", _RATE)
        stream.width, stream.height = source.streams.video[0].width, source.streams.video[0].height
        for frame in source.decode(video=0):  # a new frame has neither the time nor the type that it had in its file
            target.mux(stream.encode(av.VideoFrame.from_ndarray(frame.to_ndarray(format="yuv420p"), "yuv420p")))
        target.mux(stream.encode())
    return path


def _repeat(stretch: Path, path: Path, length_s: int) -> Path:
    """Write the packets of a video again and again. That takes no time to encode, and the usual time to decode."""
    with av.open(str(stretch)) as source, av.open(str(path), "w") as target:
        stream = source.streams.video[0]
        copy = target.add_stream_from_template(stream)
        packets = [packet for packet in source.demux(stream) if packet.size]
        for turn in range(length_s * _RATE // len(packets)):
            shift = turn * (stream.duration or 0)
            for old in packets:
                new = av.Packet(bytes(old))
                new.pts, new.dts, new.duration = (old.pts or 0) + shift, (old.dts or 0) + shift, old.duration
                new.time_base, new.is_keyframe, new.stream = old.time_base, old.is_keyframe, copy
                target.mux(new)
    return path


def _predict(video: Path, model: Path) -> Row:
    """The whole command with its start, in a process of its own that may use one core."""
    command = [sys.executable, "-m", "neurofed", "predict", str(video), "--run", str(model), "--json"]
    before, windows, peak_mib = resource.getrusage(resource.RUSAGE_CHILDREN), [], 0.0
    with subprocess.Popen(command, stdout=subprocess.PIPE, env={**os.environ, "OMP_NUM_THREADS": "1"}) as process:
        assert process.stdout
        os.sched_setaffinity(process.pid, {max(os.sched_getaffinity(0))})
        for line in process.stdout:
            windows.append(json.loads(line))
            # The peak of `getrusage` would include the memory of this process, from before the `exec`.
            peak_kib = Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()[:1]
            peak_mib = int(peak_kib[0]) / 1024 if peak_kib else peak_mib
    if process.returncode:
        raise RuntimeError(f"`neurofed predict` has ended with the code {process.returncode}")
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_s, video_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, windows[-1]["end_s"]
    return {
        "video_s": video_s,
        "megabits_per_s": video.stat().st_size * 8e-6 / video_s,
        "windows": len(windows),
        "predict_cpu_s": cpu_s,
        "cpu_per_video_s": cpu_s / video_s,
        "peak_mib": peak_mib,
    }
