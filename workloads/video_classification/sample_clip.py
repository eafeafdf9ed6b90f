"""The demo's clips as animated PNG files. Unlike videos, they need no extra package."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Final

import numpy as np
from numpy.typing import NDArray
from PIL import Image

from neurofed.errors import DataError
from neurofed.storage.files import write_atomically
from workloads.data.synthetic.moving_actions import CLASSES, MovingActions
from workloads.readers.images import open_image
from workloads.video_classification.settings import Settings

SAMPLE_ENDING: Final = ".clip"
"""With the ending of an image, the model would count as one that reads images."""
_FRAME_MS: Final = 125


def write_sample_clip(folder: Path, settings: Settings, seed: int) -> Path:
    """Write the first test clip of a run into a folder. The file's name is its class."""
    (clip,) = MovingActions(seed, settings.frames, settings.size).clips("test", [0])
    first, *others = (Image.fromarray(frame) for frame in np.rint(255 * clip).astype(np.uint8))
    content = io.BytesIO()
    first.save(content, "PNG", save_all=True, append_images=others, duration=_FRAME_MS)
    path = folder / f"{CLASSES[0]}{SAMPLE_ENDING}"
    write_atomically(path, content.getvalue())
    return path


def read_sample_clip(path: Path, settings: Settings) -> NDArray[np.uint8]:
    """The grey frames (T, S, S) of a file. Raises `DataError` if it is damaged, or has another shape."""
    with open_image(path) as image:
        count = getattr(image, "n_frames", 1)
        if (count, *image.size) != (settings.frames, settings.size, settings.size):
            raise DataError(
                f"{path}: expected {settings.frames} frames of {settings.size}x{settings.size} pixels, got {count} of "
                f"{image.width}x{image.height}: convert the file to a video"
            )
        frames = []
        for index in range(count):
            image.seek(index)
            frames.append(np.asarray(image.convert("L")))
    return np.stack(frames)
