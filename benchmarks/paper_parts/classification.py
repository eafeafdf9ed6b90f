"""TCLSTA: an action in a corner of a cluttered scene, a short action in a long clip, and a camera that shakes."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from benchmarks.paper_parts.central import train
from benchmarks.support.ledger import Row
from workloads.data.dataset import Splits
from workloads.data.events.frames import Floats
from workloads.data.synthetic.actions import draw_digit, load_nines, trace_motion
from workloads.data.synthetic.moving_actions import MovingActions, Split
from workloads.tclsta.datasets import GeneratedClips
from workloads.tclsta.model import TwoStreams
from workloads.tclsta.settings import Settings
from workloads.tclsta.task import Tclsta

_ACTION_FRAMES, _ACTION_SIZE = 4, 16
_BASE = Settings(
    channels=8,
    hidden=32,
    train_clips=2800,
    test_clips=960,
    batch_size=16,
    spatial_rounds=8,
    temporal_rounds=3,
    joint_rounds=0,
)


class Mosaic(GeneratedClips):
    """Clips made of cells of 4 frames and 16 x 16 pixels. One cell has the action. In all others, a nine moves."""

    def __init__(self, settings: Settings, seed: int, split: Split) -> None:
        super().__init__(settings, seed, split)
        self._action = MovingActions(seed, _ACTION_FRAMES, _ACTION_SIZE)
        rng = np.random.default_rng(seed)
        self._clutter = np.stack([_nine(rng) for _ in range(2000)])

    def record(self, index: int, variation: int) -> Floats:
        """See `GeneratedClips`."""
        frames, size = self._settings.frames, self._settings.size
        rng = np.random.default_rng([self._seed, self._split == "test", index, variation])
        grid = frames // _ACTION_FRAMES, size // _ACTION_SIZE, size // _ACTION_SIZE
        cells = self._clutter[rng.integers(len(self._clutter), size=grid)]
        cells[tuple(rng.integers(grid))] = self._action.clips(self._split, [index], variation)[0]
        return cells.transpose(0, 3, 1, 4, 2, 5).reshape(frames, size, size)


def _nine(rng: np.random.Generator) -> Floats:
    path = trace_motion(int(rng.integers(4)), rng.uniform(0.33, 0.5), (0.0, 0.0), 0.0, _ACTION_FRAMES)
    clip = draw_digit(rng.choice(load_nines()), path, _ACTION_SIZE) * rng.uniform(0.6, 1.0)
    noisy: Floats = np.clip(clip + rng.normal(0, 0.04, clip.shape) + rng.normal(0, 0.04, clip.shape[1:]), 0, 1)
    return noisy.astype(np.float32)


def _begin(settings: Settings, seed: int, quick: bool, start: TwoStreams | None = None) -> tuple[Tclsta, TwoStreams]:
    task = Tclsta(replace(settings, train_clips=4, test_clips=12) if quick else settings, seed)
    if not settings.shake:
        task.data = Splits(Mosaic(task.settings, seed, "train"), Mosaic(task.settings, seed, "test"), task.classes)
    model = task.build_model()
    if start is None:
        task.calibrate(model)
    else:
        model.load_state_dict(start.state_dict(), strict=False)
    return task, model


def spatial_attention(seed: int, quick: bool) -> Row:
    """Accuracy with weighted pooling and with the mean. The action is in one of four quarters."""
    row = {}
    for name, weighted in (("with", True), ("without", False)):
        settings = replace(_BASE, frames=4, size=32, weighted_pool=weighted, collaboration="fixed")
        task, model = _begin(settings, seed, quick)
        train(task, model, range(1, 12))
        row[name] = task.evaluate(model)["accuracy"]
    return row


def temporal_attention(seed: int, quick: bool) -> Row:
    """Accuracy with attention to frames and with equal weights, from the same backbones. 4 of 24 frames matter."""
    settings = replace(_BASE, frames=24, size=16, collaboration="fixed")
    task, shared = _begin(settings, seed, quick)
    train(task, shared, range(1, 9))
    row = {}
    for name in ("with", "without"):
        task, model = _begin(settings, seed, quick, shared)
        if name == "without":
            for heads in (model.heads.static, model.heads.motion):
                heads.temporal.query.weight.requires_grad_(False).zero_()
        train(task, model, range(9, 12))
        row[name] = task.evaluate(model)["accuracy"]
    return row


def learned_fusion(seed: int, quick: bool) -> Row:
    """Accuracy of the same streams with the learned collaboration and with their mean. Shake and noise make events."""
    settings = replace(_BASE, shake=1, noise=0.1, distractors=2, collaboration="fixed")
    task, shared = _begin(settings, seed, quick)
    train(task, shared, range(1, 12))
    scores = task.evaluate(shared)
    row = {"without": scores["accuracy"], "static": scores["accuracy/static"], "motion": scores["accuracy/motion"]}
    for name, changed in (
        ("with", replace(settings, collaboration="both")),
        ("weights alone", replace(settings, collaboration="per-class")),
    ):
        task, model = _begin(changed, seed, quick, shared)
        train(task, model, range(12, 15))
        row[name] = task.evaluate(model)["accuracy"]
    return row
