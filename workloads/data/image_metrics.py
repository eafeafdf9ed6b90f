"""Measures how far a restored image is from the original: PSNR and SSIM as in the literature on super-resolution.

Images are (H, W) or (H, W, C) arrays of any number type. `peak` is the value of white. Nothing is rounded or clipped.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np
import numpy.typing as npt

Image = npt.NDArray[Any]
_Float = npt.NDArray[np.float64]

_WINDOW = 11
_SIGMA = 1.5


def mean_squared_error(image: Image, reference: Image, border: int = 0) -> float:
    """Mean of the squared difference over pixels and channels.

    Args:
        image: (H, W) or (H, W, C).
        reference: an image of the same shape.
        border: rows and columns to leave out at each side.

    Raises:
        ValueError: if the shapes differ, or the border leaves no pixels.
    """
    a, b = _crop_border(image, reference, border)
    return float(np.mean((a - b) ** 2))


def psnr(image: Image, reference: Image, border: int = 0, peak: float = 255.0) -> float:
    """Peak signal-to-noise ratio 10 log10(peak^2 / MSE) in dB; infinite for equal images.

    Arguments and errors are as in `mean_squared_error`. `peak` is the value of white.
    """
    return mse_to_psnr(mean_squared_error(image, reference, border), peak)


def mse_to_psnr(error: float, peak: float = 255.0) -> float:
    """PSNR in dB for a mean squared error."""
    return math.inf if error == 0.0 else 10.0 * math.log10(peak**2 / error)


def ssim(image: Image, reference: Image, border: int = 0, peak: float = 255.0) -> float:
    """Mean structural similarity (Wang et al. 2004): 11x11 Gaussian window of sigma 1.5, K1 = 0.01, K2 = 0.03.

    Only windows inside the image count. For colour images the result is the mean over the channels.

    Args:
        image: (H, W) or (H, W, C).
        reference: an image of the same shape.
        border: rows and columns to leave out at each side.
        peak: the value of white.

    Raises:
        ValueError: if the shapes differ, or the image without its border is smaller than the window.
    """
    a, b = _crop_border(image, reference, border)
    if min(a.shape[:2]) < _WINDOW:
        raise ValueError(f"SSIM: expected images of at least {_WINDOW}x{_WINDOW} pixels, got {a.shape[:2]}")
    luminance, contrast_structure = ssim_terms(a, b, peak)
    return float(np.mean(luminance * contrast_structure))


def ssim_terms(a: _Float, b: _Float, peak: float = 255.0) -> tuple[_Float, _Float]:
    """The two factors of SSIM for each window: that of the means, and that of contrast and structure."""
    c1, c2 = (0.01 * peak) ** 2, (0.03 * peak) ** 2
    mean_a, mean_b = _blur(a), _blur(b)
    var_a, var_b = _blur(a * a) - mean_a**2, _blur(b * b) - mean_b**2
    covariance = _blur(a * b) - mean_a * mean_b
    return (2 * mean_a * mean_b + c1) / (mean_a**2 + mean_b**2 + c1), (2 * covariance + c2) / (var_a + var_b + c2)


def luma(image: Image) -> _Float:
    """Y of an 8-bit RGB image by BT.601, in the range 16 to 235, as in MATLAB's `rgb2ycbcr` but not rounded.

    Args:
        image: (H, W, 3). White is 255.

    Raises:
        ValueError: if there are not three channels.
    """
    if image.ndim != 3 or image.shape[2] != 3:
        raise ValueError(f"luma: expected an image (H, W, 3), got {image.shape}")
    y: _Float = 16.0 + image.astype(np.float64) @ np.array([65.481, 128.553, 24.966]) / 255.0
    return y


def _crop_border(image: Image, reference: Image, border: int) -> tuple[_Float, _Float]:
    if image.shape != reference.shape or image.ndim not in (2, 3):
        raise ValueError(f"expected two images of the same shape, got {image.shape} and {reference.shape}")
    if border < 0 or min(image.shape[:2]) <= 2 * border:
        raise ValueError(f"expected an image larger than its border of {border}, got {image.shape}")
    rows, columns = (slice(border, side - border) for side in image.shape[:2])
    return image[rows, columns].astype(np.float64), reference[rows, columns].astype(np.float64)


def _blur(image: _Float) -> _Float:
    """Gaussian means over all windows inside the image."""
    offsets = np.arange(_WINDOW) - _WINDOW // 2
    weights = np.exp(-(offsets**2) / (2 * _SIGMA**2))
    weights /= weights.sum()
    for axis in (0, 1):
        windows = np.lib.stride_tricks.sliding_window_view(image, _WINDOW, axis=axis)
        image = windows @ weights
    return image
