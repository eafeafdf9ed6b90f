"""The list of revoked certificates: a text file with one serial number per line."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from pathlib import Path

from neurofed.errors import CredentialsError
from neurofed.security.identity import Peer
from neurofed.security.private import stat_files, write_private
from neurofed.storage.text_files import read_lines, read_text

_LOG = logging.getLogger(__name__)
_SERIAL_PATTERN = re.compile(r"[0-9a-f]{1,40}")
_HEADER = "# One revoked serial number per line. The aggregator reads this file again after each change.\n"


class RevocationList:
    """Revoked serial numbers. A file is read again after each change.

    Args:
        *paths: the files. One that is missing, or None, revokes nothing.

    Raises:
        CredentialsError: if a file is malformed.
    """

    def __init__(self, *paths: Path | None) -> None:
        self._files = [_RevocationFile(path) for path in paths if path]

    def __contains__(self, serial: object) -> bool:
        return any(serial in file.read() for file in self._files)

    def covers(self, peer: Peer) -> bool:
        """Whether a certificate is revoked, or the one whose renewal it is."""
        return peer.serial in self or peer.first_serial in self


class _RevocationFile:
    def __init__(self, path: Path) -> None:
        self._path = path
        (self._seen,) = stat_files([path])
        self._serials = read_serials(path) if self._seen else frozenset()

    def read(self) -> frozenset[str]:
        """The serial numbers. If the changed file cannot be read, the old ones stay valid."""
        (state,) = stat_files([self._path])
        if state != self._seen:
            self._seen = state
            try:
                self._serials = read_serials(self._path)
            except CredentialsError as error:
                _LOG.error("%s; the old list of revoked certificates stays valid", error)
            else:
                _LOG.info("%d certificates are revoked", len(self._serials))
        return self._serials


def add_serials(path: Path, holders: Mapping[str, str]) -> None:
    """Add serial numbers to a file, each with its holder as a comment. A missing file is created."""
    old = read_text(path, "a list of revoked certificates", CredentialsError) if path.exists() else _HEADER
    lines = [*old.removesuffix("\n").split("\n"), *(f"{serial}  # {holder}" for serial, holder in holders.items())]
    write_private(path, "".join(f"{line}\n" for line in lines).encode())


def _has_complete_end(path: Path) -> bool:
    try:
        return path.read_bytes().rstrip(b"\0").endswith(b"\n")  # UTF-16 has a zero after it
    except OSError:
        return True


def read_serials(path: Path | None) -> frozenset[str]:
    """The serial numbers in a file. Text after a `#` is a comment.

    Raises:
        CredentialsError: if the file cannot be read, or a line is not a serial number.
    """
    lines = read_lines(path, "a list of revoked certificates", CredentialsError) if path else []
    if path and not _has_complete_end(path):
        _LOG.warning("%s is empty or ends within a line: if it is cut off, revoke the certificates again", path)
    serials = set()
    for line_number, line in lines:
        serial = line.partition("#")[0].strip().lower().replace(":", "").lstrip("0")
        if serial and not _SERIAL_PATTERN.fullmatch(serial):
            raise CredentialsError(
                f"{path}, line {line_number}: {line!r} is not a hexadecimal serial number: correct or delete the line"
            )
        serials.add(serial)
    return frozenset(serials - {""})
