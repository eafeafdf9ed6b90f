"""The name of a worker that has neither --name nor a certificate: the host name at its first start."""

from __future__ import annotations

import contextlib
import hashlib
import logging
import re
import socket
from pathlib import Path

from neurofed.errors import StorageError
from neurofed.security.identity import NAME_PATTERN
from neurofed.storage.files import write_atomically
from neurofed.storage.folders import state_home

_LOG = logging.getLogger(__name__)
_MACHINE_ID_FILE = Path("/etc/machine-id")


def load_default_name(state_dir: Path | None) -> str:
    """The stored name; at the first start, the host name, which is then stored.

    Args:
        state_dir: the worker's state folder; None for the user's.

    Raises:
        ConfigError: if there is neither a state folder nor a home folder.
    """
    host_name = re.sub(r"[^A-Za-z0-9._-]", "-", socket.gethostname())[:64].lstrip("._-") or "worker"
    # Several machines may share a home folder
    path = state_dir / ".name" if state_dir else state_home() / "neurofed" / f".name-{_hash_machine_id()}"
    with contextlib.suppress(OSError, ValueError):
        if NAME_PATTERN.fullmatch(name := path.read_text("ascii").strip()):
            if name != host_name:
                _LOG.info("this worker keeps the name %s from %s: --name gives it another", name, path)
            return name
    try:
        write_atomically(path, f"{host_name}\n".encode())
    except StorageError as error:
        _LOG.warning("the name %s is not stored, and will change with the host name: %s", host_name, error)
    return host_name


def _hash_machine_id() -> str:
    try:
        return hashlib.sha256(_MACHINE_ID_FILE.read_bytes()).hexdigest()[:12]
    except OSError:
        return "unknown"
