"""Draws patches from any number of photos. The pixels wait in a temporary file, so memory does not grow with them."""

from __future__ import annotations

import hashlib
import math
import os
import tempfile
import weakref
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy as np
from PIL import Image as Pillow

from neurofed.errors import ConfigError
from neurofed.storage.files import convert_write_errors, make_folder
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.patches import random_crops

MAX_PIXELS = 1_500_000
"""Larger photos are reduced to this size, because a camera's photo is seldom sharp at its last pixel."""
_SCALES = 1.0, 0.7, 0.5, 0.35
_CANDIDATES = 3
"""Of so many random patches, the one with the most detail is used. Sky and walls teach little."""


class PatchDataset:
    """Photos, each at several sizes.

    Args:
        photos: they are read once, one by one.
        size: rows and columns of a patch. Smaller photos are left out.
        folder: where the temporary file is. It takes up to 8.4 MB a photo.

    Attributes:
        count: number of photos that are used.
        digest: a hash of their sizes and rough colours, which does not depend on the last bits of a decoder.

    Raises:
        ConfigError: if no photo is large enough.
        StorageError: if the file cannot be written.
    """

    def __init__(self, photos: Iterable[Image], size: int, folder: Path) -> None:
        self._size = size
        self.count = 0
        digest = hashlib.sha256()
        self._levels: list[tuple[int, int, int]] = []
        with convert_write_errors(folder):
            make_folder(folder)
            self._file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115
            weakref.finalize(self, self._file.close)
            for photo in photos:
                levels = list(_iter_scales(photo, size))
                self.count += bool(levels)
                for level in levels:
                    self._levels.append((self._file.tell(), level.shape[0], level.shape[1]))
                    self._file.write(level.tobytes())
                    digest.update(f"{level.shape} {int(level.mean()) // 8}".encode())
            self._file.flush()
        if not self.count:
            raise ConfigError(f"no photo has {size}x{size} pixels or more; use a smaller `size`")
        self.digest = digest.hexdigest()[:16]
        sides = np.sqrt([height * width for _, height, width in self._levels])
        self._probabilities = sides / sides.sum()

    def draw(self, count: int, rng: np.random.Generator) -> Image:
        """Random patches (count, size, size, 3), mirrored and turned at random."""
        level_indices = rng.choice(len(self._levels), (count, _CANDIDATES), p=self._probabilities)
        candidates = ([self._read_patch(level, rng) for level in levels] for levels in level_indices)
        return np.stack([max(patches, key=_measure_detail) for patches in candidates])

    def describe(self) -> dict[str, int | str]:
        """What a training stores, so that it continues only with the same photos."""
        return {"photos": self.count, "hash of photos": self.digest}

    def _read_patch(self, level: int, rng: np.random.Generator) -> Image:
        start, height, width = self._levels[level]
        top = int(rng.integers(height - self._size + 1))
        rows = os.pread(self._file.fileno(), self._size * width * 3, start + top * width * 3)
        strip = np.frombuffer(rows, np.uint8).reshape(self._size, width, 3)
        patch: Image = random_crops([strip], 1, self._size, rng)[0]
        return patch


def _iter_scales(photo: Image, size: int) -> Iterator[Image]:
    whole = Pillow.fromarray(photo)
    largest = min(1.0, math.sqrt(MAX_PIXELS / (whole.width * whole.height)))
    for scale in _SCALES:
        width, height = (round(side * largest * scale) for side in whole.size)
        if min(width, height) >= size:
            yield np.asarray(whole.resize((width, height), Pillow.Resampling.BICUBIC))


def _measure_detail(patch: Image) -> float:
    green = patch[::4, ::4, 1].astype(np.float32)
    return float(np.abs(np.diff(green, axis=0)).mean() + np.abs(np.diff(green, axis=1)).mean())
