"""Takes a client's state folder to the node of its task, and the task's changes back to the run's folder.

The run's folder changes only when the result has arrived. So a task that is lost leaves no trace, and can be repeated.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from neurofed.storage.files import convert_write_errors, make_private_folder, write_atomically
from neurofed.storage.modes import SECRET
from worker.state import StateStore
from worker.task import list_superseded_files

_UNCHANGED_NS = 0
"""The time that a node gives the files before the task."""


class StateChanges(NamedTuple):
    """What a task has done to a state folder, by relative path."""

    written: Mapping[str, bytes]
    deleted: frozenset[str]


def read_state(folder: Path, run_id: str, configs: Iterable[Mapping[str, Any]]) -> dict[str, bytes]:
    """The files that a task needs, by relative path. Those that it can only delete are empty, which saves traffic."""
    if not (paths := dict(_list_files(folder))):
        return {}
    superseded = {path for config in configs for path in list_superseded_files(StateStore(folder), run_id, config)}
    return {name: b"" if path in superseded else path.read_bytes() for name, path in paths.items()}


def lay_out_state(folder: Path, files: Mapping[str, bytes]) -> None:
    """Write the result of `read_state` into a new folder on a node."""
    with convert_write_errors(folder):
        for name, content in files.items():
            path = folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            os.utime(path, ns=(_UNCHANGED_NS, _UNCHANGED_NS))


def collect_changes(folder: Path, files: Mapping[str, bytes]) -> StateChanges:
    """What has changed since `lay_out_state` wrote these files."""
    paths = dict(_list_files(folder))
    written = {name: path.read_bytes() for name, path in paths.items() if path.stat().st_mtime_ns != _UNCHANGED_NS}
    return StateChanges(written, frozenset(files.keys() - paths.keys()))


def apply_changes(folder: Path, changes: StateChanges) -> None:
    """Repeat a task's changes in the run's folder. Raises `StorageError`."""
    if changes.written:
        make_private_folder(folder)
    for name, content in sorted(changes.written.items()):
        write_atomically(folder / name, content, SECRET if name.endswith(".key") else None)
    with convert_write_errors(folder):
        for name in changes.deleted:
            (folder / name).unlink(missing_ok=True)


def _list_files(folder: Path) -> Iterator[tuple[str, Path]]:
    for parent, _, names in os.walk(folder):
        for name in names:
            path = Path(parent, name)
            yield str(path.relative_to(folder)), path
