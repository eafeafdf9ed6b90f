"""Turns the PIL images in a user's Datasets into arrays (C, H, W)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import numpy as np
from numpy.typing import NDArray
from PIL import Image

FindWhite = Callable[[Image.Image], float]
"""Returns the value of white for an image with more than 8 bits."""
_WHITE_LEVELS = (255.0, 4095.0, 65535.0)
"""Of 8, 12 and 16 bits. Cameras and microscopes save 12 bits as 16."""
_MAX_SCALED = 16.0
"""Floating-point pixels up to this magnitude were scaled or standardised by their owner."""


class GreyImage(np.ndarray[Any, Any]):
    """An array (1, H, W) that was a grey image. A module for colour can take it with three equal channels."""


class ColourImage(np.ndarray[Any, Any]):
    """An array (3, H, W) that was an image. Grey ones in its data set need three channels too."""


def is_deep(value: object) -> bool:
    """Whether a value is an image whose pixels have more than 8 bits."""
    return isinstance(value, Image.Image) and value.mode.startswith(("I", "F"))


def get_nominal_white(image: Image.Image) -> float:
    """White by the type of the pixels alone."""
    return 1.0 if image.mode == "F" else _WHITE_LEVELS[-1]


def choose_white(images: Iterable[Image.Image]) -> float | None:
    """One value of white for several images: the least usual one that no pixel exceeds. None if all are black."""
    largest = 0.0
    are_floats = True
    for image in images:
        pixels = np.abs(np.asarray(image, np.float32))
        largest = float(pixels.max(initial=largest, where=np.isfinite(pixels)))
        are_floats &= image.mode == "F"
    if not largest:
        return None
    if are_floats and largest <= _MAX_SCALED:
        return 1.0
    return next((white for white in _WHITE_LEVELS if largest <= white), largest)


def convert_image(image: Image.Image, find_white: FindWhite) -> NDArray[np.float32]:
    """The pixels (C, H, W), with white at 1. Grey has one channel, and all other images have three."""
    if is_deep(image):
        grey = np.asarray(image, np.float32) / np.float32(find_white(image))
    elif image.mode in ("1", "L", "LA"):
        grey = np.asarray(image.convert("L"), np.float32) / np.float32(255)
    else:
        colour = np.asarray(image.convert("RGB"), np.float32) / np.float32(255)
        return colour.transpose(2, 0, 1).view(ColourImage)
    return grey[None].view(GreyImage)
