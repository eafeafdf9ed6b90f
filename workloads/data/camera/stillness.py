"""Tells whether a camera still shows what a model has already answered."""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import Final

import numpy as np
from numpy.typing import NDArray
from PIL import Image

from workloads.data.camera.snapshots import CLIP_ENDING, CameraFile
from workloads.readers.video_stream import import_av

MAX_AGE_S: Final = 30.0
"""After this time the model answers again, so a change that hides in the noise is found late, but is found."""
_CELLS: Final = 48
_BLOCKS: Final = 6
"""Both divide each side of an image. Cells show a small change, and blocks a faint one."""
_NOISE_PER_MEDIAN: Final = 8
_MIN_CELL_LEVELS: Final = 4
_MAX_CELL_LEVELS: Final = 12
_MAX_BLOCK_LEVELS: Final = 2


class StillScene:
    """What an answered file has shown. Later files are compared with this one, so a slow change adds up."""

    def __init__(self, answered: CameraFile) -> None:
        frames = _iter_cells(answered)
        self._cells = next(frames)
        self._is_still = not any(map(self._differs, frames))
        self._until_s = answered.arrived_s + MAX_AGE_S

    def is_shown_by(self, snapshot: CameraFile) -> bool:
        """Whether each frame of a file differs from it only by noise."""
        if not self._is_still or snapshot.arrived_s >= self._until_s:
            return False
        return not any(map(self._differs, _iter_cells(snapshot)))

    def _differs(self, cells: NDArray[np.float32]) -> bool:
        change = cells - self._cells
        sizes = np.abs(change)
        noise = np.clip(_NOISE_PER_MEDIAN * np.median(sizes), _MIN_CELL_LEVELS, _MAX_CELL_LEVELS)
        blocks = change.reshape(_BLOCKS, _CELLS // _BLOCKS, _BLOCKS, _CELLS // _BLOCKS, -1).mean((1, 3))
        return bool(sizes.max() > noise or np.abs(blocks).max() > _MAX_BLOCK_LEVELS)


def _iter_cells(snapshot: CameraFile) -> Iterator[NDArray[np.float32]]:
    if snapshot.ending != CLIP_ENDING:
        yield _read_cells(snapshot.content)
        return
    with import_av().open(io.BytesIO(snapshot.content), "r", format="matroska") as container:
        for packet in container.demux():
            if packet.size:
                yield _read_cells(bytes(packet))


def _read_cells(jpeg: bytes) -> NDArray[np.float32]:
    with Image.open(io.BytesIO(jpeg)) as image:
        image.draft("YCbCr", (_CELLS, _CELLS))
        return np.asarray(image.resize((_CELLS, _CELLS), Image.Resampling.BILINEAR), np.float32)
