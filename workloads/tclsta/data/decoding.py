"""Reads the pairs of frames of a published video set. The setting `cache` keeps the results on disk."""

from __future__ import annotations

import contextlib
import hashlib
import io
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from neurofed.errors import StorageError
from neurofed.storage.files import write_atomically
from neurofed.storage.npy_lock import NPY_LOCK
from workloads.readers.clips.pairs import DECODED_SIDE, MAX_FLOW_PIXELS, Motion, pairs_to_input
from workloads.readers.events.frames import Floats
from workloads.readers.fit import Fit
from workloads.readers.videos import Bytes, read_frames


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


def read_input(
    path: Path, cache: Path, frames: int, size: int, motion: Motion, threshold: float, *, colour: bool, fit: Fit
) -> Floats:
    """`pairs_to_input` of a file, from the folder of the setting `cache` if possible. Its errors are ignored."""
    status = path.stat()
    file = str(path.resolve()), status.st_size, status.st_mtime_ns
    key = (*file, frames, size, motion, threshold, DECODED_SIDE, MAX_FLOW_PIXELS)
    # AVI files have no rotation and a constant rate, so their frames are always upright and even in time.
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
