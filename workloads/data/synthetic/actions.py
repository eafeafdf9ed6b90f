"""More classes for MovingActions: the same digits with 8 or 14 motions, which gives 24 or 42 classes.

Motions come in pairs. The second of a pair is the first one played backwards. Both have the same frames, so a model
without memory can only guess between them. As in `moving_actions`, splits do not share scans, and a clip
depends only on (seed, split, index, take).
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from workloads.data.synthetic.moving_actions import GROUPS, Floats, Split, load_digit_scans, select_scans

MOTIONS = ("left", "right", "up", "down", "clockwise", "counter-clockwise", "in", "out")
"""Motions 2n and 2n + 1 are a pair. Up is towards row 0. In "in" the digit grows."""
ALL_MOTIONS = (*MOTIONS, "zigzag-left", "zigzag-right", "stop-and-go-left", "stop-and-go-right", "meet", "part")
"""All motions, including "meet" and "part", in which there are two digits."""

_SPLITS: tuple[Split, ...] = ("train", "test", "calibration")
_SCAN_SIDE = 8
_NOISE_STD = 0.04


@functools.cache
def load_nines() -> Floats:
    """The scans (N, 8, 8) of the digit 9, which belongs to no class."""
    images, digits = load_digit_scans()
    chosen: Floats = images[digits == 9]
    return chosen


@dataclass(frozen=True, slots=True)
class Pose:
    """Position and size of a digit, in units of the frame's side. (0, 0) is the centre of the frame."""

    x: Floats
    y: Floats
    scale: Floats
    """Side of the digit."""


def trace_motion(motion: int, speed: float, place: tuple[float, float], phase: float, frames: int) -> Pose:
    """The path of a digit, with T values in each field. Both motions of a pair pass the same places.

    Args:
        motion: index of `ALL_MOTIONS`. For two digits this is the path of the left one.
        speed: distance from the first frame to the last, in sides of the frame. Circles and zooms are scaled from it.
        place: column and row at the middle of the clip, or the centre of a circle, or the point between two digits.
        phase: angle on the circle at the middle of the clip, in turns.
        frames: number of frames, T.
    """
    time = (np.arange(frames, dtype=np.float32) - (frames - 1) / 2) / max(1, frames - 1)
    travel = ((-1, 1)[motion % 2] * speed * time).astype(np.float32)
    x, y, scale = np.zeros_like(travel), np.zeros_like(travel), np.full_like(travel, 0.5)
    # Everything depends only on `travel`, which the other motion of the pair passes in the opposite direction.
    match ALL_MOTIONS[motion - motion % 2]:
        case "left":
            x = travel
        case "up":
            y = travel
        case "clockwise":
            # Row numbers grow downwards, so a growing angle turns clockwise on the screen.
            angle = 2 * np.pi * phase - 1.5 * travel * np.pi
            x, y = (0.2 * np.cos(angle)).astype(np.float32), (0.2 * np.sin(angle)).astype(np.float32)
        case "in":
            scale = np.exp(-2 * travel).astype(np.float32) * np.float32(0.45)
        case "zigzag-left":
            x, y = travel, (2 * np.abs(np.abs(travel) - speed / 4) - speed / 4).astype(np.float32)
        case "stop-and-go-left":
            x = (np.sign(travel) * np.maximum(0, 2 * np.abs(travel) - speed / 2)).astype(np.float32)
        case "meet":
            x, scale = (-0.22 - travel / 2).astype(np.float32), np.full_like(travel, 0.35)
    return Pose(x + np.float32(place[0]), y + np.float32(place[1]), scale)


def draw_digit(digit: Floats, path: Pose, size: int) -> Floats:
    """Draw a digit (8, 8) along a path by bilinear interpolation: (T, S, S), without noise."""
    pixel = np.arange(_SCAN_SIDE, dtype=np.float32) - (_SCAN_SIDE - 1) / 2
    frame = (np.arange(size, dtype=np.float32) - (size - 1) / 2) / size

    def triangles(centre: Floats) -> Floats:
        distance = (frame[:, None] - centre[:, None, None]) * (_SCAN_SIDE / path.scale[:, None, None]) - pixel
        weights: Floats = np.maximum(0, 1 - np.abs(distance)).astype(np.float32)
        return weights

    drawn = triangles(path.y) @ digit @ triangles(path.x).swapaxes(-1, -2)
    return drawn.astype(np.float32, copy=False)


@dataclass(frozen=True, slots=True)
class Actions:
    """The data set of one seed."""

    seed: int
    frames: int
    size: int
    pace: float = 1.0
    """Factor on all speeds."""
    motions: tuple[str, ...] = MOTIONS
    """The first motions of `ALL_MOTIONS`, in whole pairs."""

    @property
    def classes(self) -> tuple[str, ...]:
        """Names of the classes. The number of a class is `len(motions) * group + motion`."""
        return tuple(f"{''.join(map(str, group))}-{motion}" for group in GROUPS for motion in self.motions)

    def labels(self, indices: Sequence[int] | NDArray[np.int64]) -> NDArray[np.int64]:
        """Class of each clip. The classes take turns."""
        return np.asarray(indices, dtype=np.int64) % (len(GROUPS) * len(self.motions))

    def clips(self, split: Split, indices: Sequence[int] | NDArray[np.int64], take: int = 0) -> Floats:
        """Generate some clips. Arguments and result are as in `MovingActions.clips`."""
        return np.stack([self._generate_clip(split, int(index), take) for index in indices])

    def _generate_clip(self, split: Split, index: int, take: int) -> Floats:
        group, motion = divmod(int(self.labels([index])[0]), len(self.motions))
        key = (self.seed, len(self.classes), _SPLITS.index(split), index)
        scan, other = np.random.default_rng(key).choice(select_scans(split, group), 2)
        rng = np.random.default_rng((*key, take + 1))
        x, y, phase, pace, brightness = rng.random(5, dtype=np.float32)
        place = ((x - 0.5) * 0.16, (y - 0.5) * 0.16)
        path = trace_motion(motion, (0.33 + 0.17 * float(pace)) * self.pace, place, float(phase), self.frames)
        clip = draw_digit(load_digit_scans()[0][scan], path, self.size)
        if self.motions[motion] in ("meet", "part"):
            mirrored = Pose(2 * place[0] - path.x, path.y, path.scale)
            clip = np.maximum(clip, draw_digit(load_digit_scans()[0][other], mirrored, self.size))
        clip *= np.float32(0.6) + np.float32(0.4) * brightness
        noise = rng.standard_normal((self.frames + 1, self.size, self.size), dtype=np.float32)
        # The first noise image is the background, which does not change. The others are sensor noise.
        noisy: Floats = np.clip(clip + np.float32(_NOISE_STD) * (noise[:1] + noise[1:]), 0, 1)
        return noisy
