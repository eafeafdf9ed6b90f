"""Reads text files with `neuro_engine.text_files`, and names the file and its expected content in each error."""

from __future__ import annotations

import string
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from neuro_engine import text_files
from neurofed.errors import ConfigError, NeuroFedError

CELL_PADDING = f'{string.whitespace}\xa0,;"'
"""Characters that spreadsheets add around cells and rows."""
ErrorClass = type[NeuroFedError]


def read_text(
    path: Path, what: str = "text", error: ErrorClass = ConfigError, max_bytes: int = text_files.MAX_BYTES
) -> str:
    """Read a text file.

    Args:
        path: the file.
        what: the expected content, for the error message.
        error: the kind of error to raise.
        max_bytes: a larger file is refused before it is read.

    Raises:
        NeuroFedError: if the file cannot be read, is too large, or is not text.
    """
    with _explain_errors(path, what, error):
        return text_files.read_text(path, max_bytes)


def decode(data: bytes, where: str, what: str = "text", error: ErrorClass = ConfigError) -> str:
    """Decode the bytes of a text file. `where` is its name for errors; the rest is as for `read_text`."""
    with _explain_errors(where, what, error):
        return text_files.decode(data)


def read_toml(path: Path, what: str = "a TOML file", error: ErrorClass = ConfigError) -> dict[str, Any]:
    """Read a TOML file. Arguments and errors are as for `read_text`."""
    with _explain_errors(path, what, error):
        return text_files.read_toml(path)


def read_json(path: Path, what: str = "a JSON file", error: ErrorClass = ConfigError) -> Any:
    """Read a JSON file. Arguments and errors are as for `read_text`."""
    with _explain_errors(path, what, error):
        return text_files.read_json(path)


def read_lines(path: Path, what: str = "a list", error: ErrorClass = ConfigError) -> list[tuple[int, str]]:
    """Read the non-empty lines of a file, with their numbers. Arguments and errors are as for `read_text`."""
    lines = enumerate(read_text(path, what, error).split("\n"), 1)
    return [(line_number, bare) for line_number, line in lines if (bare := line.strip(CELL_PADDING))]


@contextmanager
def _explain_errors(where: Path | str, what: str, error: ErrorClass) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as problem:
        raise error(f"{where}: cannot read {what}: {getattr(problem, 'strerror', '') or problem}") from None
