"""Exports, `data check` and a repeated run, each as a whole command beside what it cannot beat, or beside version 0.10.

Times are CPU times of processes with one thread. The commands of a row take turns, and the row has the median ratio.
The second input of each kind had no part in the tuning. It takes about 10 CPU minutes, and needs git's history.
With --quick, the files are generated and the backbone is tiny.
"""

from __future__ import annotations

import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import cycle, islice
from pathlib import Path

import numpy as np
from PIL import Image
from support.archives import extract_archive
from support.places import data_folder
from support.releases import unpack_release
from support.results import Row, finish, must, parse_arguments

from benchmarks.exports import select_files
from benchmarks.pretrained.federation import write_tiny_backbone
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.real_video import clip_sets
from benchmarks.support.commands import empty_caches, time_command
from workloads.super_resolution.photos.images import generate_leaves

_RELEASE = "0.10.0"
_CLASSIFIER = "a photo in an exported classifier, over version 0.10"
_UPSCALER = "the exported upscaler, over `upscale`"
_CHECK = "`data check` on clips, over decoding them"
_SECOND_RUN = "a second run of `pretrained`, over the first"
_LIMITS = {_CLASSIFIER: 0.35, _UPSCALER: 1.5, _CHECK: 3.0, _SECOND_RUN: 0.4}
_DECODE = """
import pathlib, sys, av
for file in pathlib.Path(sys.argv[1]).rglob("*.mp4"):
    for frame in av.open(file).decode(video=0):
        pass
"""
Measure = Callable[[], float]


def run_python(*arguments: object, work: Path, variables: Mapping[str, str] = os.environ) -> float:
    """The CPU seconds of a command."""
    command = [sys.executable, *map(str, arguments)]
    return time_command(command, cwd=work, env={**variables, "OMP_NUM_THREADS": "1"}, stderr=subprocess.DEVNULL)


def compare(ours: Measure, other: Measure, turns: int) -> Row:
    """`other` goes first in each turn."""
    others_s, ours_s = zip(*((other(), ours()) for _ in range(turns)), strict=True)
    ratio = statistics.median(a / b for a, b in zip(ours_s, others_s, strict=True))
    return {"ours_s": statistics.median(ours_s), "other_s": statistics.median(others_s), "ratio": ratio}


def copy_some(source: Path, pattern: str, count: int, target: Path) -> Path:
    """A folder of classes with at most so many of the files."""
    for number, file in enumerate(select_files(source, pattern, count)):
        (folder := target / file.relative_to(source).parts[0]).mkdir(parents=True, exist_ok=True)
        shutil.copy(file, folder / f"{number}{file.suffix}")
    return target


def measure_classifier(photos: Path, work: Path, options: list[str], turns: int) -> Row:
    """Both versions export a run of the old one. The time for a photo leaves out the start of the program."""
    (release := work / "release").mkdir()
    old = {**os.environ, "PYTHONPATH": str(unpack_release(_RELEASE, release))}
    neurofed = partial(run_python, "-m", "neurofed", work=work)
    neurofed("data", "split", photos, "parts", "--workers=2", variables=old)
    neurofed("simulate", "--data=parts", "--run-id=photos", *options, variables=old)
    neurofed("export", "photos", "--model=old.onnx", variables=old)
    neurofed("export", "photos", "--model=new.onnx")
    files = sorted(photos.glob("*/*"))

    def time_photo(name: str) -> float:
        predict = partial(run_python, f"{name}-onnx/predict.py", "--threads=1", work=work)
        return (predict(*files) - predict(files[0])) / (len(files) - 1)

    return compare(partial(time_photo, "new"), partial(time_photo, "old"), turns)


def write_mosaic(tiles: list[np.ndarray], side: int, path: Path) -> Path:
    """A photo of `side` by `side` tiles."""
    chosen = list(islice(cycle(tiles), side**2))
    rows = [np.concatenate(chosen[start : start + side], 1) for start in range(0, len(chosen), side)]
    Image.fromarray(np.concatenate(rows)).save(path, quality=92)
    return path


def measure_upscaler(photo: Path, work: Path, turns: int) -> Row:
    """Both write a PNG file."""
    run_python("-m", "neurofed", "upscale", "--onnx=default.onnx", work=work)

    def enlarge(*arguments: object) -> float:
        photo.with_name(f"{photo.stem}-x4.png").unlink(missing_ok=True)
        return run_python(*arguments, photo, work=work)

    exported = partial(enlarge, "default-onnx/predict.py", "--threads=1")
    return compare(exported, partial(enlarge, "-m", "neurofed", "upscale"), turns)


def measure_check(clips: Path, work: Path, turns: int) -> Row:
    """The check begins with empty caches."""

    def check() -> float:
        return run_python("-m", "neurofed", "data", "check", clips, work=work, variables=empty_caches(work / "caches"))

    return compare(check, partial(run_python, "-c", _DECODE, clips, work=work), turns)


def measure_second_run(photos: Path, work: Path, options: list[str], turns: int) -> Row:
    """Two real workers. The first run begins with empty caches, so it also converts the backbone."""
    run_python("-m", "neurofed", "data", "split", photos, "parts", "--workers=2", work=work)
    variables = empty_caches(work / "caches")
    train = partial(run_python, "-m", "neurofed", "run", "--data=parts", *options, work=work, variables=variables)

    def train_anew() -> float:
        empty_caches(work / "caches")
        shutil.rmtree(work / "runs", ignore_errors=True)
        return train()

    return compare(train, train_anew, turns)


def iter_jobs(work: Path, *, quick: bool) -> Iterator[tuple[str, str, Callable[..., Row]]]:
    """The subject, the input, and a function that takes a new folder and the number of turns."""
    options = [f"--set=workload.backbone={write_tiny_backbone(work)}"] if quick else []
    for name, count in {"digits": 40}.items() if quick else {"steel": 240, "trashnet": 1000}.items():
        photos = copy_some(PhotoSet.unpack(name, work).folder / "train", "*.*g", count, work / f"some-{name}")
        title = f"{len(list(photos.glob('*/*')))} photos of {name}"
        yield _CLASSIFIER, title, partial(measure_classifier, photos, options=options)
        yield _SECOND_RUN, title, partial(measure_second_run, photos, options=options)
    tiles = [generate_leaves(0, 0, 48)]
    if not quick:
        extract_archive(data_folder() / "sr/sr-train.tar.gz", work / "sr")
        images = (np.asarray(Image.open(file).convert("RGB")) for file in sorted(work.glob("sr/BSD200/*")))
        tiles = [image for image in images if image.shape[0] < image.shape[1]]
    for side in (1,) if quick else (4, 2):
        photo = write_mosaic(tiles, side, work / f"mosaic-{side}.jpg")
        yield _UPSCALER, "a photo of {} x {} pixels".format(*Image.open(photo).size), partial(measure_upscaler, photo)
    for name, count in (
        {clip_sets.DIGITS: 24}.items() if quick else {clip_sets.TOPICS: 30, clip_sets.EXERCISES: 200}.items()
    ):
        clips = copy_some(clip_sets.unpack(name, work) / "train", "*.mp4", count, work / f"some-clips-{count}")
        yield _CHECK, f"{len(list(clips.glob('*/*')))} clips of {name}", partial(measure_check, clips)


def main() -> None:
    """Run the benchmark."""
    options, rows = parse_arguments(__doc__), list[Row]()
    with tempfile.TemporaryDirectory() as folder:
        for subject, title, measure in iter_jobs(Path(folder), quick=options.quick):
            print(f"{subject}: {title} ...", flush=True)
            (work := Path(folder, f"row-{len(rows)}")).mkdir()
            rows.append({"subject": subject, "input": title, **measure(work=work, turns=1 if options.quick else 3)})
    targets = [must(f"{row['subject']}: {row['input']}", row["ratio"], "<=", _LIMITS[row["subject"]]) for row in rows]
    finish("whole_commands", options, (0,), rows, targets, ("av", "onnxruntime", "pillow"))


if __name__ == "__main__":
    main()
