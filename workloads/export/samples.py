"""Generates the sample files of an export. They are never a user's data, because an export is handed on."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import numpy as np
from PIL import Image as Pillow

from workloads.data.synthetic.leaves import dead_leaves
from workloads.readers.events import Sensor
from workloads.readers.images import Bytes, to_bytes
from workloads.readers.video_stream import import_av

_SCENE_SIDE: Final = 96
_FRAME_SIZE, _FRAME_RATE, _FRAMES = (128, 96), 25, 40
_EVENTS: Final = 20_000
_DAT_KIND_AND_SIZE: Final = bytes([0x0C, 8])
_NOISE_LEVELS: Final = 25


def write_images(folder: Path, size: int) -> Iterator[Path]:
    """An image for each way of scaling to `size`. The JPEG is large enough to be decoded at a smaller size."""
    shapes = {"wide.png": (2.1, 1.3), "tall.png": (1.2, 2.3), "small.png": (0.7, 0.5), "large.jpg": (3.1, 2.4)}
    for seed, (name, factors) in enumerate(shapes.items()):
        columns, rows = (max(1, round(factor * size)) for factor in factors)
        _draw_scene(seed, columns, rows).save(folder / name)
        yield folder / name


def write_small_photos(folder: Path) -> Iterator[Path]:
    """Images for an upscaler: a clean one, one with clear noise, and a grey one with alpha."""
    pixels = np.asarray(_draw_scene(0, 45, 38))
    smooth = np.asarray(_draw_scene(1, 6, 5).resize((56, 48), Pillow.Resampling.BICUBIC))
    noisy = to_bytes(smooth + np.random.default_rng(0).normal(0, _NOISE_LEVELS, smooth.shape))
    disc = np.hypot(*np.ogrid[-12:12, -12:12]) < 9
    logo = np.dstack([pixels[:24, :24, 0], np.uint8(255) * disc])
    for name, image in (("clean.png", pixels), ("noisy.png", noisy), ("logo.png", logo)):
        Pillow.fromarray(image).save(folder / name)
        yield folder / name


def write_clips(folder: Path) -> Iterator[Path]:
    """A gesture, and another one behind which somebody walks by. Raises `ConfigError` without PyAV."""
    av = import_av()
    for name, has_passer_by in (("gesture.mp4", False), ("passer-by.mp4", True)):
        with av.open(str(folder / name), "w") as container:
            stream = container.add_stream("mpeg4", rate=_FRAME_RATE)
            stream.codec_context.width, stream.codec_context.height = _FRAME_SIZE
            for pixels in _film_gesture(has_passer_by=has_passer_by):
                container.mux(stream.encode(av.VideoFrame.from_ndarray(pixels, "rgb24")))
            container.mux(stream.encode())
        yield folder / name


def write_recordings(folder: Path, sensor: Sensor | None) -> Iterator[Path]:
    """The events of a spot that circles in either direction, in Prophesee's DAT. The default sensor is 64x64."""
    rows, columns = sensor or Sensor(64, 64)
    rng, time_us = np.random.default_rng(0), 50 * np.arange(_EVENTS)
    for name, direction in (("clockwise.dat", 1), ("anticlockwise.dat", -1)):
        angles = direction * np.linspace(0, 2 * np.pi, _EVENTS)
        places = 0.5 + 0.3 * np.stack([np.cos(angles), np.sin(angles)]) + rng.uniform(-0.1, 0.1, (2, _EVENTS))
        x, y = (places * [[columns], [rows]]).astype(np.int64)
        on = rng.integers(2, size=_EVENTS)
        header = f"% Version 2\n% Width {columns}\n% Height {rows}\n".encode() + _DAT_KIND_AND_SIZE
        (folder / name).write_bytes(header + np.stack([time_us, x | y << 14 | on << 28], 1).astype("<u4").tobytes())
        yield folder / name


def _draw_scene(seed: int, columns: int, rows: int) -> Pillow.Image:
    rng = np.random.default_rng(seed)
    pixels = np.dstack([dead_leaves(rng, _SCENE_SIDE) for _ in range(3)]).astype(np.uint8)
    return Pillow.fromarray(pixels).resize((columns, rows), Pillow.Resampling.BICUBIC)


def _film_gesture(*, has_passer_by: bool) -> Iterator[Bytes]:
    columns, rows = _FRAME_SIZE
    background = np.asarray(_draw_scene(0, columns, rows)) // 2
    texture = np.asarray(_draw_scene(1, columns, rows)) // 2 + 128
    for share in np.linspace(0, 1, _FRAMES):
        frame = background.copy()
        if has_passer_by:
            left = round(share * (columns - 14))
            frame[8:-8, left : left + 14] = texture[8:-8, :14]
        top = round(40 + 24 * np.sin(2 * np.pi * share))
        frame[top : top + 18, 55:73] = texture[:18, -18:]
        yield frame
