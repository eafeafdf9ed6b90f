"""Temporary files for predictions, because decoders take a path with an ending."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from neurofed.errors import StorageError

FOLDER_VARIABLE: Final = "NEUROFED_PREDICTION_TMPDIR"
"""It replaces TMPDIR for these files. A board's service names a folder in memory, to predict when its disk fails."""


def make_temporary_folder() -> tempfile.TemporaryDirectory[str]:
    """Make a private folder. Raises `StorageError`."""
    parent = os.environ.get(FOLDER_VARIABLE) or None
    with explain_write_errors():
        return tempfile.TemporaryDirectory(prefix="neurofed-", dir=parent, ignore_cleanup_errors=True)


@contextmanager
def temporary_file(content: bytes, ending: str = "") -> Iterator[Path]:
    """Context manager: a private file with this content and ending. Raises `StorageError`."""
    with make_temporary_folder() as folder:
        path = Path(folder, f"file{ending}")
        with explain_write_errors():
            path.write_bytes(content)
        yield path


@contextmanager
def explain_write_errors() -> Iterator[None]:
    """Context manager: an `OSError` of a temporary file becomes a `StorageError`."""
    try:
        yield
    except OSError as error:
        variable = FOLDER_VARIABLE if os.environ.get(FOLDER_VARIABLE) else "TMPDIR"
        raise StorageError(
            f"cannot write a temporary file ({error.strerror}): make room, or set {variable} to a writable folder"
        ) from None
