"""Finds the entry points of installed packages. Reading all packages is slow, and a run asks many times."""

from __future__ import annotations

import functools
import importlib.metadata
import sys
from pathlib import Path


def find_entry_points(group: str) -> importlib.metadata.EntryPoints:
    """The entry points of a group. They are read again after a package was installed or removed."""
    return _read_entry_points(group, tuple((path, _read_mtime_ns(path)) for path in sys.path))


@functools.lru_cache(maxsize=32)
def _read_entry_points(group: str, _folders: object) -> importlib.metadata.EntryPoints:
    return importlib.metadata.entry_points(group=group)


def _read_mtime_ns(path: str) -> int | None:
    try:
        return Path(path).stat().st_mtime_ns
    except OSError:
        return None
