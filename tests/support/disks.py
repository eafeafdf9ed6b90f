"""Small disks that can really be full. Mounting one needs root."""

from __future__ import annotations

import errno
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_DISK_BYTES = 24 << 20


@contextmanager
def mount_small_disk(folder: Path) -> Iterator[bool]:
    """Context manager: makes a folder with a disk of its own. Gives False if this process may not mount one."""
    folder.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", f"size={_DISK_BYTES}", "neurofed-benchmark", str(folder)]
    mounted = subprocess.run(command, capture_output=True, check=False).returncode == 0
    try:
        yield mounted
    finally:
        if mounted:
            subprocess.run(["umount", "--lazy", str(folder)], check=True)


def remount_disk(folder: Path, *, read_only: bool) -> bool:
    """Make a disk read-only, or writable again. False while a file is open for writing."""
    command = ["mount", "-o", f"remount,{'ro' if read_only else 'rw'}", str(folder)]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def fill_disk(ballast: Path) -> None:
    """Write a file that takes all free space."""
    with ballast.open("wb", buffering=0) as file:
        for size in (1 << 16, 1):
            try:
                while True:
                    file.write(bytes(size))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
