"""Gets the bytes from functions that write a file."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from pathlib import Path


def capture_file(write: Callable[[Path], object], ending: str) -> bytes:
    """The content that a function writes to a file with this ending."""
    with tempfile.TemporaryDirectory(prefix="neurofed-") as folder:
        path = Path(folder, f"result{ending}")
        write(path)
        return path.read_bytes()
