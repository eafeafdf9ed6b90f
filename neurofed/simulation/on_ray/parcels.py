"""Copies a file or folder of the driver to the nodes that lack it, in pieces.

A node that sees the same files at the same path, as on a shared file system, reads them there. Otherwise its copy
repeats the driver's real paths below a folder of its own. So links between folders keep their meaning.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, Literal, NamedTuple, TypeAlias

import xxhash

from neurofed.errors import RunFailedError
from neurofed.simulation.on_ray.scratch import lock_folder
from neurofed.storage.files import convert_write_errors
from neurofed.storage.run_folder import CHECKPOINTS_FOLDER, EVENTS_FILE

PIECE_BYTES: Final = 16 << 20
"""So a data set of any size passes through Ray's object store."""
_ENTRY_BYTES = 1024
"""Each entry counts so much more than its content, which limits the number of small files in a piece."""
_NOWHERE = "/unreadable"


class _Entry(NamedTuple):
    """A folder, a link to `target`, or the `size` bytes of a file from `offset` on."""

    path: str
    kind: Literal["folder", "link", "file"]
    target: str = ""
    offset: int = 0
    size: int = 0
    modified_ns: int = 0


Piece: TypeAlias = Sequence[tuple[_Entry, bytes]]


class ParcelLabel(NamedTuple):
    """What a task says about a parcel. The digest covers the paths, sizes and times of its files."""

    path: str
    digest: str
    pieces: int


class MissingPiece(NamedTuple):
    """A node's request for a piece."""

    digest: str
    number: int


class Parcel:
    """A file or folder as it is now. Only `read_piece` opens its files."""

    def __init__(self, path: Path) -> None:
        absolute = Path(os.path.abspath(path))  # noqa: PTH100 (it may end with `..`, and a link must keep its name)
        root = str(absolute.parent.resolve() / absolute.name)
        entries = sorted(_list_entries(root))
        self._pieces = list(_divide(entries))
        self.label = ParcelLabel(root, xxhash.xxh3_128_hexdigest(repr((root, entries)).encode()), len(self._pieces))

    def read_piece(self, number: int) -> Piece:
        """Raises `RunFailedError` if a file has gone, or has become shorter."""
        return [(entry, _read_content(entry) if entry.size else b"") for entry in self._pieces[number]]


def _list_entries(root: str) -> Iterator[_Entry]:
    waiting, listed = [root], set[str]()
    while waiting:
        if (path := waiting.pop()) in listed:
            continue
        listed.add(path)
        yield (entry := _describe(path))
        if entry.kind == "folder":
            names = os.listdir(path)  # noqa: PTH208 (`Path` takes longer than the calls of the system)
            if path == root or EVENTS_FILE not in names or CHECKPOINTS_FOLDER not in names:  # runs are no data
                waiting += [f"{path}/{name}" for name in names]
        elif entry.kind == "link" and entry.target != _NOWHERE and not _leads_back(entry, root):
            waiting.append(entry.target)


def _leads_back(link: _Entry, root: str) -> bool:
    """Whether a link within a parcel leads to a folder above it, which would add all that lies beside the parcel."""
    above = (link.path, os.path.realpath(root))
    return link.path != root and any(Path(path).is_relative_to(link.target) for path in above)


def _describe(path: str) -> _Entry:
    """What cannot be read becomes a broken link. A link to a file becomes that file."""
    try:
        status = os.stat(path)  # noqa: PTH116
    except OSError:
        return _Entry(path, "link", _NOWHERE)
    if stat.S_ISREG(status.st_mode) and os.access(path, os.R_OK):
        return _Entry(path, "file", size=status.st_size, modified_ns=status.st_mtime_ns)
    if not (stat.S_ISDIR(status.st_mode) and os.access(path, os.R_OK | os.X_OK)):
        return _Entry(path, "link", _NOWHERE)
    return _Entry(path, "link", os.path.realpath(path)) if Path(path).is_symlink() else _Entry(path, "folder")


def _divide(entries: Sequence[_Entry]) -> Iterator[list[_Entry]]:
    piece: list[_Entry] = []
    piece_bytes = 0
    for entry in entries:
        for offset in range(0, entry.size or 1, PIECE_BYTES):
            part = entry._replace(offset=offset, size=min(PIECE_BYTES, entry.size - offset))
            if piece and piece_bytes + part.size > PIECE_BYTES:
                yield piece
                piece, piece_bytes = [], 0
            piece.append(part)
            piece_bytes += part.size + _ENTRY_BYTES
    yield piece


def _read_content(entry: _Entry) -> bytes:
    try:
        with Path(entry.path).open("rb") as file:
            file.seek(entry.offset)
            content = file.read(entry.size)
    except OSError:
        content = b""
    if len(content) != entry.size:
        raise RunFailedError(f"--ray: {entry.path} has changed while it was copied to a node: resume the run")
    return content


class ParcelStore:
    """The parcels of a node. All processes of a run on that node share its folder, so each piece travels once."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._paths: dict[str, Path] = {}
        self._compared: set[str] = set()

    def find(self, label: ParcelLabel) -> Path | MissingPiece:
        """Where this node has a parcel, or else the next piece that it needs."""
        if label.digest not in self._compared:
            self._compared.add(label.digest)
            if Parcel(Path(label.path)).label == label:
                self._paths[label.digest] = Path(label.path)
        if label.digest not in self._paths:
            for number in range(label.pieces):
                if not self._get_receipt(missing := MissingPiece(label.digest, number)).exists():
                    return missing
            self._paths[label.digest] = self._get_copy(label.digest, label.path)
        return self._paths[label.digest]

    def add(self, missing: MissingPiece, piece: Piece) -> None:
        """Store a piece, unless another process has. Raises `StorageError`."""
        with convert_write_errors(self._folder), lock_folder(self._folder):
            if not (receipt := self._get_receipt(missing)).exists():
                for entry, content in piece:
                    self._write(missing.digest, entry, content)
                receipt.touch()

    def _write(self, digest: str, entry: _Entry, content: bytes) -> None:
        """A process may have died within this piece, so an entry can exist already."""
        path = self._get_copy(digest, entry.path)
        path.parent.mkdir(parents=True, exist_ok=True)
        if entry.kind == "folder":
            path.mkdir(exist_ok=True)
        elif entry.kind == "link":
            path.unlink(missing_ok=True)
            path.symlink_to(self._get_copy(digest, entry.target))
        else:
            with path.open("r+b" if entry.offset else "wb") as file:
                file.seek(entry.offset)
                file.write(content)

    def _get_copy(self, digest: str, path: str) -> Path:
        return self._folder / digest / path.lstrip("/")

    def _get_receipt(self, missing: MissingPiece) -> Path:
        return self._folder / f"{missing.digest}.{missing.number}"
