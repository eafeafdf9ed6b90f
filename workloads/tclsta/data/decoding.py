"""Turns video files into frames and motion. OpenCV computes the optical flow, and results are cached on disk.

The flow is that between a sampled frame and the next frame of the file, in a grey image of `DECODED_SIDE` rows or more.
It is divided by a twelfth of these rows, and clipped to -1..1. This needs the extra `video`. TV-L1 also needs
scikit-image (extra `images`).
"""

from __future__ import annotations

import contextlib
import hashlib
import importlib
import io
from pathlib import Path
from typing import Any, Literal, TypeAlias

import numpy as np
from numpy.typing import NDArray

from neuro_engine.extras import install_command
from neurofed.errors import ConfigError, StorageError
from neurofed.storage.files import write_atomically
from neurofed.storage.npy_lock import NPY_LOCK
from workloads.data.events.frames import Floats, emulate_events
from workloads.data.fit import Fit
from workloads.data.opencv import import_opencv
from workloads.data.videos import Bytes, read_frames

Motion: TypeAlias = Literal["events", "dis", "farneback", "tvl1"]
"""ON and OFF events, or optical flow: dense inverse search (Kroeger et al. 2016), Farneback (2003), TV-L1 (2007)."""
DECODED_SIDE = 96
"""Rows and columns to which clips are decoded, in pixels. Larger examples are decoded at their own size."""
_MAX_FLOW_PIXELS = 8.0


def read_pairs(
    path: Path, frames: int, size: int = DECODED_SIDE, *, colour: bool = False, fit: Fit = "stretch"
) -> Bytes:
    """Read frames at evenly spaced times, each with the next frame, scaled to a square: (T, 2, S, S).

    Args:
        path: the file. Damaged frames are left out.
        frames: number of frames, T. A shorter clip repeats some.
        size: rows and columns of the examples. S is at least `DECODED_SIDE`.
        colour: whether to read RGB, (T, 2, S, S, 3).
        fit: how a frame becomes square.

    Raises:
        ConfigError: if PyAV is not installed.
        DataError: if fewer than two frames can be decoded.
    """
    return read_frames(path, frames, max(size, DECODED_SIDE), following=1, colour=colour, fit=fit)


def compute_flow(before: Bytes, after: Bytes, method: Motion, *, fine: bool = False) -> Floats:
    """Optical flow (2, H, W) in pixels: columns, then rows. With `fine`, DIS goes down to half the size, not a quarter.

    Raises:
        ConfigError: if the method's package is not installed.
    """
    if method == "tvl1":
        field = _import_scikit_image("skimage.registration").optical_flow_tvl1(before / 255.0, after / 255.0)
        return np.asarray(field[::-1], dtype=np.float32)
    cv2 = import_opencv()
    before = np.ascontiguousarray(before)
    after = np.ascontiguousarray(after)
    if method == "dis":
        search = cv2.DISOpticalFlow_create(cv2.DISOPTICAL_FLOW_PRESET_FAST)
        if fine:
            search.setFinestScale(1)
        field = search.calc(before, after, None)
    else:
        field = cv2.calcOpticalFlowFarneback(before, after, None, 0.5, 3, 15, 3, 5, 1.2, 0)
    return np.ascontiguousarray(field.transpose(2, 0, 1), dtype=np.float32)


def pairs_to_input(pairs: Bytes, size: int, motion: Motion, threshold: float) -> Floats:
    """The input (T, F + 2, S, S) of both streams: the grey or RGB frame, then ON and OFF events, or the flow."""
    cv2 = import_opencv()

    def shrink(image: NDArray[Any]) -> Floats:
        resized: Floats = cv2.resize(image, (size, size), interpolation=cv2.INTER_AREA)
        return resized

    colour = pairs.ndim == 5
    grey = np.stack([[cv2.cvtColor(rgb, cv2.COLOR_RGB2GRAY) for rgb in pair] for pair in pairs]) if colour else pairs
    resized_pairs = np.stack([[shrink(frame) for frame in pair] for pair in grey]).astype(np.float32) / 255
    if motion == "events":
        motion_channels = emulate_events(np.ascontiguousarray(resized_pairs.swapaxes(0, 1)), threshold)[1]
    else:
        fields = (compute_flow(before, after, motion) for before, after in grey)
        reach = _MAX_FLOW_PIXELS * grey.shape[-1] / DECODED_SIDE
        motion_channels = np.stack([[np.clip(shrink(part) / reach, -1, 1) for part in field] for field in fields])
    frames = np.stack([shrink(rgb).transpose(2, 0, 1) for rgb in pairs[:, 0]]) / 255 if colour else resized_pairs[:, :1]
    return np.concatenate((frames, motion_channels), axis=1, dtype=np.float32)


def read_input(
    path: Path, cache: Path, frames: int, size: int, motion: Motion, threshold: float, *, colour: bool, fit: Fit
) -> Floats:
    """`pairs_to_input` of a file, from the folder of the setting `cache` if possible. Its errors are ignored."""
    status = path.stat()
    file = str(path.resolve()), status.st_size, status.st_mtime_ns
    key = (*file, frames, size, motion, threshold, DECODED_SIDE, _MAX_FLOW_PIXELS)
    # AVI files have no rotation and a constant rate, so that cached results of earlier versions are still right.
    version = "" if path.suffix.lower() == ".avi" else "upright, by time"
    version += ", colour" if colour else ""
    version += "" if fit == "stretch" else f", {fit}"
    cache_file = cache / f"{hashlib.sha256((repr(key) + version).encode()).hexdigest()}.npy"
    try:
        with NPY_LOCK:
            cached: NDArray[np.float16] = np.load(cache_file, allow_pickle=False)
        if cached.shape == (frames, 5 if colour else 3, size, size) and np.isfinite(cached).all():
            return cached.astype(np.float32)
    except (OSError, ValueError, EOFError):
        pass
    pairs = read_pairs(path, frames, size, colour=colour, fit=fit)
    example = pairs_to_input(pairs, size, motion, threshold).astype(np.float16)
    stream = io.BytesIO()
    np.save(stream, example, allow_pickle=False)
    with contextlib.suppress(StorageError):
        write_atomically(cache_file, stream.getvalue())
    return example.astype(np.float32)


def _import_scikit_image(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        raise ConfigError(f"optical flow needs scikit-image: run {install_command('images')}") from None
