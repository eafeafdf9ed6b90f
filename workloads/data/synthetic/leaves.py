"""Dead leaves: images of plain and striped discs that cover each other. Their statistics are like those of photos.

They are generated from the seed, so nothing has to be downloaded. Lee, Mumford and Huang (2001) show that discs whose
radii have the density r^-3 give images whose statistics hardly change with scale.
"""

from __future__ import annotations

import math

import numpy as np
import numpy.typing as npt

_DISCS_PER_SIDE = 1.0
_MIN_RADIUS = 5.0


def dead_leaves(rng: np.random.Generator, size: int) -> npt.NDArray[np.uint8]:
    """Generate a grey image (size, size)."""
    rows, columns = np.ogrid[:size, :size]
    image = np.full((size, size), rng.uniform(40, 215))
    max_radius = size / 3
    for _ in range(math.ceil(_DISCS_PER_SIDE * size)):
        radius = _MIN_RADIUS / math.sqrt(1 - rng.random() * (1 - (_MIN_RADIUS / max_radius) ** 2))
        y, x = rng.uniform(0, size, 2)
        window = tuple(slice(max(0, math.floor(at - radius)), math.ceil(at + radius) + 1) for at in (y, x))
        down, right = rows[window[0]], columns[:, window[1]]
        cover = np.clip(radius - np.hypot(down - y, right - x) + 0.5, 0.0, 1.0)
        image[window] += cover * (_paint(rng, down, right) - image[window])
    levels: npt.NDArray[np.uint8] = np.rint(np.clip(image, 0, 255)).astype(np.uint8)
    return levels


def _paint(
    rng: np.random.Generator, rows: npt.NDArray[np.int64], columns: npt.NDArray[np.int64]
) -> npt.NDArray[np.float64] | float:
    """A grey level. About half of the discs also get stripes of a random direction and width."""
    level, contrast = rng.uniform(20, 235), rng.choice([0.0, 40.0])
    angle, period, phase = rng.uniform(0, math.pi), rng.uniform(5, 16), rng.uniform(0, 2 * math.pi)
    if not contrast:
        return level
    along = rows * math.sin(angle) + columns * math.cos(angle)
    stripes: npt.NDArray[np.float64] = level + contrast * np.sin(2 * math.pi * along / period + phase)
    return stripes
