"""Turns video files into frames and motion. OpenCV computes the optical flow, and results are cached on disk.

The flow is that between a sampled frame and the next frame of the file, in a grey picture with a side of `SIDE` pixels.
It is divided by `_REACH` pixels and clipped to -1..1. This needs the extra `video`. TV-L1 also needs scikit-image
(extra `images`).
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
"""Rows and columns to which clips are decoded, in pixels. No example can be larger."""
_REACH = 8.0


def read_pairs(path: Path, frames: int) -> Bytes:
    """Read frames at evenly spaced times, each with the next frame, in grey and scaled to a square: (T, 2, SIDE, SIDE).

    Args:
        path: the file. Damaged frames are left out.
        frames: number of frames, T. A shorter clip repeats some.

    Raises:
        ConfigError: if PyAV is not installed.
        DataError: if fewer than two frames can be decoded.
    """
    film = read_video(path, SIDE)
    if len(film.frames) < 2:
        raise DataError(f"{path.name}: expected at least two frames, got one")
    return film.sample_frames(frames, following=1)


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
    """The input of both streams for a clip: (T, 3, S, S), the frame, then ON and OFF events, or the flow."""
    cv2 = _package("cv2")

    def small(image: NDArray[Any]) -> Floats:
        resized: Floats = cv2.resize(image, (size, size), interpolation=cv2.INTER_AREA)
        return resized

    seen = np.stack([[small(frame) for frame in pair] for pair in pairs]).astype(np.float32) / 255
    if motion == "events":
        moved = emulate_events(np.ascontiguousarray(seen.swapaxes(0, 1)), threshold)[1]
    else:
        fields = (flow(before, after, motion) for before, after in pairs)
        moved = np.stack([[np.clip(small(part) / _REACH, -1, 1) for part in field] for field in fields])
    return np.concatenate((seen[:, :1], moved), axis=1, dtype=np.float32)


def read_input(path: Path, cache: Path | None, frames: int, size: int, motion: Motion, threshold: float) -> Floats:
    """`pairs_to_input` of a file, from the cache if possible. Errors of the cache are ignored."""
    if cache is None:
        return pairs_to_input(read_pairs(path, frames), size, motion, threshold)
    status = path.stat()
    what = (str(path.resolve()), status.st_size, status.st_mtime_ns, frames, size, motion, threshold, SIDE, _REACH)
    # AVI files have no rotation and a constant rate, so that cached results of earlier versions are still right.
    reading = "" if path.suffix.lower() == ".avi" else "upright, by time"
    place = cache / f"{hashlib.sha256((repr(what) + reading).encode()).hexdigest()}.npy"
    try:
        kept: NDArray[np.float16] = np.load(place, allow_pickle=False)
        if kept.shape == (frames, 3, size, size) and np.isfinite(kept).all():
            return kept.astype(np.float32)
    except (OSError, ValueError, EOFError):
        pass
    made = pairs_to_input(read_pairs(path, frames), size, motion, threshold).astype(np.float16)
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
