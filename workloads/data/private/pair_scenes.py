"""Checks that the two images of a pair show one scene. Numbers that are off by one would give pairs that do not."""

from __future__ import annotations

from typing import Final

import numpy as np
import numpy.typing as npt
from PIL import Image, ImageFilter

from workloads.readers.images import Bytes

_SIDE: Final = 48
"""Images are compared with at most this shorter side, so that noise and a small shift matter little."""
_FINE_PIXELS, _COARSE_PIXELS = 1, 4
_MIN_CONTRAST_LEVELS: Final = 3.0
_MIN_CORRELATION: Final = 0.4


def show_one_scene(small: Bytes, large: Bytes) -> bool:
    """Whether two images (H, W, 3) have the same shapes, in any size and light. True if they are too plain to tell."""
    reduction = max(1.0, min(small.shape[:2]) / _SIDE)
    size = round(small.shape[1] / reduction), round(small.shape[0] / reduction)
    first, second = (_extract_shapes(image, size) for image in (small, large))
    if max(first.std(), second.std()) < _MIN_CONTRAST_LEVELS:
        return True
    return bool(abs(np.mean(first * second)) > _MIN_CORRELATION * first.std() * second.std())


def _extract_shapes(image: Bytes, size: tuple[int, int]) -> npt.NDArray[np.float32]:
    """The grey image without its noise, and without large gradients such as the sky's, which many scenes share."""
    stride = max(1, image.shape[1] // (4 * size[0]))
    grey = Image.fromarray(image[::stride, ::stride]).convert("L").resize(size, Image.Resampling.BOX)
    fine, coarse = (grey.filter(ImageFilter.GaussianBlur(radius)) for radius in (_FINE_PIXELS, _COARSE_PIXELS))
    shapes = np.asarray(fine, np.float32) - np.asarray(coarse, np.float32)
    return np.asarray(shapes - shapes.mean(), np.float32)
