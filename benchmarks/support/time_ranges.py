"""Time ranges of long recordings, for `benchmarks.own_data`: their accuracy beside clips, and what one costs."""

from __future__ import annotations

import csv
import json
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.pretrained.federation import describe_run, simulate
from benchmarks.support.archives import extract_archive
from benchmarks.support.common import data_folder, must
from benchmarks.support.datasets import split_with_links
from benchmarks.support.media import Row, write_clip

_RATE = 25
_PIECE_S = 10
_READ_RANGES = """
import json, statistics, sys, time
from pathlib import Path
from workloads.data.video_stream import import_av
from workloads.data.videos import read_frames

def read_mb(name):
    return int(Path("/proc/self/status").read_text().partition(name)[2].split()[0]) * 1024 / 1e6

import_av()
before_mb, times_s = read_mb("VmRSS:"), []
for path in sys.argv[1:]:
    began_s = time.process_time()
    read_frames(Path(path), 8, 160, following=1, colour=True)
    times_s.append(time.process_time() - began_s)
print(json.dumps([statistics.median(times_s), read_mb("VmHWM:") - before_mb]))
"""
"""Runs in a new process, whose peak memory is that of reading. Only decoding counts: features cost the same anyway."""


def measure_time_ranges(folder: Path, seeds: Sequence[int], *, quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and their targets. With `quick`, or without weizmann9 in NEUROFED_DATA, there is no accuracy."""
    piece = write_clip(folder / "piece.mp4", "libx264", (640, 360), _PIECE_S, rate=_RATE, key_frames=2 * _RATE)
    if quick:
        costs = [_compare_lengths(piece, "mp4", 20, turns=1)]
    else:
        costs = [_compare_lengths(piece, ending, 360, turns=5) for ending in ("mp4", "mkv", "ts")]
    scores, difference = [], None
    archive = data_folder() / "video/weizmann9.tar"
    if archive.is_file() and not quick:
        extract_archive(archive, folder)
        join_clips(folder / "weizmann9", folder / "joined")
        scores = _compare_accuracy(folder, seeds)
        difference = 100 * abs(statistics.mean(row["accuracy_ranges"] - row["accuracy_clips"] for row in scores))
    longer = "a time range of a ten times as long recording"
    musts = [
        must("weizmann9 as time ranges and as clips: difference in points", difference, "<=", 2.0),
        must(f"{longer}, ratio of CPU time", max(row["cpu_ratio"] for row in costs), "<=", 1.5),
        must(f"{longer}, ratio of memory", max(row["memory_ratio"] for row in costs), "<=", 1.5),
    ]
    return [*scores, *costs], musts


def join_clips(source: Path, target: Path) -> None:
    """Join SPLIT/CLASS/PERSON/CLIP into a recording for each person, and write the table of their ranges.

    The recordings are encoded again, and have key frames at fixed times, as those of a camera have.
    """
    import av

    clips = defaultdict(list)
    for path in sorted(source.glob("*/*/*/*.mp4")):
        clips[path.parent.name].append(path)
    target.mkdir()
    rows: list[Sequence[object]] = [("file", "start", "end", "label", "split")]
    for person, paths in clips.items():
        with av.open(str(target / f"{person}.mp4"), "w") as recording:
            stream: Any = recording.add_stream("libx264", _RATE, options={"crf": "10", "g": "50", "sc_threshold": "0"})
            stream.width = stream.height = 64
            frames = 0
            for path in paths:
                start_s = frames / _RATE
                with av.open(str(path)) as clip:
                    for frame in clip.decode(video=0):
                        planes: Any = frame.to_ndarray(format="yuv420p")
                        recording.mux(stream.encode(av.VideoFrame.from_ndarray(planes, "yuv420p")))
                        frames += 1
                rows.append((f"{person}.mp4", start_s, frames / _RATE, path.parts[-3], path.parts[-4]))
            recording.mux(stream.encode())
    with (target / "labels.csv").open("w", newline="") as file:
        csv.writer(file).writerows(rows)


def _compare_accuracy(folder: Path, seeds: Sequence[int]) -> list[Row]:
    """`data split`, and the preset `pretrained` of `tclsta` with its defaults."""
    runs = {seed: describe_run("pretrained", seed, {}, "tclsta") for seed in seeds}
    parts = {}
    for seed, run in runs.items():  # all splits come first, because a new link to a file outdates its cached features
        for form, name in (("clips", "weizmann9"), ("ranges", "joined")):
            options = (f"--workers={run.workers}", f"--seed={seed}")
            parts[seed, form] = split_with_links(folder / name, folder / f"{form}-of-{seed}", *options)
    rows: dict[int, Row] = {seed: {"videos": "weizmann9", "seed": seed} for seed in seeds}
    for (seed, form), split in parts.items():
        rows[seed][f"accuracy_{form}"] = simulate(runs[seed], split, folder / "run").report["final"]["accuracy"]
    return list(rows.values())


def _compare_lengths(piece: Path, ending: str, short_s: int, *, turns: int) -> Row:
    """Nine ranges of 2 s, spread over a recording and over a ten times as long one: medians of interleaved turns."""
    recordings = {length_s: _repeat_piece(piece, ending, length_s) for length_s in (short_s, 10 * short_s)}
    results = defaultdict(list)
    for length_s, path in [*recordings.items()] * turns:
        starts_s = [length_s * number // 9 // _PIECE_S * _PIECE_S + 3 for number in range(9)]
        command = [sys.executable, "-c", _READ_RANGES, *(f"{path}#t={start_s},{start_s + 2}" for start_s in starts_s)]
        results[length_s].append(json.loads(subprocess.check_output(command)))
    for path in recordings.values():
        path.unlink()
    cpu_s = [statistics.median(time_s for time_s, _ in found) for found in results.values()]
    memory_mb = [statistics.median(size_mb for _, size_mb in found) for found in results.values()]
    return {
        "recording": f"{ending}, 640x360, {short_s} s and {10 * short_s} s",
        "cpu_s": cpu_s[0],
        "cpu_ratio": cpu_s[1] / cpu_s[0],
        "added_mb": memory_mb[0],
        "memory_ratio": memory_mb[1] / memory_mb[0],
    }


def _repeat_piece(piece: Path, ending: str, length_s: int) -> Path:
    """A long recording without the time for encoding it."""
    import av

    path = piece.with_name(f"recording-{length_s}.{ending}")
    with av.open(str(path), "w") as recording:
        stream: Any = None
        for start_s in range(0, length_s, _PIECE_S):
            with av.open(str(piece)) as source:
                stream = stream or recording.add_stream_from_template(source.streams.video[0])
                packet: Any
                for packet in source.demux(video=0):
                    if packet.size:
                        packet.pts += int(start_s / packet.time_base)
                        packet.dts += int(start_s / packet.time_base)
                        packet.stream = stream
                        recording.mux(packet)
    return path
