"""Measures the free space of a disk."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, NamedTuple

MIN_FREE_BYTES: Final = 1 << 20
"""With less than this, a disk is too full for a round."""


class DiskSpace(NamedTuple):
    """The free space and the size of a disk. Both are 0 if they are not known."""

    free_bytes: int = 0
    size_bytes: int = 0
    is_read_only: bool = False

    def has_room(self, needed_bytes: int = 0) -> bool:
        """Whether the disk takes this much and a few small files. An unknown disk does."""
        return not self.size_bytes or self.free_bytes >= needed_bytes + MIN_FREE_BYTES


def measure_disk(folder: Path) -> DiskSpace:
    """The disk of a folder, which need not exist yet. A disk that is read-only or without inodes has no free space."""
    for path in (folder, *folder.absolute().parents):
        try:
            found = os.statvfs(path)
        except FileNotFoundError:
            continue
        except OSError:
            break
        has_inodes = found.f_favail or not found.f_files  # btrfs has no fixed number
        is_read_only = bool(found.f_flag & os.ST_RDONLY)
        free_blocks = found.f_bavail if has_inodes and not is_read_only else 0
        return DiskSpace(free_blocks * found.f_frsize, found.f_blocks * found.f_frsize, is_read_only)
    return DiskSpace()


def find_mount_point(folder: Path) -> Path:
    """Where the disk of a folder is mounted."""
    folder = folder.resolve()
    return next(filter(os.path.ismount, (folder, *folder.parents)))
