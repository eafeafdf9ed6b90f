"""The run store: a list of all runs with their state, in the order of submission.

The event log is the source of all data about a run. It is a file of JSON lines in the run's folder. So any tool can
read it, damage affects only one run, and a run's folder can be moved. The store is an SQLite index (WAL) of these logs.
It adds the order of the queue, which the logs do not have, and avoids reading thousands of logs at the start. If it is
deleted, damaged or out of date, it is made again from the logs. Its errors never stop a run.
"""

from __future__ import annotations

import contextlib
import logging
import sqlite3
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from neurofed.errors import DataError
from neurofed.events.log import summarize_log
from neurofed.events.summary import energy_j, is_finished, is_over, run_state_name
from neurofed.options.plan import has_finished_model, keeps_earlier_model, read_plan
from neurofed.options.standing import format_wait_condition, is_standing
from neurofed.report.data import headline
from neurofed.storage.files import make_folder
from neurofed.storage.modes import make_private
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.v1.control_pb2 import RunEntry, RunState
from neurofed.v1.monitor_pb2 import Snapshot

_LOG = logging.getLogger(__name__)
INDEX_FILE = "index.sqlite"
_BUSY_TIMEOUT_S = 2.0
_INDEX_ERRORS = (sqlite3.Error, ValueError, TypeError)
"""Errors that a damaged file can cause."""
_ENVIRONMENT_ERRORS = tuple(
    f"SQLITE_{name}" for name in ("BUSY", "LOCKED", "FULL", "IOERR", "CANTOPEN", "READONLY", "PERM", "AUTH", "NOLFS")
)
_SCHEMA = """CREATE TABLE IF NOT EXISTS runs (
    position INTEGER PRIMARY KEY AUTOINCREMENT, run_id TEXT NOT NULL UNIQUE, state TEXT NOT NULL,
    round INTEGER NOT NULL, rounds INTEGER NOT NULL, workload TEXT NOT NULL, reason TEXT NOT NULL,
    started_unix_s REAL NOT NULL, headline TEXT NOT NULL, score REAL, energy_j REAL, log_bytes INTEGER)"""
_ENTRY_COLUMNS = ["round", "rounds", "workload", "reason", "started_unix_s", "headline", "score", "energy_j"]
"""Columns that are the same as fields of a run's entry. The last two can be missing."""
_VALUE_COLUMNS = ["state", *_ENTRY_COLUMNS, "log_bytes"]
_COLUMNS = ", ".join(["run_id", *_VALUE_COLUMNS])
_UPSERT = f"""INSERT INTO runs ({_COLUMNS}) VALUES (?{", ?" * len(_VALUE_COLUMNS)}) ON CONFLICT (run_id) DO UPDATE SET
    {", ".join(f"{name} = excluded.{name}" for name in _VALUE_COLUMNS)} RETURNING position"""  # noqa: S608 (all constants)


@dataclass(frozen=True, slots=True)
class IndexRow:
    """A run in the store.

    Attributes:
        position: its position in the order of submission.
        entry: its state.
        log_bytes: length of the event log with this state; None if an event is missing in the log.
    """

    position: int
    entry: RunEntry
    log_bytes: int | None


class RunStore:
    """The runs in one folder. All methods can be called from any thread.

    Args:
        folder: folder that holds the runs.

    Attributes:
        missing: the runs that were listed before this start, and whose folders are gone.

    Raises:
        StorageError: if the folder cannot be made.
    """

    def __init__(self, folder: Path) -> None:
        make_folder(folder)
        self._folder = folder
        self._lock = threading.Lock()
        self._rows: dict[str, IndexRow] = {}
        self.missing: list[RunEntry] = []
        self._database = _open(folder / INDEX_FILE)
        if self._database:
            with self._logging_errors():
                rows = self._database.execute(f"SELECT position, {_COLUMNS} FROM runs ORDER BY position")  # noqa: S608
                self._rows = {row[1]: _parse_row(row) for row in rows}
        self._sync_with_logs()
        for run_id in self._rows:
            make_private(folder / run_id)

    def rows(self) -> list[IndexRow]:
        """The runs in the order of their submission."""
        with self._lock:
            return sorted(self._rows.values(), key=lambda row: row.position)

    def put(self, snapshot: Snapshot, energy: float | None, log_bytes: int | None) -> None:
        """Store the state of a run. A new run goes to the end.

        Args:
            snapshot: the run, or its last rounds.
            energy: modelled energy of all its rounds, in joules; None if unknown.
            log_bytes: length of the event log of the snapshot.
        """
        entry = make_entry(snapshot, energy)
        with self._lock:
            known = self._rows.get(entry.run_id)
            position = known.position if known else 1 + max((row.position for row in self._rows.values()), default=0)
            if self._database:
                with self._logging_errors():
                    (position,) = self._database.execute(_UPSERT, _column_values(entry, log_bytes)).fetchone()
            self._rows[entry.run_id] = IndexRow(position, entry, log_bytes)

    def remove(self, run_id: str) -> None:
        """Take a run off the list."""
        with self._lock:
            del self._rows[run_id]
            if self._database:
                with self._logging_errors():
                    self._database.execute("DELETE FROM runs WHERE run_id = ?", (run_id,))

    def close(self) -> None:
        """Close the index."""
        with self._lock:
            if self._database:
                with self._logging_errors():
                    self._database.close()
                self._database = None

    def _sync_with_logs(self) -> None:
        """Update the rows from the logs in the folders."""
        logs = {path.parent.name: path for path in self._folder.glob(f"*/{EVENTS_FILE}")}
        for run_id in set(self._rows) - set(logs):
            _LOG.warning("run %s is no longer listed, because its folder is missing in %s", run_id, self._folder)
            self.missing.append(self._rows[run_id].entry)
            self.remove(run_id)
        found = []
        for run_id, path in logs.items():
            known = self._rows.get(run_id)
            size = path.stat().st_size
            if known and is_over(known.entry.state) and known.log_bytes == size:
                continue
            try:
                snapshot = summarize_log(path)
            except DataError as error:
                _LOG.error("cannot read run %s: %s", run_id, error)
                continue
            if snapshot.run_id == run_id:
                found.append((snapshot.started_unix_s, run_id, snapshot, size))
            elif snapshot.run_id:  # an interrupted submission has no name
                name = snapshot.run_id
                _LOG.warning("%s is not listed, because it holds the run %r: rename it to that", path.parent, name)
        for _, _, snapshot, size in sorted(found, key=lambda run: run[:2]):
            self.put(snapshot, energy_j(snapshot.rounds), size)

    @contextlib.contextmanager
    def _logging_errors(self) -> Iterator[None]:
        try:
            yield
        except _INDEX_ERRORS as error:
            _LOG.warning(
                "cannot update the index of %s; it will be repaired at the next start: %s", self._folder, error
            )


def make_entry(snapshot: Snapshot, energy: float | None) -> RunEntry:
    """The entry of a run, from its snapshot and the energy of all its rounds in joules."""
    latest = next((view.metrics for view in reversed(snapshot.rounds) if is_finished(view)), snapshot.initial_metrics)
    has_ended_unfinished = snapshot.unfinished_round and is_over(snapshot.state) and has_finished_model(snapshot)
    if has_ended_unfinished or keeps_earlier_model(snapshot):
        by_round = {0: snapshot.initial_metrics, **{view.round: view.metrics for view in snapshot.rounds}}
        latest = by_round.get(snapshot.model_round, Snapshot().initial_metrics)
    if snapshot.HasField("hand_over") and snapshot.model_round == snapshot.hand_over.model_round:
        latest = snapshot.hand_over.after if snapshot.model_round else snapshot.hand_over.before
    if read_plan(snapshot).skips_rounds:
        energy = energy_j([snapshot.sums_round])
    name = headline(snapshot)
    return RunEntry(
        run_id=snapshot.run_id,
        state=snapshot.state,
        round=max((view.round for view in snapshot.rounds if view.checkpointed), default=0),
        rounds=snapshot.spec.rounds,
        workload=snapshot.spec.workload,
        reason=snapshot.reason or snapshot.fault,
        started_unix_s=snapshot.started_unix_s,
        headline=name,
        score=latest.get(name),
        energy_j=energy,
        # These need no columns, because the log of an unfinished run is read at each start
        standing=is_standing(snapshot.spec) and not is_over(snapshot.state),
        waits=format_wait_condition(snapshot),
    )


def _open(path: Path) -> sqlite3.Connection | None:
    """Open the index. A damaged one is replaced. None if it cannot be written."""
    for _ in range(2):
        try:
            database = sqlite3.connect(path, timeout=_BUSY_TIMEOUT_S, isolation_level=None, check_same_thread=False)
            try:
                database.execute("PRAGMA journal_mode = WAL")
                database.execute("PRAGMA synchronous = NORMAL")
                database.execute(_SCHEMA)
                (verdict,) = database.execute("PRAGMA quick_check").fetchone()
                if verdict != "ok":
                    raise sqlite3.DatabaseError(verdict)
                database.execute(f"SELECT {_COLUMNS} FROM runs").fetchone()  # noqa: S608
                return database
            except BaseException:
                database.close()
                raise
        except _INDEX_ERRORS as error:
            _LOG.warning("cannot use the index %s: %s", path, error)
            if getattr(error, "sqlite_errorname", "").startswith(_ENVIRONMENT_ERRORS):
                return None
            _set_aside(path)
    return None


def _set_aside(path: Path) -> None:
    """Rename a damaged index, so that it can be examined, and delete its write-ahead log."""
    with contextlib.suppress(OSError):
        path.replace(path.with_name(f"{path.name}.damaged"))
    for suffix in ("-wal", "-shm"):
        with contextlib.suppress(OSError):
            path.with_name(path.name + suffix).unlink()


def _parse_row(columns: tuple[Any, ...]) -> IndexRow:
    position, run_id, state, *rest, log_bytes = columns
    value = RunState.DESCRIPTOR.values_by_name.get(f"RUN_STATE_{state.upper()}")
    entry = RunEntry(run_id=run_id, **dict(zip(_ENTRY_COLUMNS, rest, strict=True)))
    entry.state = RunState.ValueType(value.number if value else 0)
    return IndexRow(position, entry, log_bytes)


def _column_values(entry: RunEntry, log_bytes: int | None) -> tuple[str | float | None, ...]:
    known = {field.name for field, _ in entry.ListFields()} | set(_ENTRY_COLUMNS[:-2])
    values = [getattr(entry, name) if name in known else None for name in _ENTRY_COLUMNS]
    return entry.run_id, run_state_name(entry.state), *values, log_bytes
