"""Reads a worker's own photos, for workloads that learn from pixels.

Photos from cameras are rarely sharp at the level of single pixels. Large photos are therefore halved as long as they
keep `REDUCED_SIDE` rows and columns. This also saves time and memory.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import numpy as np

from neurofed.errors import DataError
from workloads.readers.images import Bytes, open_strips, read_image

REDUCED_SIDE: Final = 1024
"""Least number of rows and columns to which a large photo is reduced."""


@dataclass(frozen=True, slots=True)
class PhotoReader:
    """Reads a photo, as a `Decode` function for `OwnData.read`. Equal values share decoded photos.

    Attributes:
        min_side: least number of rows and columns of a photo.
    """

    min_side: int

    @property
    def cache_key(self) -> str:
        return repr(self)

    def __call__(self, path: Path) -> Bytes:
        """(H, W, 3).

        Raises:
            DataError: if the file is not an image, or too small.
        """
        photo = self._decode(path)
        if min(photo.shape[-3:-1]) < self.min_side:
            size = "{}x{}".format(*photo.shape[-3:-1])
            raise DataError(f"{path}: expected at least {self.min_side}x{self.min_side} pixels, got {size}")
        return photo

    def _decode(self, path: Path) -> Bytes:
        with open_strips(path, at_least=REDUCED_SIDE, kept_bytes=2) as image:
            return reduce_strips(image.strips, min(image.width, image.height))


class WholePhotoReader(PhotoReader):
    """Never reduces a photo, so that it still fits its partner."""

    def _decode(self, path: Path) -> Bytes:
        return read_image(path)


def reduce_strips(strips: Iterable[Bytes], short_side: int) -> Bytes:
    """The photo that has these strips of rows. It is halved as long as it keeps `REDUCED_SIDE`."""
    for _ in range((short_side // REDUCED_SIDE).bit_length() - 1):
        strips = map(_halve, strips)
    return np.concatenate(list(strips))


def _halve(photo: Bytes) -> Bytes:
    """The mean of each 2x2 pixels. An odd row or column at the end is left out."""
    rows, columns = (side // 2 * 2 for side in photo.shape[:2])
    pairs = photo[:rows:2].astype(np.uint16) + photo[1:rows:2]
    return ((pairs[:, :columns:2] + pairs[:, 1:columns:2] + 2) // 4).astype(np.uint8)
