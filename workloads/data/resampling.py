"""Classic interpolation of a decimated image: separable kernels on the grid HR(s i) = LR(i)."""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch import Tensor

Kernel = Callable[[Tensor], Tensor]
"""A function from distances, in low-resolution pixels, to weights."""


def keys_cubic(x: Tensor) -> Tensor:
    """Keys' cubic convolution with a = -1/2. It is exact for polynomials of degree two and reaches over two pixels."""
    x = x.abs()
    near = (1.5 * x - 2.5) * x * x + 1
    far = ((-0.5 * x + 2.5) * x - 4) * x + 2
    return torch.where(x <= 1, near, torch.where(x < 2, far, torch.zeros_like(x)))


def triangle(x: Tensor) -> Tensor:
    """Linear interpolation."""
    return (1 - x.abs()).clamp(min=0)


def box(x: Tensor) -> Tensor:
    """The nearest pixel. In the middle between two pixels, the first one."""
    return ((x >= -0.5) & (x < 0.5)).to(x.dtype)


def lanczos3(x: Tensor) -> Tensor:
    """A sinc function, multiplied by a sinc function that is three times as wide."""
    return torch.where(x.abs() < 3, torch.sinc(x) * torch.sinc(x / 3), torch.zeros_like(x))


def enlarge(image: Tensor, factor: int, kernel: Kernel = keys_cubic) -> Tensor:
    """Interpolate the last two axes. Pixels at the border are repeated beyond it.

    Args:
        image: (..., H, W), floating-point.
        factor: s.
        kernel: weights by distance. They are divided by their sum.

    Returns:
        (..., s H, s W). Every s-th pixel, from the first, is that of the image, up to rounding.
    """
    rows = _build_matrix(image.shape[-2], factor, kernel).to(image.dtype)
    columns = _build_matrix(image.shape[-1], factor, kernel).to(image.dtype)
    return rows @ image @ columns.T


def _build_matrix(length: int, factor: int, kernel: Kernel) -> Tensor:
    """The interpolation matrix (s n, n) of one axis."""
    reach = 3
    at = torch.arange(length * factor, dtype=torch.float64) / factor
    taps = at.floor().long()[:, None] + torch.arange(-reach + 1, reach + 1)
    weights = kernel(at[:, None] - taps)
    weights /= weights.sum(1, keepdim=True)
    matrix = torch.zeros(length * factor, length, dtype=torch.float64)
    return matrix.scatter_add_(1, taps.clamp(0, length - 1), weights)


def gaussian_blur(image: Tensor, sigma: float) -> Tensor:
    """Blur an image (H, W) with a Gaussian, cut off at four pixels. Pixels at the border are repeated beyond it."""
    reach = 4
    offsets = torch.arange(-reach, reach + 1, dtype=image.dtype)
    weights = torch.exp(-(offsets**2) / (2 * sigma**2))
    weights /= weights.sum()
    padded = torch.nn.functional.pad(image[None, None], (reach,) * 4, mode="replicate")
    rows = torch.nn.functional.conv2d(padded, weights.view(1, 1, -1, 1))
    return torch.nn.functional.conv2d(rows, weights.view(1, 1, 1, -1))[0, 0]
