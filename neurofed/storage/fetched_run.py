"""Writes the files of a run that an aggregator sends."""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Iterable, Iterator
from pathlib import Path

from neurofed.errors import DamagedError
from neurofed.storage.files import write_atomically
from neurofed.storage.run_folder import EVENTS_FILE, is_fetched
from neurofed.storage.whole_folders import build_folder
from neurofed.v1.control_pb2 import FilePiece

_ADVICE = "nothing was stored, so try again"


def store_run(pieces: Iterable[FilePiece], folder: Path) -> None:
    """Write a run into a new folder, whole or not at all.

    Raises:
        ConfigError: if the folder exists, and is not empty.
        DamagedError: if a file is missing, is none of a run, or has another digest than the aggregator states.
        StorageError: if a file cannot be written.
    """
    with build_folder(folder) as draft:
        names = set[str]()
        announced = 0
        for (name, announced), of_file in itertools.groupby(pieces, lambda piece: (piece.path, piece.files)):
            if not is_fetched(name) or name in names or len(names) >= announced:
                raise DamagedError(f"the aggregator has sent the unexpected file {name[:80]!r}: {_ADVICE}")
            names.add(name)
            write_atomically(draft / name, _check_digest(name, of_file))
        if len(names) != announced or EVENTS_FILE not in names:
            raise DamagedError(f"the aggregator has sent only {len(names)} files of the run: {_ADVICE}")


def _check_digest(name: str, pieces: Iterable[FilePiece]) -> Iterator[bytes]:
    digest, stated = hashlib.sha256(), ""
    for piece in pieces:
        digest.update(piece.data)
        stated = piece.sha256
        yield piece.data
    if stated != digest.hexdigest():
        raise DamagedError(f"the file {name} has arrived damaged or cut off: {_ADVICE}")
