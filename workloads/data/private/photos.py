"""Reads a worker's own photos, for workloads that learn from pixels.

Photos from cameras are rarely sharp at the level of single pixels. Large photos are therefore halved as long as they
keep `ENOUGH` rows and columns. This also saves time and memory.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final

import numpy as np

from neurofed.errors import DataError
from workloads.data.images import Bytes, read_image

ENOUGH: Final = 1024
"""Least number of rows and columns to which a large photo is reduced."""


@dataclass(frozen=True, slots=True)
class Photo:
    """Reads a photo, as a `Decode` function for `OwnData.read`. Equal values share decoded photos.

    Attributes:
        smallest: least number of rows and columns of a photo.
    """

    smallest: int

    def __call__(self, path: Path) -> Bytes:
        """(H, W, 3).

        Raises:
            DataError: if the file is not a picture, or too small.
        """
        photo = read_image(path, at_least=ENOUGH)
        while min(photo.shape[:2]) >= 2 * ENOUGH:
            photo = _halved(photo)
        if min(photo.shape[:2]) < self.smallest:
            size = f"{photo.shape[0]}x{photo.shape[1]}"
            raise DataError(f"{path}: expected at least {self.smallest}x{self.smallest} pixels, got {size}")
        return photo


def _halved(photo: Bytes) -> Bytes:
    """The mean of each 2x2 pixels. An odd row or column at the end is left out."""
    rows, columns = (side // 2 * 2 for side in photo.shape[:2])
    pairs = photo[:rows:2].astype(np.uint16) + photo[1:rows:2]
    return ((pairs[:, :columns:2] + pairs[:, 1:columns:2] + 2) // 4).astype(np.uint8)
