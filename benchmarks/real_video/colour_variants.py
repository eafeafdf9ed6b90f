"""Would other images, more stages or attention raise the motion stream's accuracy on colour video?

Each variant trains as the preset `fine-tuned` does, with five workers in a plain FedAvg loop. No test clip is read: the
training clips of the exercises and of JHMDB are cross-validated in two folds, by person or source. All variants share
one reader, and see only the view with all changes. There is one seed. It takes about 65 CPU minutes.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import cv2
import numpy as np
import torch
from torch import Tensor

from benchmarks.pretrained.photos import WORKERS
from benchmarks.real_video import clip_sets
from benchmarks.real_video.clip_sets import EXERCISES, FILMS
from benchmarks.real_video.motion_twins import AttentiveStages, TwinTask, set_head, train_round
from benchmarks.support.ledger import Ledger, Row
from workloads.own_data import Array, Example, OwnData, format_class_names
from workloads.readers.clips.changes import STEPS_PER_INTERVAL, ChangeReader, saturate, select_strong
from workloads.readers.events.frames import Floats
from workloads.readers.motion.shake import ShakeTracker
from workloads.readers.videos import Bytes, VideoWindow
from workloads.task import evaluation_mode
from workloads.tclsta import WORKLOAD
from workloads.tclsta.fine_tuned.images import compose_images, vary_space, vary_time
from workloads.tclsta.fine_tuned.model import STAGES, MotionClassifier, MotionStages
from workloads.tclsta.settings import COLOURS, PRESETS


class Variant(NamedTuple):
    """How a motion stream differs from the preset's. Direction images come beside those of the intervals."""

    has_directions: bool = False
    stages: int = STAGES
    size: int = PRESETS["fine-tuned"].size
    attends: bool = False


PRESET = "the preset"
VARIANTS: Mapping[str, Variant] = {
    PRESET: Variant(),
    "direction images": Variant(has_directions=True),
    "three stages at 64 pixels": Variant(stages=3, size=64),
    "attention": Variant(attends=True),
    "direction images and three stages": Variant(has_directions=True, stages=3, size=64),
}
SETS = EXERCISES, FILMS
_FOLDS, _MAP_SIDE = 2, 72
_INTERVALS = PRESETS["fine-tuned"].frames
_ANGLES = 2 * np.pi * np.arange(COLOURS) / COLOURS
_LEAST_FLOW_PIXELS = 0.05
"""Added to the flow in each direction, so that a change without flow is grey."""


class DirectionReader(ChangeReader):
    """Reads one view (1, steps, 3, side, side), whose changes are divided among three directions of the flow."""

    def read_window(self, window: VideoWindow) -> Bytes:
        frames, changes = self._measure_changes(window)
        if not changes.any():
            return np.zeros((1, self.steps, COLOURS, self.side, self.side), np.uint8)
        saturated = saturate(changes[1:])
        strong = select_strong(saturated)
        maps = np.stack([self._sum_steps(saturated * share, strong) for share in _measure_direction_shares(frames)], 1)
        levels: Bytes = np.rint(255 * np.sqrt(maps / max(maps.sum(1).max(), 1e-9))).astype(np.uint8)
        return levels[None]


def _measure_direction_shares(frames: Bytes) -> Floats:
    """(3, T - 1, H, W), without the camera's movement."""
    tracker, search = ShakeTracker(), cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_ULTRAFAST)
    search.setFinestScale(1)
    flows = []
    for index in range(1, len(frames)):
        before, after = np.ascontiguousarray(frames[index - 1]), np.ascontiguousarray(frames[index])
        if (transform := tracker.estimate(before, after)) is not None:
            before = cv2.warpAffine(before, transform, before.shape[::-1], borderMode=cv2.BORDER_REPLICATE)
        flows.append(search.calc(before, after, None))  # type: ignore[call-overload,unused-ignore]
    axes = np.stack([np.cos(_ANGLES), np.sin(_ANGLES)]).astype(np.float32)
    along = np.moveaxis(np.stack(flows) @ axes, 3, 0).clip(0) + _LEAST_FLOW_PIXELS
    shares: Floats = along / along.sum(0)
    return shares


class VariantTask(TwinTask):
    """The task of a variant."""

    def __init__(self, variant: Variant, classes: Sequence[str], seed: int) -> None:
        settings = WORKLOAD.settings("fine-tuned", {"classes": format_class_names(classes)})
        frames = 2 * _INTERVALS if variant.has_directions else _INTERVALS
        super().__init__(replace(settings, size=variant.size, frames=frames), seed)
        self.reader = DirectionReader(STEPS_PER_INTERVAL * _INTERVALS, _MAP_SIDE)
        self._variant = variant

    def create_model(self) -> MotionClassifier:
        build = AttentiveStages if self._variant.attends else partial(MotionStages, stages=self._variant.stages)
        return MotionClassifier(self.backbone, self.settings, self.classes, build(self.backbone, self.settings))

    def encode(self, arrays: Array | Tensor, rng: np.random.Generator | None = None) -> Tensor:
        """Both kinds of images get the same warps."""
        changes, size = (torch.tensor(arrays).float() / 255).square(), self.settings.size
        if rng is None:
            kinds = [changes.sum(2)]
            if self._variant.has_directions:  # two steps for each quarter and direction
                kinds.append(
                    changes.unflatten(1, (-1, STEPS_PER_INTERVAL, COLOURS)).sum(3).transpose(2, 3).flatten(1, 3)
                )
            images = [compose_images(255 * kind.sqrt(), size) for kind in kinds]
        else:
            time_seed, space_seed = rng.integers(1 << 30, size=2)
            parts = changes.unbind(2) if self._variant.has_directions else [changes.sum(2)]
            intervals = torch.stack([vary_time(part, np.random.default_rng(time_seed)) for part in parts], 2)
            kinds = [intervals.sum(2)]
            if self._variant.has_directions:
                kinds.append(intervals.unflatten(1, (-1, COLOURS)).sum(2).flatten(1, 2))
            images = [vary_space(kind, size, np.random.default_rng(space_seed)) for kind in kinds]
        return torch.cat(images, 1).flatten(1)[None].half().float()


def deal_clips(folder: Path, fold: int) -> tuple[list[list[Example]], list[Example]]:
    """The workers' clips, and those for validation. All clips of a person or source stay together."""
    shares: list[list[Example]] = [[] for _ in range(WORKERS)]
    validation, dealt = [], 0
    for label in sorted(folder.iterdir()):
        for number, session in enumerate(sorted(label.iterdir())):
            is_held_out = number % _FOLDS == fold
            paths = (str(file.relative_to(folder)) for file in sorted(session.glob("*.mp4")))
            examples = [Example(path, label.name, is_held_out, f"{label.name}/{session.name}") for path in paths]
            if is_held_out:
                validation += examples
            else:
                shares[dealt % WORKERS] += examples
                dealt += 1
    return shares, validation


def validate(variant: Variant, folder: Path, fold: int, seed: int) -> Row:
    """Train on one fold. The hits say for each clip of the other whether it is right, in round 0 and at the end."""
    classes = sorted(label.name for label in folder.iterdir())
    shares, validation = deal_clips(folder, fold)
    *workers, validator = (VariantTask(variant, classes, seed) for _ in range(WORKERS + 1))
    for task, examples in zip((*workers, validator), (*shares, validation), strict=True):
        task.use_own_data(OwnData(folder, examples))
    model = validator.build_model()

    def list_hits() -> str:
        set_head(model, workers, steps=1)
        with evaluation_mode(model):
            hits = torch.cat([model(batch.inputs).argmax(1) == batch.targets for batch in validator.test_batches()])
        return "".join(map(str, hits.int().tolist()))

    first = list_hits()
    for round_number in range(1, validator.settings.rounds + 1):
        train_round(model, workers, round_number)
    return {"hits_of_round_0": first, "hits": list_hits()}


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Measure what the ledger does not have yet. An experiment has no targets."""
    if quick:
        return [], []
    folds: dict[tuple[str, str], list[Row]] = {}
    for name, variant in VARIANTS.items():
        for kind in SETS:
            folder = clip_sets.unpack(kind, work) / "train"
            keys = [{"variant": name, "set": kind, "seed": seeds[0], "fold": fold} for fold in range(_FOLDS)]
            jobs = [partial(validate, variant, folder, fold, seeds[0]) for fold in range(_FOLDS)]
            folds[name, kind] = [ledger.once(key, job, needed=True) for key, job in zip(keys, jobs, strict=True)]
    rows = [_compare(name, kind, found, folds[PRESET, kind]) for (name, kind), found in folds.items()]
    means = [
        {
            "colour_variant": name,
            "set": "mean",
            "gain": statistics.mean(row["gain"] for row in rows[at : at + len(SETS)]),
        }
        for name, at in zip(VARIANTS, range(0, len(rows), len(SETS)), strict=True)
    ]
    return [*rows, *means], []


def _compare(name: str, kind: str, folds: Sequence[Row], preset_folds: Sequence[Row]) -> Row:
    """The error of the paired gain takes the clips as independent, so it is too small."""

    def join(rows: Sequence[Row], key: str = "hits") -> np.ndarray:
        return np.array([int(hit) for row in rows for hit in row[key]])

    gains = join(folds) - join(preset_folds)
    return {
        "colour_variant": name,
        "set": kind,
        "clips": len(gains),
        "round_0": float(join(folds, "hits_of_round_0").mean()),
        "accuracy": float(join(folds).mean()),
        "gain": float(gains.mean()),
        "gain_standard_error": float(gains.std() / len(gains) ** 0.5),
        "cpu_s": sum(row["cpu_s"] for row in folds),
        "commit": folds[-1]["commit"],
    }
