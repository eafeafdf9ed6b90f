"""A private folder that the processes of a run share on a node. It is deleted when the last of them has ended.

Ray kills its actors, so they cannot delete it themselves. Each holds a shared lock on the folder instead, which ends
with its process. A small process waits for the exclusive lock, and then deletes the folder. It runs this file, which
therefore imports only the standard library.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

_OWNER_ONLY = 0o700


def open_scratch(name: str) -> Path:
    """Make the folder of this name in the temporary folder, or join it. It stays while this process lives.

    Raises:
        OSError: if it cannot be made, or belongs to another user.
    """
    folder = Path(tempfile.gettempdir(), name)
    while True:
        is_new = _make_folder(folder)
        if _lock_shared(folder):
            break
    if is_new:
        command = [sys.executable, "-I", "-S", __file__, str(folder)]
        silent = subprocess.DEVNULL
        subprocess.run(command, stdin=silent, stdout=silent, stderr=silent, start_new_session=True, check=True)
    return folder


@contextlib.contextmanager
def lock_folder(folder: Path) -> Iterator[None]:
    """Context manager: waits until no other process has a lock on a folder, and holds one."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _make_folder(folder: Path) -> bool:
    try:
        folder.mkdir(_OWNER_ONLY)
    except FileExistsError:
        return False
    return True


def _lock_shared(folder: Path) -> bool:
    """False if the folder was deleted in the meantime."""
    try:
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    except FileNotFoundError:
        return False
    status = os.fstat(descriptor)
    if status.st_uid != os.geteuid():
        os.close(descriptor)
        raise PermissionError(f"{folder} belongs to another user")
    fcntl.flock(descriptor, fcntl.LOCK_SH)
    with contextlib.suppress(FileNotFoundError):
        if os.path.samestat(status, folder.stat()):
            return True
    os.close(descriptor)
    return False


def _delete_when_unused(folder: Path) -> None:
    if os.fork():  # Ray kills the children of an actor, but not its orphans
        return
    with lock_folder(folder):
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    _delete_when_unused(Path(sys.argv[1]))
