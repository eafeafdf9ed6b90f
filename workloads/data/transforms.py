"""Turns images into the input of a network: augmentation and encoding."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

if TYPE_CHECKING:
    import torch

Pixels = NDArray[np.uint8]
"""Images (N, S, S, 3)."""
_MAX_SHIFT = 1 / 8
"""Largest shift of an image, as a fraction of its side."""
MIN_STD = 8.0
"""Smallest spread by which an image is divided, in grey levels, so that a plain image stays plain."""


def augment(pixels: Pixels, rng: np.random.Generator, *, mirror: bool) -> Pixels:
    """Shift each image by up to an eighth of its side. With `mirror`, also mirror half of them at random."""
    count, size = pixels.shape[:2]
    max_shift = round(size * _MAX_SHIFT)
    down, right = rng.integers(-max_shift, max_shift + 1, (2, count, 1))
    rows, columns = (np.clip(np.arange(size) + shift, 0, size - 1) for shift in (down, right))
    if mirror:
        columns = np.where(rng.random((count, 1)) < 0.5, columns[:, ::-1], columns)
    shifted: Pixels = pixels[np.arange(count)[:, None, None], rows[:, :, None], columns[:, None, :]]
    return shifted


def as_tensor(arrays: NDArray[Any] | torch.Tensor) -> torch.Tensor:
    """A copy of an array as a tensor. A tensor stays as it is, so that an export can trace what is done with it."""
    import torch  # `data check` uses this module without it

    return arrays if isinstance(arrays, torch.Tensor) else torch.from_numpy(np.array(arrays, order="C"))


def encode(pixels: Pixels | torch.Tensor, steps: int) -> torch.Tensor:
    """Turn images into the input of the network: the same at each time step, with mean 0 and standard deviation 1.

    Returns:
        (T, N, 3, S, S) float32, which takes the memory of one time step.
    """
    values = as_tensor(pixels).permute(0, 3, 1, 2).contiguous().float()
    values = values - values.mean((1, 2, 3), keepdim=True)
    values /= values.std((1, 2, 3), keepdim=True).clamp_min(MIN_STD)
    return values.expand(steps, *values.shape)
