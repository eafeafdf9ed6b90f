"""New edge-directed interpolation (NEDI; Li and Orchard, IEEE TIP 2001) at a factor of 2, from its equations.

A pixel is a weighted sum of four neighbours. The weights are those that best predict the known pixels in a window from
their own neighbours, which lie in the same directions, twice as far. Smooth areas are bilinear.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import uniform_filter  # type: ignore[import-untyped]

from workloads.data.image_files import Image

_EDGE_VARIANCE, _PAD, _RIDGE = 8.0, 8, 1e-2


def nedi(known: Image) -> Image:
    """Enlarge a grey image of 8 bits: first the middles of the cells, then the rest. A window has about 64 pixels."""
    padded = np.pad(known, _PAD, mode="reflect")
    image = np.zeros((2 * padded.shape[0], 2 * padded.shape[1]))
    image[::2, ::2] = padded
    odd = (np.indices(image.shape) % 2).sum(0)
    _fill(image, odd == 0, odd == 2, [(-1, -1), (-1, 1), (1, -1), (1, 1)], 15)
    _fill(image, odd != 1, odd == 1, [(-1, 0), (1, 0), (0, -1), (0, 1)], 11)
    result: Image = np.rint(image[2 * _PAD : -2 * _PAD, 2 * _PAD : -2 * _PAD]).astype(np.uint8)
    return result


def _fill(
    image: NDArray[np.float64], known: NDArray[np.bool_], new: NDArray[np.bool_], ways: list[tuple[int, int]], side: int
) -> None:
    near, far = (np.stack([np.roll(image, (n * y, n * x), (0, 1)) for y, x in ways], axis=2) for n in (1, 2))
    far, near = far * known[..., None], near[new]
    covariance = uniform_filter(far[..., None] * far[..., None, :], (side, side, 1, 1))[new]
    cross = uniform_filter(far * image[..., None], (side, side, 1))[new]
    weights = np.linalg.solve(covariance + _RIDGE * np.eye(4), cross[..., None] + _RIDGE / 4)[..., 0]
    image[new] = np.where(near.var(1) > _EDGE_VARIANCE, (weights * near).sum(1), near.mean(1)).clip(0, 255)
