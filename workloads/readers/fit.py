"""How an image or a frame of any shape becomes the square that a network sees."""

from __future__ import annotations

from typing import Literal, TypeAlias

import numpy as np
from numpy.typing import NDArray

Fit: TypeAlias = Literal["crop", "pad", "stretch"]
"""`crop`: the largest square in the middle. `pad`: all of it, between black bars. `stretch`: all of it, distorted."""


def find_visible_box(width: float, height: float, fit: Fit) -> tuple[float, float, float, float]:
    """Left, top, right and bottom of the part of an image that the network sees, in pixels."""
    if fit != "crop":
        return 0, 0, width, height
    side = min(width, height)
    left, top = (width - side) / 2, (height - side) / 2
    return left, top, left + side, top + side


def find_content_size(width: float, height: float, size: int, fit: Fit) -> tuple[int, int]:
    """Columns and rows that the visible part takes in a square of `size`."""
    if fit != "pad":
        return size, size
    scale = size / max(width, height)
    return max(1, round(width * scale)), max(1, round(height * scale))


def pad_to_square(pixels: NDArray[np.uint8], size: int) -> NDArray[np.uint8]:
    """Put pixels (H, W, ...) into the middle of a black square."""
    rows, columns = pixels.shape[:2]
    top, left = (size - rows) // 2, (size - columns) // 2
    square = np.zeros((size, size, *pixels.shape[2:]), np.uint8)
    square[top : top + rows, left : left + columns] = pixels
    return square
