"""Small images of the files that a model got wrong."""

from __future__ import annotations

import io
from pathlib import Path

import numpy as np
from PIL import Image
from torch import Tensor

from neurofed.errors import DataError
from workloads.own_data import KINDS
from workloads.prediction import FileAnswer, FileInput
from workloads.readers.images import Bytes, read_image
from workloads.readers.videos import is_video, read_frames

_SIDE = 256
"""Most rows and columns, in pixels."""
_FRAMES = 4


def draw_thumbnail(path: Path, reading: FileInput | FileAnswer) -> bytes:
    """A PNG file of an image, of four frames of a video, or else of the network's input. Empty if there is none."""
    try:
        pixels = _read_pixels(path, reading)
    except (DataError, OSError):  # it has changed since it was scored
        return b""
    if pixels is None:
        return b""
    image, content = Image.fromarray(pixels), io.BytesIO()
    image.thumbnail((_SIDE, _SIDE))
    image.save(content, "PNG")
    return content.getvalue()


def _read_pixels(path: Path, reading: FileInput | FileAnswer) -> Bytes | None:
    if path.suffix.lower() in KINDS["images"]:
        return read_image(path, at_least=_SIDE)
    if is_video(path):
        return _tile(read_frames(path, _FRAMES, _SIDE // 2 - 1, colour=True, fit="pad"))
    inputs = reading.read(path) if isinstance(reading, FileInput) else None
    if not isinstance(inputs, Tensor) or inputs.dim() != 5:
        return None
    frames = inputs[np.linspace(0, len(inputs) - 1, _FRAMES, dtype=int).tolist(), 0, 0].float().numpy()
    return _tile((255 * (frames - frames.min()) / (np.ptp(frames) or 1)).astype(np.uint8))


def _tile(frames: Bytes) -> Bytes:
    """Four frames in two rows, with a line between them."""
    lined = np.pad(frames, [(0, 0), (0, 1), (0, 1), (0, 0)][: frames.ndim], constant_values=128)
    return np.vstack([np.hstack(list(lined[:2])), np.hstack(list(lined[2:]))])[:-1, :-1]
