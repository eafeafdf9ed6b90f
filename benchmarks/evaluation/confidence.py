"""Whether the confidence of the presets `pretrained` is their accuracy."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import torch

from benchmarks.fine_tuning.runs import unpack_signs
from benchmarks.pretrained.federation import WORKLOAD, describe_run, simulate, write_tiny_backbone
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.real_video import clip_sets
from benchmarks.support.ledger import Row
from neurofed.local_fleet import TEST_FOLDER
from workloads.own_data import Example, OwnData
from workloads.task import evaluation_mode

_MAX_TEST_FILES = 2000
_BINS = 10


class LabelledSet(NamedTuple):
    """A folder `{train,test}/CLASS/...`, and the workload that learns it."""

    name: str
    folder: Path
    workload: str = WORKLOAD
    settings: Mapping[str, str] = {}


def unpack_sets(work: Path, *, quick: bool) -> list[LabelledSet]:
    """The data sets. With `quick`, digits and a tiny backbone stand in."""
    if quick:
        settings = {"backbone": write_tiny_backbone(work), "size": "16", "stages": "2"}
        return [LabelledSet("digits", PhotoSet.unpack("digits", work).folder, settings=settings)]
    signs = unpack_signs(work)
    return [
        LabelledSet("Office-31 (128 px), webcam", PhotoSet.unpack("office31", work).folder / "webcam"),
        LabelledSet("GTSRB (32 px, JPEG), 3000 images", signs.folder),
        LabelledSet("blood cells", PhotoSet.unpack("blood", work).folder),
        LabelledSet("JHMDB (128 px), split 1", clip_sets.unpack(clip_sets.FILMS, work), "tclsta"),
        # The method was fixed before its confidence on these was first measured
        LabelledSet("trashnet", PhotoSet.unpack("trashnet", work).folder),
        LabelledSet("steel", PhotoSet.unpack("steel", work).folder),
        LabelledSet("Office-31 (128 px), amazon", PhotoSet.unpack("office31", work).folder / "amazon"),
    ]


def measure_confidence(data: LabelledSet, parts: Path, seed: int) -> Row:
    """Simulate a default run on the workers' folders, and apply its model to the test files."""
    with tempfile.TemporaryDirectory() as runs:
        run = simulate(describe_run("pretrained", seed, data.settings, data.workload), parts, Path(runs) / "run")
        scores = _score(run.task(), run.model(), data.folder / TEST_FOLDER)
        return {**scores, "kept_round": run.report["final"]["round"]}


def _score(task: Any, model: torch.nn.Module, folder: Path) -> Row:
    files = sorted(path.relative_to(folder) for path in folder.rglob("*.*") if path.is_file())
    files = files[:: 1 + len(files) // _MAX_TEST_FILES]
    task.use_own_data(OwnData(folder, [Example(str(file), file.parts[0], held_out=True) for file in files]))
    with evaluation_mode(model):
        batches = [(model(batch.inputs), batch.targets) for batch in task.test_batches()]
    logits, labels = map(torch.cat, zip(*batches, strict=True))
    confidences, answers = logits.softmax(1).max(1)
    is_correct = (answers == labels).float()
    bins = (confidences * _BINS).long().clamp_max(_BINS - 1)
    return {
        "accuracy": float(is_correct.mean()),
        "mean_confidence": float(confidences.mean()),
        "expected_calibration_error": float(bins.bincount(confidences - is_correct).abs().sum() / len(labels)),
    }
