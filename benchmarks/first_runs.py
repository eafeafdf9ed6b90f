"""Whole first runs against those of version 0.5: the videos' default on 60 clips, and a round of super-resolution.

A run is `neurofed run` with five workers. Its CPU time is that of all its processes, with imports and conversions. The
caches of features and of converted networks are empty. Those of the hub and of compiled kernels are not. The videos are
six of each class of the exercises, with 20 test clips. Two classes are also enlarged to 1080p. Super-resolution has 100
photos of BSD200, and the preset `pretrained`. The versions take turns, once. A small image classifier also answers one
file from a cold start, beside its export in ONNX Runtime. With --quick, only this version runs, on tiny data.
"""

from __future__ import annotations

import shutil
import statistics
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from PIL import Image as Pillow
from support import imdn_source
from support.datasets import split_with_links
from support.results import finish, must

from benchmarks.pictures.shipped import read_photos
from benchmarks.pretrained.photos import WORKERS, PhotoSet
from benchmarks.support.ledger import Ledger, Row, make_parser
from benchmarks.support.versions import ROOT, time_command, time_run, unpack_release
from workloads.super_resolution.photos.images import Image, generate_leaves

RELEASE, TODAY = "4d13a6c4", "today"
VIDEOS, PHOTOS = "fused on 60 clips", "super-resolution, one round"
LARGE_VIDEOS = "fused on 12 clips in 1080p"
_CLIPS_OF_A_CLASS = {"train": 6, "test": 2}
_ONNX_SCRIPT = """
import sys, numpy, onnxruntime, PIL.Image
session = onnxruntime.InferenceSession(sys.argv[1])
image = PIL.Image.open(sys.argv[2]).convert("RGB")
print(session.run(None, {"images": numpy.asarray(image)[None]})[0].argmax())
"""


def prepare_videos(work: Path, *, large: bool = False) -> list[str]:
    """Write the workers' folders, and return the options of the run."""
    from support.large_videos import FULL_HD

    from benchmarks.real_video import clip_sets  # needs the extra video

    whole, chosen = clip_sets.unpack(clip_sets.EXERCISES, work), work / ("large clips" if large else "clips")
    copy = FULL_HD.enlarge if large else shutil.copyfile
    for part, count in _CLIPS_OF_A_CLASS.items():
        for label in sorted((whole / part).iterdir())[: 2 if large else None]:
            files = sorted(label.rglob("*.mp4"))
            (chosen / part / label.name).mkdir(parents=True, exist_ok=True)
            for file in files[:: len(files) // count][:count]:
                copy(file, chosen / part / label.name / f"{file.parent.name}-{file.name}")
    parts = split_with_links(chosen, work / f"{chosen.name}, parts", f"--workers={WORKERS}", "--seed=0")
    return ["--workload=tclsta", "--preset=fused", f"--data=files={parts}"]


def prepare_photos(work: Path, photos: Sequence[Image], *, quick: bool) -> list[str]:
    """As `prepare_videos`."""
    (folder := work / ("leaves" if quick else "photos")).mkdir(exist_ok=True)
    for number, photo in enumerate(photos):
        Pillow.fromarray(photo).save(folder / f"{number}.png")
    parts = split_with_links(folder, work / f"{folder.name}, parts", f"--workers={WORKERS}", "--seed=0")
    backbone = f"--set=workload.backbone={imdn_source.find_weights(work, quick=quick)}"
    return ["--workload=super-resolution", "--preset=pretrained", f"--data=files={parts}", backbone, "--rounds=1"]


def measure(source: Path, options: Sequence[str], work: Path) -> Row:
    """One run with the code in `source`."""
    run, cpu_s = time_run(source, [f"--workers={WORKERS}", *options], work / "run")
    final = run.report["final"]
    return {"run_cpu_s": cpu_s, "upload_mb": final["bytes_up"] / 1e6, "accuracy": final.get("accuracy")}


def measure_cold_start(work: Path) -> Row:
    """`neurofed predict` and a script of ONNX Runtime, each as a new process that answers one image."""
    digits = PhotoSet.unpack("digits", work)
    options = ["--workload=image-classification", "--preset=small", f"--data=files={digits.split(0)}", "--rounds=1"]
    run, _ = time_run(ROOT, [f"--workers={WORKERS}", *options], work / "run")
    image, models = digits.list_test().files[0], [work / f"small.{suffix}" for suffix in ("safetensors", "onnx")]
    for model in models:
        run.export(model)
    commands = (["-m", "neurofed", "predict", image, "--model", models[0]], ["-c", _ONNX_SCRIPT, models[1], image])
    turns = [[time_command([sys.executable, *command]) for command in commands] for _ in range(5)]
    ours_s, onnx_s = map(statistics.median, zip(*turns, strict=True))
    return {"ours_s": ours_s, "onnx_s": onnx_s, "speed_over_onnx": statistics.median(b / a for a, b in turns)}


def list_targets(ledger: Ledger) -> list[Row]:
    """The `must` rows."""
    videos = ledger.find({"variant": VIDEOS, "code": TODAY}) or {}
    return [must(f"{VIDEOS}: uploads, MB", videos.get("upload_mb"), "<=", 250)]


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    ledger = Ledger.open(options.keep)
    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        tiny = prepare_photos(work, [generate_leaves(0, number, 128) for number in range(15)], quick=True)
        if options.quick:
            ledger.once({"variant": PHOTOS, "code": TODAY}, partial(measure, ROOT, tiny, work))
        else:
            sources = {RELEASE: unpack_release(RELEASE, work), TODAY: ROOT}
            for source in sources.values():
                measure(source, tiny, work)  # it compiles the kernels and the modules
            runs = {VIDEOS: prepare_videos(work), PHOTOS: prepare_photos(work, read_photos()[:100], quick=False)}
            runs[LARGE_VIDEOS] = prepare_videos(work, large=True)
            for name, run in runs.items():
                for code, source in sources.items():
                    ledger.once({"variant": name, "code": code}, partial(measure, source, run, work))
            ledger.once({"variant": "predict from a cold start", "code": TODAY}, partial(measure_cold_start, work))
    finish("first_runs", options, [0], ledger.everything(), list_targets(ledger))


if __name__ == "__main__":
    main()
