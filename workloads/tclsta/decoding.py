"""Turns video files into frames and motion. OpenCV computes the optical flow, and results are cached on disk.

The flow is that between a sampled frame and the next frame of the file, in a grey image with a side of `SIDE` pixels
or more. It is divided by a twelfth of that side, and clipped to -1..1. This needs the extra `video`. TV-L1 also
needs scikit-image (extra `images`).
"""

from __future__ import annotations

import hashlib
import importlib
import io
from pathlib import Path
from typing import Any, Literal, TypeAlias

import numpy as np
from numpy.typing import NDArray

from neurofed.errors import ConfigError, DataError, StorageError
from neurofed.storage.files import write_atomically
from workloads.data.events.frames import Floats, emulate_events
from workloads.data.videos import Bytes, read_video

Motion: TypeAlias = Literal["events", "dis", "farneback", "tvl1"]
"""ON and OFF events, or optical flow: dense inverse search (Kroeger et al. 2016), Farneback (2003), TV-L1 (2007)."""
SIDE = 96
"""Rows and columns to which clips are decoded, in pixels. Larger examples are decoded at their own size."""
_REACH = 8.0


def read_pairs(path: Path, frames: int, size: int = SIDE, *, colour: bool = False) -> Bytes:
    """Read frames at evenly spaced times, each with the next frame, scaled to a square: (T, 2, S, S).

    Args:
        path: the file. Damaged frames are left out.
        frames: number of frames, T. A shorter clip repeats some.
        size: rows and columns of the examples. S is at least `SIDE`.
        colour: whether to read RGB, (T, 2, S, S, 3).

    Raises:
        ConfigError: if PyAV is not installed.
        DataError: if fewer than two frames can be decoded.
    """
    video = read_video(path, max(size, SIDE), colour=colour)
    if len(video.frames) < 2:
        raise DataError(f"{path.name}: expected at least two frames, got one")
    return video.sample_frames(frames, following=1)


def flow(before: Bytes, after: Bytes, method: Motion) -> Floats:
    """Optical flow (2, H, W) in pixels: columns, then rows.

    Raises:
        ConfigError: if the method's package is not installed.
    """
    if method == "tvl1":
        found = _package("skimage.registration").optical_flow_tvl1(before / 255.0, after / 255.0)
        return np.asarray(found[::-1], dtype=np.float32)
    cv2 = _package("cv2")
    before, after = np.ascontiguousarray(before), np.ascontiguousarray(after)
    if method == "dis":
        found = cv2.DISOpticalFlow_create(cv2.DISOPTICAL_FLOW_PRESET_FAST).calc(before, after, None)
    else:
        found = cv2.calcOpticalFlowFarneback(before, after, None, 0.5, 3, 15, 3, 5, 1.2, 0)
    return np.ascontiguousarray(found.transpose(2, 0, 1), dtype=np.float32)


def pairs_to_input(pairs: Bytes, size: int, motion: Motion, threshold: float) -> Floats:
    """The input (T, F + 2, S, S) of both streams: the grey or RGB frame, then ON and OFF events, or the flow."""
    cv2 = _package("cv2")

    def small(image: NDArray[Any]) -> Floats:
        resized: Floats = cv2.resize(image, (size, size), interpolation=cv2.INTER_AREA)
        return resized

    colour = pairs.ndim == 5
    grey = np.stack([[cv2.cvtColor(rgb, cv2.COLOR_RGB2GRAY) for rgb in pair] for pair in pairs]) if colour else pairs
    seen = np.stack([[small(frame) for frame in pair] for pair in grey]).astype(np.float32) / 255
    if motion == "events":
        moved = emulate_events(np.ascontiguousarray(seen.swapaxes(0, 1)), threshold)[1]
    else:
        fields = (flow(before, after, motion) for before, after in grey)
        reach = _REACH * grey.shape[-1] / SIDE
        moved = np.stack([[np.clip(small(part) / reach, -1, 1) for part in field] for field in fields])
    frames = np.stack([small(rgb).transpose(2, 0, 1) for rgb in pairs[:, 0]]) / 255 if colour else seen[:, :1]
    return np.concatenate((frames, moved), axis=1, dtype=np.float32)


def read_input(
    path: Path, cache: Path | None, frames: int, size: int, motion: Motion, threshold: float, *, colour: bool = False
) -> Floats:
    """`pairs_to_input` of a file, from the cache if possible. Errors of the cache are ignored."""
    if cache is None:
        return pairs_to_input(read_pairs(path, frames, size, colour=colour), size, motion, threshold)
    status = path.stat()
    what = (str(path.resolve()), status.st_size, status.st_mtime_ns, frames, size, motion, threshold, SIDE, _REACH)
    # AVI files have no rotation and a constant rate, so that cached results of earlier versions are still right.
    reading = "" if path.suffix.lower() == ".avi" else "upright, by time"
    reading += ", colour" if colour else ""
    place = cache / f"{hashlib.sha256((repr(what) + reading).encode()).hexdigest()}.npy"
    try:
        kept: NDArray[np.float16] = np.load(place, allow_pickle=False)
        if kept.shape == (frames, 5 if colour else 3, size, size) and np.isfinite(kept).all():
            return kept.astype(np.float32)
    except (OSError, ValueError, EOFError):
        pass
    made = pairs_to_input(read_pairs(path, frames, size, colour=colour), size, motion, threshold).astype(np.float16)
    stream = io.BytesIO()
    np.save(stream, made, allow_pickle=False)
    try:
        write_atomically(place, stream.getvalue())
    except StorageError:
        return made.astype(np.float32)
    return made.astype(np.float32)


def _package(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        package, extra = ("OpenCV", "video") if name == "cv2" else ("scikit-image", "images")
        raise ConfigError(f"optical flow needs {package}: run pip install 'neurofed[{extra}]'") from None
