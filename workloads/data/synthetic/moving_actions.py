"""MovingActions: short clips of moving handwritten digits, generated when they are needed.

A class is a group of digits and a direction: {0, 1, 2}, {3, 4, 7} or {5, 6, 8} moving left, right, up or down. To
recognise the group, a network must see shapes. To recognise the direction, it must remember earlier frames: a clip that
moves left is a clip that moves right, played backwards. Both contain the same frames, so a model without memory can
only guess between them (it can still tell horizontal from vertical).

The digits are scikit-learn's 8x8 scans of real handwriting. Training, test and calibration clips never share a scan,
and this division does not depend on the seed. Each clip depends only on (seed, split, index, take). Every worker can
therefore generate its own part of the data, and no data are sent.
"""

from __future__ import annotations

import functools
import importlib.util
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, TypeAlias

import numpy as np
from numpy.typing import NDArray

Split: TypeAlias = Literal["train", "test", "calibration"]
Floats: TypeAlias = NDArray[np.float32]

GROUPS = ((0, 1, 2), (3, 4, 7), (5, 6, 8))
"""The digits of each group. 9 is not used, so that all groups have the same size."""
MOTIONS = ("left", "right", "up", "down")
"""The directions. Up is towards row 0."""
CLASSES = tuple(f"{''.join(map(str, group))}-{motion}" for group in GROUPS for motion in MOTIONS)
"""Names of the classes. The number of a class is `4 * group + motion`."""

_SPLITS: tuple[Split, ...] = ("train", "test", "calibration")
_SPLIT_ENDS = (0.70, 0.95, 1.0)
_SPLIT_SEED = 1797
_SCAN_SIDE = 8
_NOISE_STD = 0.04


def labels(indices: Sequence[int] | NDArray[np.int64]) -> NDArray[np.int64]:
    """Class of each clip. The classes take turns, so any 12 clips in a row have one of each."""
    return np.asarray(indices, dtype=np.int64) % len(CLASSES)


@functools.cache
def select_scans(split: Split, group: int) -> NDArray[np.int64]:
    """Numbers of scikit-learn's scans that a split may use for a group, as a read-only array.

    Args:
        split: `train` has 70 % of the scans, `test` 25 %, `calibration` 5 %.
        group: an index of `GROUPS`.
    """
    _, digits = load_digit_scans()
    order = np.random.default_rng(_SPLIT_SEED).permutation(len(digits))
    ends = [0, *(round(end * len(digits)) for end in _SPLIT_ENDS)]
    part = _SPLITS.index(split)
    in_split = np.sort(order[ends[part] : ends[part + 1]])
    scan_indices = in_split[np.isin(digits[in_split], GROUPS[group])]
    scan_indices.flags.writeable = False
    return scan_indices


@functools.lru_cache(maxsize=1 << 13)
def _choose_scan(seed: int, split: Split, index: int) -> int:
    """The number of the scan that all takes of a clip show."""
    group = int(labels([index])[0]) // len(MOTIONS)
    return int(np.random.default_rng([seed, _SPLITS.index(split), index]).choice(select_scans(split, group)))


@functools.cache
def load_digit_scans() -> tuple[Floats, NDArray[np.int64]]:
    """scikit-learn's scans (N, 8, 8) in [0, 1], as a read-only array, and the digit of each.

    This reads only the data file. Importing scikit-learn would take longer than a round, and 60 MiB of memory.
    """
    package = importlib.util.find_spec("sklearn")
    assert package is not None
    assert package.origin is not None
    table = np.loadtxt(Path(package.origin).parent / "datasets" / "data" / "digits.csv.gz", delimiter=",")
    images = (table[:, :-1].reshape(-1, 8, 8) / 16.0).astype(np.float32)
    images.flags.writeable = False
    return images, table[:, -1].astype(np.int64)


@dataclass(frozen=True, slots=True)
class Track:
    """Movement of N digits, with N values in each field. Positions are in pixels of the frame."""

    motion: NDArray[np.int64]
    """Index of `MOTIONS`."""
    speed: Floats
    """Pixels per frame."""
    centre_x: Floats
    """Column of the digit's centre at the middle of the clip."""
    centre_y: Floats
    """Row of the digit's centre at the middle of the clip."""

    def centres(self, frames: int) -> tuple[Floats, Floats]:
        """Columns and rows of the digits' centres, (N, frames) each."""
        step_x = np.array([-1, 1, 0, 0], dtype=np.float32)[self.motion] * self.speed
        step_y = np.array([0, 0, -1, 1], dtype=np.float32)[self.motion] * self.speed
        # Times are symmetric about the middle, so that opposite directions pass the same positions.
        time = np.arange(frames, dtype=np.float32) - (frames - 1) / 2
        return (
            self.centre_x[:, None] + step_x[:, None] * time,
            self.centre_y[:, None] + step_y[:, None] * time,
        )


def render(digits: Floats, track: Track, frames: int, size: int, scale: float) -> Floats:
    """Draw moving digits at sub-pixel positions, without noise.

    Bilinear interpolation is separable: rows and columns are each weighted by a triangle, one digit pixel wide, around
    the sampled point. Each frame therefore needs two small matrix products.

    Args:
        digits: (N, 8, 8) in [0, 1].
        track: movement of each digit.
        frames: number of frames in a clip, T.
        size: rows and columns of a frame, S.
        scale: pixels of the frame per pixel of the digit.

    Returns:
        (N, T, S, S) in [0, 1].
    """
    x, y = track.centres(frames)
    rows, columns = _triangle_weights(y, size, scale), _triangle_weights(x, size, scale)
    return (rows @ digits[:, None] @ columns.swapaxes(-1, -2)).astype(np.float32, copy=False)


def _triangle_weights(centre: Floats, size: int, scale: float) -> Floats:
    frame = np.arange(size, dtype=np.float32)[:, None]
    digit = np.arange(_SCAN_SIDE, dtype=np.float32) - (_SCAN_SIDE - 1) / 2
    distance = (frame - centre[..., None, None]) / np.float32(scale) - digit
    weight: Floats = np.maximum(0, 1 - np.abs(distance)).astype(np.float32)
    return weight


@dataclass(frozen=True, slots=True)
class MovingActions:
    """The data set of one seed."""

    seed: int
    frames: int = 8
    """Number of frames in a clip, T."""
    size: int = 24
    """Rows and columns of a frame, S, in pixels."""
    pace: float = 1.0
    """Factor on all speeds."""

    def clips(self, split: Split, indices: Sequence[int] | NDArray[np.int64], take: int = 0) -> Floats:
        """Generate some clips.

        Args:
            split: the split whose scans are used.
            indices: numbers of the clips, from 0. Clip i has the class `labels([i])[0]`.
            take: number of the recording. Another take shows the same scan with another position, speed, brightness
                and noise.

        Returns:
            (N, T, S, S) float32 in [0, 1].
        """
        label = labels(indices)
        images, _ = load_digit_scans()
        key = (self.seed, _SPLITS.index(split))
        scan_indices = np.empty(len(label), dtype=np.int64)
        uniform = np.empty((len(label), 4), dtype=np.float32)
        noise = np.empty((len(label), self.frames + 1, self.size, self.size), dtype=np.float32)
        for n, index in enumerate(indices):
            scan_indices[n] = _choose_scan(self.seed, split, int(index))
            # numpy extends a seed with zeros, so a fourth number of 0 would repeat the random numbers above.
            rng = np.random.default_rng([*key, index, take + 1])
            rng.random(out=uniform[n], dtype=np.float32)
            rng.standard_normal(out=noise[n], dtype=np.float32)
        return self._render_clips(images[scan_indices], label % len(MOTIONS), uniform, noise)

    def _render_clips(self, digits: Floats, motion: NDArray[np.int64], uniform: Floats, noise: Floats) -> Floats:
        """Turn uniform numbers (N, 4) and normal noise (N, 1 + T, S, S) into clips."""
        unit, middle = self.size / 24, (self.size - 1) / 2
        centre = _scale_uniform(middle - 2 * unit, middle + 2 * unit, uniform[:, :2])
        # A digit crosses a third to a half of the frame, for every number of frames.
        steps = max(1, self.frames - 1)
        speed = _scale_uniform(8 * unit / steps, 12 * unit / steps, uniform[:, 2]) * np.float32(self.pace)
        brightness = _scale_uniform(0.6, 1.0, uniform[:, 3, None, None])
        track = Track(motion, speed, centre[:, 0], centre[:, 1])
        clips = render(digits * brightness, track, self.frames, self.size, scale=1.5 * unit)
        # The first noise image is the background, which does not change. The others are sensor noise, one per frame.
        clips += np.float32(_NOISE_STD) * noise[:, :1]
        clips += np.float32(_NOISE_STD) * noise[:, 1:]
        return np.clip(clips, 0, 1, out=clips)


def _scale_uniform(low: float, high: float, uniform: Floats) -> Floats:
    scaled: Floats = np.float32(low) + np.float32(high - low) * uniform
    return scaled
