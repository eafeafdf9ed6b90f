"""Scales an image to the square that a network sees.

Pillow rounds to bytes after each axis, and its versions take the axes in different orders. A grey level can change a
spiking network's answer, so this module chooses the order, and gives Pillow one axis at a time. It is the order of
Pillow 13.0, with which the stored models were trained. `workloads.export.scaling` repeats these steps in ONNX.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import numpy as np
from PIL import Image as Pillow

from .fit import Fit, find_content_size, find_visible_box, pad_to_square
from .images import Bytes, ImageStrips, open_strips

MAX_WHOLE_PIXELS: Final = 2**22
"""Larger images are scaled strip by strip, which takes less memory. So they are always scaled across first."""
TALL_FACTOR: Final = 2
"""A smaller image is scaled down first if it loses more than so many rows for each column that it loses."""
_Box = tuple[float, float, float, float]


@dataclass(frozen=True, slots=True)
class SquareReader:
    """Reads an image as a square of `size` rows and columns.

    It is a value, not a function, so that equal ones share decoded images.
    """

    size: int
    fit: Fit = "crop"

    @classmethod
    def from_settings(cls, settings: Any) -> SquareReader:
        """The reader of a task with the settings `size` and `fit`."""
        return cls(settings.size, settings.fit)

    @property
    def cache_key(self) -> str:
        return repr(self)

    def __call__(self, path: Path) -> Bytes:
        """(S, S, 3). Errors are as in `read_image`."""
        with open_strips(path, at_least=self.size) as image:
            if image.width * image.height <= MAX_WHOLE_PIXELS:
                return fit_image(np.concatenate(list(image.strips)), self.size, self.fit)
            box = find_visible_box(image.width, image.height, self.fit)
            columns, rows = find_content_size(image.width, image.height, self.size, self.fit)
            return pad_to_square(_scale_strips(image, box, columns, rows), self.size)


def read_reduced(path: Path, side: int) -> Bytes:
    """`read_image` in little memory: a large image keeps its shape, and about `side` pixels on its shorter side."""
    with open_strips(path, at_least=side) as image:
        if image.width * image.height <= MAX_WHOLE_PIXELS:
            return np.concatenate(list(image.strips))
        factor = min(1, side / min(image.width, image.height))
        box = (0, 0, image.width, image.height)
        return _scale_strips(image, box, round(factor * image.width), round(factor * image.height))


def fit_image(image: Bytes, size: int, fit: Fit = "crop") -> Bytes:
    """Scale an image (H, W, 3) to (S, S, 3): the mean of the pixels inside, or interpolated."""
    height, width = image.shape[:2]
    content = _scale(image, find_visible_box(width, height, fit), *find_content_size(width, height, size, fit))
    return pad_to_square(content, size)


def _scale(image: Bytes, box: _Box, columns: int, rows: int) -> Bytes:
    height, width = image.shape[:2]
    if height * width <= MAX_WHOLE_PIXELS and height - rows > max(0, TALL_FACTOR * (width - columns)):
        method = _choose_filter(box, columns, rows)
        return _scale_across(_scale_down(image, box, rows, method), box, columns, method)
    return _scale_strips(ImageStrips(width, height, iter([image])), box, columns, rows)


def _scale_strips(image: ImageStrips, box: _Box, columns: int, rows: int) -> Bytes:
    method = _choose_filter(box, columns, rows)
    narrow = [_scale_across(strip, box, columns, method) for strip in image.strips]
    return _scale_down(np.concatenate(narrow), box, rows, method)


def _choose_filter(box: _Box, columns: int, rows: int) -> Pillow.Resampling:
    left, top, right, bottom = box
    shrinks = right - left >= columns and bottom - top >= rows
    return Pillow.Resampling.BOX if shrinks else Pillow.Resampling.BILINEAR


def _scale_across(image: Bytes, box: _Box, columns: int, method: Pillow.Resampling) -> Bytes:
    left, _, right, _ = box
    return np.asarray(Pillow.fromarray(image).resize((columns, len(image)), method, (left, 0, right, len(image))))


def _scale_down(image: Bytes, box: _Box, rows: int, method: Pillow.Resampling) -> Bytes:
    _, top, _, bottom = box
    width = image.shape[1]
    return np.asarray(Pillow.fromarray(image).resize((width, rows), method, (0, top, width, bottom)))
