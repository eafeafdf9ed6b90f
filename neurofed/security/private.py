"""Files that only their owner can read."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from pathlib import Path

from neurofed.errors import CredentialsError
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import SECRET

_MAX_BYTES = 1 << 20


def write_private(path: Path, data: bytes) -> None:
    """Write a file atomically, readable only for its owner."""
    write_atomically(path, data, SECRET)


def read_file(path: Path, description: str, *, secret: bool = False) -> bytes:
    """Read a small file.

    Raises:
        CredentialsError: if it cannot be read, or if it is `secret` and other users can access it.
    """
    try:
        with path.open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            if secret and mode & 0o077:
                raise CredentialsError(
                    f"{path} holds {description}, but other users can access it with mode {mode:04o}: chmod 600 {path}"
                )
            return file.read(_MAX_BYTES)
    except OSError as error:
        raise CredentialsError(f"cannot read {description} from {path}: {error.strerror or error}") from None


def stat_files(paths: Iterable[Path]) -> list[tuple[int, ...] | None]:
    """A value that changes when one of the files does. A missing file is None in it."""
    states: list[tuple[int, ...] | None] = []
    for path in paths:
        try:
            state = path.stat()
            states.append((state.st_ctime_ns, state.st_mtime_ns, state.st_size, state.st_ino))
        except OSError:
            states.append(None)
    return states


def read_secret(path: Path, description: str) -> bytes:
    """Read a file that only its owner may access; see `read_file`."""
    return read_file(path, description, secret=True)
