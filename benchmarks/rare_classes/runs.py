"""Whole runs on photos, and on generated images of sound and cracked parts."""

from __future__ import annotations

import contextlib
import io
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import numpy as np
from PIL import Image

import neurofed
from benchmarks.pretrained.photos import PhotoSet
from neurofed.cli import cli

_OF_WORKER = {"sound": 60, "cracked": 3}
_WORKERS, _SCORED = 3, 50
_TINT = np.array([11, 0, -11])
"""What a crack adds to the colours. The noise of a pixel has 30 levels."""


class RunData(NamedTuple):
    """The folder of the workers' folders, and images that no run sees."""

    parts: Path
    test: Path


def split_photos(photos: PhotoSet, seed: int) -> RunData:
    """Five workers share the training photos."""
    return RunData(photos.split(seed), photos.folder / "test")


def write_cracks(folder: Path, seed: int) -> RunData:
    """Three workers have few cracked parts. Half of the test images show one."""
    rng = np.random.default_rng(seed)
    folders = {f"parts/worker-{worker}": _OF_WORKER for worker in range(_WORKERS)}
    for part, counts in {**folders, "new": dict.fromkeys(_OF_WORKER, _SCORED)}.items():
        for label, count in counts.items():
            (target := folder / part / label).mkdir(parents=True)
            for _ in range(count):
                pixels = rng.normal(128 + _TINT * (label == "cracked"), 30, (8, 8, 3)).clip(0, 255).astype(np.uint8)
                image = Image.fromarray(pixels).resize((32, 32), Image.Resampling.NEAREST)
                image.save(target / f"x{rng.integers(1 << 30):x}.png")
    return RunData(folder / "parts", folder / "new")


def train_and_score(data: RunData, out: Path, preset: str, settings: Mapping[str, str], seed: int) -> dict[str, float]:
    """Simulate a run as a user does. The accuracy is that on classes as uneven as the workers'."""
    name = f"run-{len(list(out.glob('*')))}"
    command = f"simulate --workload image-classification --preset {preset} --seed {seed} --processes 1 --no-trace"
    arguments = [*command.split(), f"--data=own={data.parts}", f"--out={out}", f"--run-id={name}"]
    arguments += [f"--set=workload.{key}={value}" for key, value in settings.items()]
    with contextlib.suppress(SystemExit), contextlib.redirect_stdout(io.StringIO()):
        cli(arguments, standalone_mode=False)
    result = neurofed.evaluate(data.test, run=name, out=out).to_json()
    sizes = Counter(file.parent.name for file in data.parts.glob("worker-*/*/*"))
    correct = sum(sizes[row["name"]] * row["recall"] for row in result["by_class"])
    return {"balanced_accuracy": result["balanced_accuracy"], "accuracy": correct / sizes.total()}
