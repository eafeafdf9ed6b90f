"""The whole command `neurofed predict` on a folder of photos, beside programs that run its export."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from PIL import Image
from support.results import Row

import neurofed
from benchmarks import exports
from benchmarks.inference import peer_command
from benchmarks.inference.runtimes import OURS, RUNTIMES_FOLDER, compare, list_float_peers
from benchmarks.pretrained import federation
from benchmarks.support.builds import list_levels
from benchmarks.support.commands import time_command
from benchmarks.support.snn.timing import Timing
from neurofed.api import trained_model
from neurofed.api.exporting import write_onnx
from workloads.prediction import model_file

MAX_LOST_ACCURACY = 0.02
"""A peer keeps the quality if its accuracy is at most this much below ours."""
_TRAINING_PHOTOS = 120
_WITH_BUILD = "from neuro_engine.kernels import build; build.level = lambda: {!r}; import neurofed.__main__"


def write_model(work: Path, *, quick: bool) -> None:
    """Train the preset `pretrained` for one round, and export it."""
    source = exports.unpack_photos(work, quick=quick)
    for file in exports.select_files(source / "train", "*.jpg", _TRAINING_PHOTOS):
        (folder := work / "parts" / "worker-0" / file.parent.name).mkdir(parents=True, exist_ok=True)
        shutil.copy(file, folder)
    settings = {"workload.backbone": federation.write_tiny_backbone(work)} if quick else {}
    spec = neurofed.run_spec(
        "image-classification", preset="pretrained", workers=1, rounds=1, data="files", settings=settings
    )
    run = federation.simulate(spec, work / "parts", work / "runs" / "photos")
    model = trained_model.load_from_run("photos", run.folder.parent)
    write_onnx(model, work / "classifier.onnx")
    model_file.write(model, work / "classifier.safetensors")


def measure_folder(level: str, count: int, size: tuple[int, int] | None, work: Path, *, rounds: int) -> list[Row]:
    """The rows for so many test photos, as they are or scaled to this width and height."""
    shutil.rmtree(folder := work / "folder", ignore_errors=True)
    folder.mkdir()
    originals = exports.select_files(exports.unpack_photos(work, quick=False) / "test", "*.jpg", count)
    for number, file in enumerate(originals):
        if size:
            Image.open(file).resize(size).save(folder / f"{number:03}.jpg", quality=90)
        else:
            shutil.copy(file, folder / f"{number:03}.jpg")
    model = work / "classifier.safetensors"
    settings = trained_model.read(model).settings
    start = ["-m", "neurofed"] if level == list_levels()[0] else ["-c", _WITH_BUILD.format(level)]
    commands = {OURS: [*start, "predict", folder, "--model", model, "--json"]}
    for runtime, kind in list_float_peers(level):
        arguments = runtime, kind, work / "classifier.onnx", str(settings.size), folder
        commands[f"{runtime}, {kind}"] = [peer_command.__file__, *arguments]
    paths = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(RUNTIMES_FOLDER))))
    variables = {**os.environ, "OMP_NUM_THREADS": "1", "PYTHONPATH": paths}
    timings = {name: Timing() for name in commands}
    for _ in range(rounds):
        for name, command in commands.items():
            with (work / f"{name}.txt").open("w") as output:
                options = {"env": variables, "stdout": output, "stderr": subprocess.DEVNULL}
                timings[name].cpu_s.append(time_command([sys.executable, *command], **options))
    classes, qualities = sorted({file.parent.name for file in originals}), {}
    for name in commands:
        lines = (work / f"{name}.txt").read_text().splitlines()
        labels = [json.loads(line)["classes"][0]["class"] if name == OURS else classes[int(line)] for line in lines]
        right = sum(label == file.parent.name for label, file in zip(labels, originals, strict=True))
        qualities[name] = {"accuracy": right / len(labels)}
    least = qualities[OURS]["accuracy"] - MAX_LOST_ACCURACY
    return compare(timings, qualities, lambda row: row["accuracy"] >= least)
