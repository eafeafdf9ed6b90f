"""Tells the workers which runs no longer need their state.

A worker frees nothing by itself, because it cannot know whether a run rests or has ended. It may be away when a run is
deleted, so the aggregator remembers the runs that are gone, in `runs/gone.json`.
"""

from __future__ import annotations

import json
import logging
import threading
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError, DataError, StorageError
from neurofed.storage.files import write_atomically
from neurofed.storage.text_files import read_json
from neurofed.v1.control_pb2 import RunEntry, RunState
from neurofed.v1.fleet_pb2 import EndedRun, EndedRuns
from server.models.usage import list_uses

_LOG = logging.getLogger(__name__)
GONE_FILE: Final = "gone.json"
_MAX_RUNS: Final = 4096
"""The number of runs that are gone, and of completed ones, that one message names."""


class GoneRuns:
    """The runs that have left a folder of runs. Only the folder's owner uses it. Thread-safe."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.Lock()
        self._runs = _read_runs(folder / GONE_FILE)

    def add(self, entries: Iterable[RunEntry], *, is_deleted: bool) -> None:
        """Remember runs. One whose folder is only missing may have been moved, so it counts as a completed one."""
        added = [EndedRun(run_id=e.run_id, begun_unix_s=e.started_unix_s, is_deleted=is_deleted) for e in entries]
        if not added:
            return
        with self._lock:
            self._runs = [*self._runs, *added][-_MAX_RUNS:]
            rows = [
                {"run_id": r.run_id, "begun_unix_s": r.begun_unix_s, "is_deleted": r.is_deleted} for r in self._runs
            ]
            try:
                write_atomically(self._folder / GONE_FILE, json.dumps(rows).encode())
            except StorageError as error:
                _LOG.warning("workers that are away may keep the state of run %s: %s", added[0].run_id, error)

    def list_ended(self, entries: Iterable[RunEntry]) -> EndedRuns:
        """The message for the workers. `entries` are the runs in the folder, the newest first."""
        present = {(entry.run_id, entry.started_unix_s): entry for entry in entries}
        gone = [run for run in self._runs if (run.run_id, run.begun_unix_s) not in present]  # it may be restored
        try:
            used = {use.run_id for use in list_uses(self._folder)}
        except DataError:
            return EndedRuns(runs=gone)
        completed = [
            EndedRun(run_id=entry.run_id, begun_unix_s=entry.started_unix_s)
            for entry in present.values()
            if entry.state == RunState.RUN_STATE_COMPLETED and entry.run_id not in used
        ]
        return EndedRuns(runs=[*gone, *completed[:_MAX_RUNS]])


def _read_runs(path: Path) -> list[EndedRun]:
    if not path.exists():
        return []
    try:
        return [EndedRun(**row) for row in read_json(path)]
    except (ConfigError, TypeError, ValueError) as error:
        _LOG.warning("%s is damaged, so workers that were away keep the state of deleted runs: %s", path, error)
        return []
