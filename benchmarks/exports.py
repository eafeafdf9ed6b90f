"""How well exports to ONNX agree with `predict` on real files, and their time. It takes about 6 CPU minutes.

Each model trains for one round on a few examples, so the rows show agreement and not accuracy. Both sides read each
test file in turn, on one thread, and times are CPU times. With --quick, the files are generated and the backbones tiny.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path

import torch
from PIL import Image
from support.archives import extract_archive
from support.places import data_folder
from support.results import finish, must
from support.tiny_xclip import write_tiny_xclip

import neurofed
from benchmarks.pretrained import federation
from benchmarks.real_video.clip_sets import DIGITS, EXERCISES, unpack
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, summarise
from neurofed.api import trained_model
from neurofed.api.exporting import write_onnx
from workloads.readers.exported.classifying import classify_file
from workloads.readers.exported.graph import Graph
from workloads.super_resolution.photos.images import generate_leaves

_PHOTOS = "photos"
_VARIANTS = {
    "images, pretrained": ("image-classification", "pretrained", 0.01),
    "images, tiny": ("image-classification", "tiny", 0.01),
    "videos, fine-tuned": ("tclsta", "fine-tuned", 1.0),
    "videos, fused": ("tclsta", "fused", 1.0),
    "videos, kinetics": ("tclsta", "kinetics", 5.0),
}
"""The workload and the preset, and the largest difference in points that is allowed."""
_TRAINING_FILES = {"*.jpg": 60, "*.mp4": 16}
_TEST_FILES = {"*.jpg": 200, "*.mp4": 30}


def unpack_photos(work: Path, *, quick: bool) -> Path:
    """A folder with `train` and `test`. It is unpacked once."""
    folder = work / _PHOTOS
    if quick:
        for number in range(16):
            file = folder / ("train", "test")[number % 2] / "ab"[number // 8] / f"{number}.jpg"
            file.parent.mkdir(parents=True, exist_ok=True)
            Image.fromarray(generate_leaves(0, number, 48)).save(file)
    elif not folder.exists():
        extract_archive(data_folder() / "images/trashnet.tar.gz", folder)
    return folder


def select_files(folder: Path, pattern: str, count: int) -> list[Path]:
    """At most so many files, evenly spread over the sorted ones."""
    files = sorted(folder.rglob(pattern))
    return [files[number * len(files) // count] for number in range(count)] if len(files) > count else files


def _measure(workload: str, preset: str, source: Path, work: Path, settings: Mapping[str, str]) -> Row:
    pattern, parts = "*.mp4" if workload == "tclsta" else "*.jpg", work / workload
    if not parts.exists():
        for number, file in enumerate(select_files(source / "train", pattern, _TRAINING_FILES[pattern])):
            link = parts / "worker-0" / file.relative_to(source).parts[1] / f"{number}{file.suffix}"
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(file)
    changed = {f"workload.{name}": value for name, value in settings.items()}
    spec = neurofed.run_spec(workload, preset=preset, workers=1, rounds=1, data="files", settings=changed)
    run = federation.simulate(spec, parts, work / "runs" / preset)
    model = trained_model.load_from_run(preset, run.folder.parent)
    export = write_onnx(model, work / f"{preset}.onnx")
    predictor, graph = model.predictor(), Graph(export.folder / "model.onnx", threads=1)
    files = select_files(source / "test", pattern, _TEST_FILES[pattern])
    differences, same, predict_s, export_s = [], [], [], []
    for file in [files[0], *files]:  # the first one warms both sides up
        began_s = time.process_time()
        ours = list(predictor.predict_timeline(file))
        predict_s.append((middle_s := time.process_time()) - began_s)
        theirs = list(classify_file(graph, file))
        export_s.append(time.process_time() - middle_s)
        for prediction, answer in zip(ours, theirs, strict=True):
            scores = dict(prediction.scores)
            differences += [abs(one["confidence"] - scores[one["class"]]) for one in answer["classes"]]
            same.append(prediction.label == answer["classes"][0]["class"])
    return {
        "files": len(files),
        "same_class": sum(same) / len(same),
        "difference_points": 100 * max(differences),
        "predict_s": sum(predict_s[1:]) / len(files),
        "export_s": sum(export_s[1:]) / len(files),
        "time_ratio": sum(export_s[1:]) / sum(predict_s[1:]),
        "graph_bytes": (export.folder / "model.onnx").stat().st_size,
    }


def _choose_tiny_settings(preset: str, work: Path) -> dict[str, str]:
    settings = {} if preset == "tiny" else {"backbone": federation.write_tiny_backbone(work)}
    if preset == "fused":
        settings["frozen_backbone"] = settings["backbone"]
    if preset == "kinetics":
        settings["frozen_backbone"] = str(write_tiny_xclip(work))
    return settings


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    torch.set_num_threads(1)
    ledger = Ledger.open(options.keep)
    with federation.open_work_folder(options.keep) as work:
        photos = unpack_photos(work, quick=options.quick)
        clips = unpack(DIGITS if options.quick else EXERCISES, work)
        for variant, (workload, preset, _) in _VARIANTS.items():
            settings = _choose_tiny_settings(preset, work) if options.quick else {}
            source = clips if workload == "tclsta" else photos
            ledger.once({"variant": variant, "seed": 0}, partial(_measure, workload, preset, source, work, settings))
    rows, targets = ledger.everything(), []
    for variant, (workload, _, limit) in _VARIANTS.items():
        difference = mean_of(rows, variant, "difference_points")
        targets.append(must(f"{variant}: largest difference in a confidence, points", difference, "<=", limit))
        if workload == "tclsta":
            ratio = mean_of(rows, variant, "time_ratio")
            targets.append(must(f"{variant}: time for a clip, over that of predict", ratio, "<=", 2.5))
    finish("exports", options, (0,), summarise(rows), targets, ("onnxruntime", "pillow"))


if __name__ == "__main__":
    main()
