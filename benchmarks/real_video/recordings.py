"""The preset `fine-tuned` on video as people record it: in colour, with overlays, and with slow actions.

The exercises are ten classes of UCF101, and other people are in the test. Bars, a time stamp or a logo are added only
to the test clips, and are compared with the same clips encoded again without them. The slow gestures are those of MSR
Action3D with blended frames between theirs, in training and in the continuous video. A seed takes 25 CPU minutes.
The best worker alone is found as for the gestures, in the parts of the first seed.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import av
import cv2
import numpy as np
from support.datasets import split_with_links
from support.grey_videos import RATE, write_grey
from support.results import must

from benchmarks.pretrained.federation import describe_run, simulate
from benchmarks.pretrained.photos import WORKERS
from benchmarks.real_video import clip_sets
from benchmarks.real_video.clip_sets import EXERCISES, GESTURES
from benchmarks.real_video.disturbances import read_grey, resample
from benchmarks.real_video.gestures import OURS, find_actions, measure_alone, open_model, score_folder
from benchmarks.support.ledger import Ledger, Row, mean_of, subtract
from workloads.readers.events.frames import Floats
from workloads.tclsta import WORKLOAD

PLAIN, SLOW = "encoded again", "five times slower"
_SLOWNESS = 5


def _add_bars(clip: Floats, _rate: float, _start_s: float) -> Floats:
    """A picture of 4:3 in a frame of 16:9."""
    width = round(clip.shape[2] / 12) * 2
    return np.pad(clip, ((0, 0), (0, 0), (width, width)))


def _add_stamp(clip: Floats, rate: float, start_s: float) -> Floats:
    frames = clip.astype(np.uint8)
    for number, frame in enumerate(frames):
        minutes, seconds = divmod(int(start_s + number / rate), 60)
        for level, thickness in ((0, 2), (255, 1)):
            cv2.putText(frame, f"14:{minutes:02}:{seconds:02}", (4, 12), cv2.FONT_HERSHEY_PLAIN, 0.8, level, thickness)
    return frames.astype(np.float32)


def _add_logo(clip: Floats, _rate: float, _start_s: float) -> Floats:
    frames = clip.astype(np.uint8)
    for frame in frames:
        cv2.putText(frame, "TV", (frame.shape[1] - 26, 18), cv2.FONT_HERSHEY_PLAIN, 1, 255, 2)
    return frames.astype(np.float32)


OVERLAYS: Mapping[str, Callable[[Floats, float, float], Floats]] = {
    PLAIN: lambda clip, _rate, _start_s: clip,
    "bars": _add_bars,
    "a time stamp": _add_stamp,
    "a logo": _add_logo,
}


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Measure what the ledger does not have yet."""
    if quick:
        return [], []
    rows = []
    for seed in seeds:
        run = work / "runs" / f"exercises-{seed}"
        jobs = {OURS: partial(_train_on_exercises, work, seed, run)}
        jobs |= {name: partial(_score_overlay, name, run, work) for name in OVERLAYS}
        for variant, job in jobs.items():
            rows.append(ledger.once({"variant": variant, "set": EXERCISES, "seed": seed}, job, needed=True))
    rows += measure_alone(ledger, EXERCISES, split_exercises(work, seeds[0]), seeds)
    for seed in seeds:
        key = {"variant": SLOW, "set": GESTURES, "seed": seed}
        rows.append(ledger.once(key, partial(_find_slow_gestures, work, seed), needed=True))
    return rows, _list_targets(rows)


def split_exercises(work: Path, seed: int) -> Path:
    """The workers' parts. The people's numbers begin anew in each class."""
    options = (f"--workers={WORKERS}", f"--seed={seed}", "--read=sessions=per-class")
    return split_with_links(clip_sets.unpack(EXERCISES, work), work / f"{EXERCISES}, {seed}", *options)


def _train_on_exercises(work: Path, seed: int, run: Path) -> Row:
    parts = split_exercises(work, seed)
    report = simulate(describe_run(OURS, seed, {}, WORKLOAD.name), parts, run).report
    return {**score_folder(*open_model(run), parts / "test"), "round_0": report["initial"]["accuracy"]}


def _score_overlay(name: str, run: Path, work: Path) -> Row:
    def write(source: Path, target: Path) -> None:
        with av.open(str(source)) as file:
            rate = file.streams.video[0].average_rate or RATE
        start_s = zlib.crc32(str(source.parts[-3:]).encode()) % 300_000 / 100
        write_grey(target, OVERLAYS[name](read_grey(source), float(rate), start_s), rate)

    return score_folder(*open_model(run), _copy_clips(work / EXERCISES / "test", work / "overlaid" / name, write))


def _find_slow_gestures(work: Path, seed: int) -> Row:
    def write(source: Path, target: Path) -> None:
        write_grey(target, resample(read_grey(source), _SLOWNESS * RATE))

    clips = _copy_clips(clip_sets.unpack(GESTURES, work), work / SLOW / GESTURES, write)
    parts, run = clip_sets.give_each_person_a_worker(clips, work / SLOW / "people"), work / "runs" / f"slow-{seed}"
    report = simulate(describe_run(OURS, seed, {}, WORKLOAD.name), parts, run).report
    return {"accuracy": report["final"]["accuracy"], **find_actions(run, work / SLOW, _SLOWNESS)}


def _copy_clips(source: Path, target: Path, write: Callable[[Path, Path], None]) -> Path:
    if not target.exists():
        unfinished = target.with_suffix(".partial")
        for file in sorted(source.rglob("*.mp4")):
            write(file, unfinished / file.relative_to(source))
        unfinished.rename(target)
    return target


def _list_targets(rows: Sequence[Row]) -> list[Row]:
    mean = partial(mean_of, rows)
    targets = [must(f"{EXERCISES}, {OURS}, accuracy", mean(OURS), ">=", 0.76)]
    for name in OVERLAYS:
        if name != PLAIN:
            targets.append(must(f"{EXERCISES}, loss by {name}", subtract(mean(PLAIN), mean(name)), "<=", 0.02))
    return [*targets, must(f"{GESTURES}, {SLOW}, F1 of the actions in a continuous video", mean(SLOW, "f1"), ">=", 0.8)]
