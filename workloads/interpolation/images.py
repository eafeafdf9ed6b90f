"""Checks and converts images: grey or colour, 8 or 16 bits or floating-point."""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt

from neurofed.errors import ConfigError

Image = npt.NDArray[Any]

MIN_SIDE = 4
"""Least number of rows and columns of an image."""


def white_level(image: Image) -> float:
    """The value of white: the largest of an integer type, 1.0 of a floating-point type."""
    return float(np.iinfo(image.dtype).max) if image.dtype.kind == "u" else 1.0


def check_image(image: Image) -> None:
    """Raise an error if an image cannot be interpolated.

    Raises:
        ConfigError: if the type, the shape or the values are not supported.
    """
    if image.dtype not in (np.uint8, np.uint16, np.float32, np.float64):
        hint = ": convert 1-bit images to 8 bits" if image.dtype == np.bool_ else ""
        raise ConfigError(f"expected an image of uint8, uint16, float32 or float64, got {image.dtype}{hint}")
    if image.ndim not in (2, 3) or (image.ndim == 3 and image.shape[2] != 3):
        hint = ": remove the alpha channel" if image.ndim == 3 and image.shape[2] in (2, 4) else ""
        raise ConfigError(f"expected a grey image (H, W) or a colour image (H, W, 3), got {image.shape}{hint}")
    if min(image.shape[:2]) < MIN_SIDE:
        raise ConfigError(f"expected an image of at least {MIN_SIDE}x{MIN_SIDE} pixels, got {image.shape[:2]}")
    if image.dtype.kind == "f" and not (np.isfinite(image).all() and image.min() >= 0.0 and image.max() <= 1.0):
        raise ConfigError("the image has pixels that are NaN or outside the range from 0.0 to 1.0; scale or clip them")


def convert_like(image: npt.NDArray[np.float64], like: Image) -> Image:
    """Convert an image with white at 1.0 to the type of `like`, rounded and clipped."""
    scaled = np.clip(image, 0.0, 1.0) * white_level(like)
    return (np.rint(scaled) if like.dtype.kind == "u" else scaled).astype(like.dtype)
