"""Gets the bytes from functions that write a file."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from neurofed.storage.temporary import make_temporary_folder


def capture_file(write: Callable[[Path], object], ending: str) -> bytes:
    """The content that a function writes to a file with this ending."""
    with make_temporary_folder() as folder:
        path = Path(folder, f"result{ending}")
        write(path)
        return path.read_bytes()
