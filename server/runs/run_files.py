"""Reads the files of a run for a client. Its keys, its logs and the states of its workers stay."""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Generator
from pathlib import Path
from typing import BinaryIO

from neurofed.errors import StorageError
from neurofed.storage import run_folder
from neurofed.transport.framing import CHUNK_BYTES
from neurofed.v1.control_pb2 import FilePiece


def read_pieces(folder: Path, *, with_models: bool) -> Generator[FilePiece, None, None]:
    """The files as they are now. All are opened first, because a run that trains deletes its older checkpoints.

    The event log is the last, so it knows each checkpoint.

    Raises:
        StorageError: if a file cannot be read.
    """
    try:
        with contextlib.ExitStack() as stack:
            opened: dict[str, tuple[BinaryIO, int]] = {}
            for path in _list_files(folder, with_models=with_models):
                with contextlib.suppress(FileNotFoundError):
                    file: BinaryIO = stack.enter_context(path.open("rb"))
                    opened[path.relative_to(folder).as_posix()] = file, os.fstat(file.fileno()).st_size
            for name, (file, size_bytes) in opened.items():
                digest = hashlib.sha256()
                while data := file.read(min(CHUNK_BYTES, size_bytes - file.tell())):
                    digest.update(data)
                    yield FilePiece(path=name, data=data, files=len(opened))
                yield FilePiece(path=name, sha256=digest.hexdigest(), files=len(opened))
    except OSError as error:
        raise StorageError(f"cannot read the run {folder.name!r} on the aggregator: {error.strerror}") from None


def _list_files(folder: Path, *, with_models: bool) -> list[Path]:
    parents = [run_folder.SAMPLES_FOLDER]
    names = [run_folder.SIMULATION_FILE, run_folder.EVENTS_FILE]
    if with_models:
        parents += [run_folder.FROZEN_FOLDER, run_folder.CHECKPOINTS_FOLDER]
        names.insert(0, run_folder.MODULE_FILE)
    files = (path for parent in parents for path in sorted((folder / parent).glob("*")) if path.is_file())
    listed = [path for path in files if run_folder.is_fetched(path.relative_to(folder).as_posix())]
    return [*listed, *(folder / name for name in names)]
