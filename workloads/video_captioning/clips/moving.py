"""MovingCaptions: generated clips of one to three handwritten digits, with five captions each.

One digit is the actor: it does something. A clip and its captions depend only on (seed, split, index, variation). No
scan of a digit is in two splits, except that both test splits use the same scans. The split "compositional" has only
the pairs of digit and action for which `is_compositional` is true, and no other split has them. So it tests whether a
model can combine digits and actions that it learned separately.

The boxes of the digits are known. Like the boxes of a detector, they are in random order in each frame and not exact.
"""

from __future__ import annotations

import dataclasses
import functools
import gzip
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import numpy as np
from numpy.typing import NDArray

from neurofed.errors import ConfigError
from workloads.data.synthetic.actions import Pose, draw_digit, trace_motion
from workloads.data.synthetic.moving_actions import load_digit_scans
from workloads.video_captioning.clips.regions import Regions, collect_regions, resize_frames
from workloads.video_captioning.graph import Floats
from workloads.video_captioning.text.rules import ACTIONS, LIGHTS, RELATIONS, SIZES, Scene, write_captions

Split = Literal["train", "validation", "test", "compositional", "calibration"]
DigitSet = Literal["sklearn", "mnist"]
MAX_OBJECTS = 3

_SPLITS: tuple[Split, ...] = ("train", "validation", "test", "compositional", "calibration")
_SCAN_RANGES: dict[Split, tuple[float, float]] = {
    "train": (0.0, 0.70),
    "validation": (0.70, 0.76),
    "test": (0.76, 0.95),
    "compositional": (0.76, 0.95),
    "calibration": (0.95, 1.0),
}
"""The part of a digit's scans, in a fixed order, that each split uses."""
_SCAN_SEED = 1798
_ACTIONS = tuple(ACTIONS)
_MOTIONS = {"left": 0, "right": 1, "up": 2, "down": 3, "circle": 4, "still": 0}
"""Numbers of the motions in `workloads.data.synthetic.actions`. A circle can go in both directions."""
_SIDES = (0.22, 0.36)
"""Side lengths of a small and of a large digit, as fractions of the frame's side."""
_LIGHTS = ((0.40, 0.55), (0.85, 1.0))
_OFFSETS = {"left": (1.0, 0.0), "right": (-1.0, 0.0), "above": (0.0, 1.0), "below": (0.0, -1.0)}
"""Direction from the actor to the second object, by the actor's relation to it."""
_DISTANCE = 0.34
_NOISE = 0.04
_JITTER = 0.01
_MNIST = ("t10k-images-idx3-ubyte.gz", "t10k-labels-idx1-ubyte.gz")


def is_compositional(digit: int, action: str) -> bool:
    """Whether only the compositional split has this pair of an actor's digit and action. True for a fifth of them."""
    return (digit + 2 * _ACTIONS.index(action)) % 5 == 0


@dataclass(frozen=True, slots=True)
class GeneratedClip:
    """A generated clip with its regions."""

    frames: Floats
    """(T, S, S) in [0, 1]."""
    regions: Regions
    """Boxes in random order."""
    identity: NDArray[np.int64]
    """(T, K): the number of the object in each region; -1 if the region is empty."""


@dataclass(frozen=True, slots=True)
class MovingCaptions:
    """The clips of one seed.

    Args:
        seed: seed of the clips.
        frames: number of frames T.
        size: rows and columns S of a frame.
        objects: number of regions K per frame. With fewer than three, some objects have no region.
        digits: "sklearn" has 1797 scans and needs no file. "mnist" has 10,000, read from the folder `NEUROFED_DATA`.
    """

    seed: int
    frames: int = 8
    size: int = 48
    objects: int = MAX_OBJECTS
    digits: DigitSet = "sklearn"

    def scene(self, split: Split, index: int) -> Scene:
        """The scene that a clip shows. One clip has one object, the next has two, the next three, and so on."""
        rng = self._rng(split, index, 0)
        count = 1 + index % MAX_OBJECTS
        # If all objects rested, none could be recognised as the actor.
        actions = _ACTIONS[:-1] if count > 1 else _ACTIONS
        pairs = [
            (digit, action)
            for digit in range(10)
            for action in actions
            if is_compositional(digit, action) == (split == "compositional")
        ]
        digit, action = pairs[int(rng.integers(len(pairs)))]
        rest = rng.permutation([d for d in range(10) if d != digit])[: count - 1]
        lights = [int(n) for n in rng.integers(len(LIGHTS), size=count)]
        if count == MAX_OBJECTS:  # different brightness, so that a caption is clear about which of the two it means
            lights[1:] = LIGHTS.index("bright"), LIGHTS.index("dim")
        return Scene(
            (digit, *(int(d) for d in rest)),
            tuple(int(n) for n in rng.integers(len(SIZES), size=count)),
            tuple(lights),
            action,
            tuple(RELATIONS)[int(rng.integers(len(RELATIONS)))] if count > 1 else "",
        )

    def captions(self, split: Split, index: int) -> list[tuple[str, ...]]:
        """The captions of a clip."""
        return write_captions(self.scene(split, index), self._rng(split, index, 1))

    def record(self, split: Split, index: int, variation: int = 0) -> GeneratedClip:
        """Make a clip. A variation has the same scans with other positions, speeds, brightness and noise."""
        scene = self.scene(split, index)
        scans = self._choose_scans(split, index, scene)
        rng = self._rng(split, index, 3 + variation)
        clip = np.zeros((self.frames, self.size, self.size), np.float32)
        boxes = np.zeros((self.frames, len(scene.digits), 4), np.float32)
        for n, (path, scan) in enumerate(zip(self._trace_paths(scene, rng), scans, strict=True)):
            low, high = _LIGHTS[scene.lights[n]]
            clip = np.maximum(clip, draw_digit(scan, path, self.size) * np.float32(rng.uniform(low, high)))
            centre = np.stack((path.x, path.y), axis=1) + 0.5
            half = path.scale[:, None] / 2
            boxes[:, n] = np.concatenate((centre - half, centre + half), axis=1) * self.size
        noise = rng.standard_normal((self.frames + 1, self.size, self.size), dtype=np.float32) * np.float32(_NOISE)
        clip = np.clip(clip + noise[:1] + noise[1:], 0, 1)
        boxes += rng.normal(0, _JITTER * self.size, boxes.shape).astype(np.float32)
        return self._shuffle_boxes(clip, boxes, rng)

    def _trace_paths(self, scene: Scene, rng: np.random.Generator) -> list[Pose]:
        """Positions of the objects: the actor near the middle, the second beside it, the third at a right angle."""
        place = rng.uniform(-0.06, 0.06, 2)
        towards = np.array(_OFFSETS[scene.relation or "left"])
        across = towards[::-1] * (1.0 if rng.random() < 0.5 else -1.0)
        motion = _MOTIONS[scene.action] + (int(rng.integers(2)) if scene.action == "circle" else 0)
        speed = 0.0 if scene.action == "still" else float(rng.uniform(0.36, 0.46))
        paths = [trace_motion(motion, speed, (float(place[0]), float(place[1])), float(rng.random()), self.frames)]
        for side in (towards, across)[: len(scene.digits) - 1]:
            x, y = place + side * _DISTANCE + rng.uniform(-0.04, 0.04, 2)
            paths.append(trace_motion(0, 0.0, (float(x), float(y)), 0.0, self.frames))
        sides = (np.float32(_SIDES[size] * rng.uniform(0.92, 1.08)) for size in scene.sizes)
        return [
            dataclasses.replace(path, scale=np.full(self.frames, side, np.float32))
            for path, side in zip(paths, sides, strict=True)
        ]

    def _shuffle_boxes(self, clip: Floats, boxes: Floats, rng: np.random.Generator) -> GeneratedClip:
        """Put the boxes of each frame in random order."""
        identity = np.full((self.frames, self.objects), -1, np.int64)
        found = []
        for t, frame in enumerate(boxes):
            order = rng.permutation(len(frame))[: self.objects]
            identity[t, : len(order)] = order
            found.append(frame[order])
        return GeneratedClip(clip, collect_regions(found, self.objects, self.size, self.size), identity)

    def _choose_scans(self, split: Split, index: int, scene: Scene) -> list[Floats]:
        images, _ = _load_scans(self.digits)
        rng = self._rng(split, index, 2)
        return [images[rng.choice(_select_scans(self.digits, split, digit))] for digit in scene.digits]

    def _rng(self, split: Split, index: int, stream: int) -> np.random.Generator:
        # NumPy treats a seed that ends in 0 like one without it, so the numbers of the streams start at 1.
        return np.random.default_rng([self.seed, 12, _SPLITS.index(split), index, stream + 1])


@functools.cache
def _select_scans(digits: DigitSet, split: Split, digit: int) -> NDArray[np.int64]:
    """The scans of a digit that a split may use."""
    _, labels = _load_scans(digits)
    shuffled = np.random.default_rng(_SCAN_SEED).permutation(np.flatnonzero(labels == digit))
    first, last = (round(end * len(shuffled)) for end in _SCAN_RANGES[split])
    return np.sort(shuffled[first:last])


@functools.cache
def _load_scans(digits: DigitSet) -> tuple[Floats, NDArray[np.int64]]:
    """Scans (N, 8, 8) in [0, 1] and their digits (N,)."""
    images, labels = _read_mnist() if digits == "mnist" else load_digit_scans()
    images.flags.writeable = False
    return images, labels


def _read_mnist() -> tuple[Floats, NDArray[np.int64]]:
    folder = Path(os.environ.get("NEUROFED_DATA", "")) / "video" / "mnist_t10k"
    try:
        pixels, labels = (gzip.decompress((folder / name).read_bytes()) for name in _MNIST)
    except OSError as error:
        raise ConfigError(
            f"setting 'digits': 'mnist' needs the files {_MNIST[0]} and {_MNIST[1]} in the folder video/mnist_t10k "
            f"below the folder that the variable NEUROFED_DATA names: {error}"
        ) from None
    scans = np.frombuffer(pixels, np.uint8, offset=16).reshape(-1, 28, 28)[:, 4:24, 4:24]
    images = scans.astype(np.float32) / np.float32(255)
    return resize_frames(images, 8), np.frombuffer(labels, np.uint8, offset=8).astype(np.int64)
