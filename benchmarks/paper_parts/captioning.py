"""OA-BTG: long clips in which the objects cross."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from benchmarks.paper_parts.central import train
from benchmarks.support.ledger import Row
from workloads.data.synthetic.actions import Pose
from workloads.video_captioning.clips.moving import MovingCaptions
from workloads.video_captioning.datasets import MovingDigits
from workloads.video_captioning.settings import PRESETS, Settings
from workloads.video_captioning.task import VideoCaptioning
from workloads.video_captioning.text.rules import Scene


class Crossing(MovingCaptions):
    """Moving digits in which the resting ones are half as far away, so that the actor passes over them."""

    def _trace_paths(self, scene: Scene, rng: np.random.Generator) -> list[Pose]:
        actor, *resting = super()._trace_paths(scene, rng)
        x, y = actor.x.mean(), actor.y.mean()
        return [actor, *(replace(path, x=(path.x + x) / 2, y=(path.y + y) / 2) for path in resting)]


def backward_direction(seed: int, quick: bool) -> Row:
    """CIDEr-D of both directions and of two forward decoders, with 16 frames and the paper's links."""
    both = replace(PRESETS["tiny"] if quick else Settings(frames=16, seen=16, test_clips=360), link="anchor")
    row = {}
    for name, settings in (("with", both), ("without", replace(both, order="forward-twice"))):
        task = VideoCaptioning(settings, seed)
        for split in task.data.by_name.values():
            assert isinstance(split, MovingDigits)
            split.generator = Crossing(seed, settings.frames, settings.size)
        model = task.build_model()
        task.calibrate(model)
        train(task, model, range(1, 2 if quick else 9))
        row[name] = task.evaluate(model)["cider"]
    return row
