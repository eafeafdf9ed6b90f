"""The event log of a run: an append-only file with one event per line, as JSON.

A line is complete when it ends with a line break. An incomplete last line, left by a crash, is ignored. A log has one
writer at a time, which holds a lock until its process ends.
"""

from __future__ import annotations

import fcntl
import itertools
import logging
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from google.protobuf import json_format
from google.protobuf.message import Message

from neuro_engine.nesting import require_shallow_json
from neurofed.errors import DataError, RunStateError, StorageError
from neurofed.events.fold import advance, fold_all
from neurofed.events.history import SnapshotHistory
from neurofed.events.log_lines import Line, find_last_line, find_line_number, find_offset_after, read_lines
from neurofed.events.stored_snapshot import SnapshotStore
from neurofed.storage.files import convert_write_errors, sync_folder
from neurofed.storage.run_folder import CHECKPOINTS_FOLDER
from neurofed.v1.control_pb2 import RunState
from neurofed.v1.monitor_pb2 import Event, ModelEvaluated, Snapshot, StoredSnapshot

_LOG = logging.getLogger(__name__)
_OWN_PROCESS_BYTES: Final = 1 << 23
"""Another process reads a log of which more than this is unknown."""
_PAYLOAD_FIELDS: Final = {
    field.message_type.full_name: field.name
    for field in Event.DESCRIPTOR.oneofs_by_name["payload"].fields
    if field.message_type
}
_SYNCED_EVENTS: Final = frozenset(
    {
        "run_submitted",
        "run_resumed",
        "pause_requested",
        "run_paused",
        "model_chosen",
        "replacement_checked",
        "frozen_file_pinned",
        "round_aggregated",  # the checkpoint of the round follows, and must not be newer than the log
        "model_evaluated",
        "run_finished",
    }
)
"""Events that are synced to the disk before they are published. Their loss in a power cut would change the run."""


def read_events(path: Path) -> Iterator[Event]:
    """The events of a log, in order.

    Args:
        path: the log.

    Yields:
        Each complete event. An incomplete last line is skipped.

    Raises:
        DataError: a complete line is not an event.
    """
    for line in read_lines(path):
        yield _parse_event(line, path)


def read_tail(path: Path, size_bytes: int) -> list[Event]:
    """The last events of a log: those with complete lines in its last `size_bytes`.

    Raises:
        DataError: a complete line is not an event.
    """
    return [_parse_event(line, path) for line in read_lines(path, max(0, path.stat().st_size - size_bytes))]


def fold_beginning(path: Path) -> Snapshot:
    """A run at the start of its first round. It has the settings and the data, and does not read a long log."""
    snapshot = fold_all(itertools.takewhile(lambda event: not event.HasField("round_started"), read_events(path)))
    return snapshot if snapshot.seq else fold_log(path)


def fold_rounds(path: Path) -> Snapshot:
    """A run with only the scores and checkpoints of its rounds. Other lines are not parsed, which is much faster."""
    names: tuple[str, ...] = ("run_submitted", "data_agreed", "round_started", "model_evaluated", "checkpoint_written")
    names += ("run_planned", "hand_over_planned", "model_chosen", "burst_started", "run_upgraded")
    names += ("examples_changed",)
    kinds = [f'"{name}": {{'.encode() for name in names]
    return fold_all(_parse_event(line, path) for line in read_lines(path) if any(kind in line.text for kind in kinds))


def read_evaluation(path: Path, round_number: int) -> ModelEvaluated:
    """The scores of a round's model; empty if it has none. Other lines are not parsed, which is much faster."""
    first_field = f'"round": {round_number},' if round_number else '"metrics"'  # JSON leaves out a round of 0
    line = find_last_line(path, f'"model_evaluated": {{{first_field}'.encode())
    return _parse_event(line, path).model_evaluated if line else ModelEvaluated()


def fold_log(path: Path) -> Snapshot:
    """The snapshot of a log's events, with every round. It warns if the run's checkpoints show that the log is cut off.

    Raises:
        DataError: if a complete line is not an event, or a run with checkpoints has no events.
    """
    return _fold_and_check(path, lambda: fold_all(read_events(path)))


def summarize_log(path: Path) -> Snapshot:
    """Like `fold_log`, but with a long run's older rounds merged. Its time and memory do not grow with the run."""
    return _fold_and_check(path, lambda: _replay(path, SnapshotStore(path))[0])


def _fold_and_check(path: Path, fold_events: Callable[[], Snapshot]) -> Snapshot:
    names = (file.stem.removeprefix("round-") for file in (path.parent / CHECKPOINTS_FOLDER).glob("round-*"))
    saved_round = max((int(name) for name in names if name.isdecimal()), default=0)  # first, because the run may go on
    snapshot = fold_events()
    if saved_round and not snapshot.seq:
        raise DataError(f"{path} is empty, although the run has checkpoints: restore it from a backup")
    if saved_round > 1 + max((view.round for view in (*snapshot.rounds, *snapshot.undone)), default=0):
        _LOG.warning("%s is cut off: it ends before round %d, which has a checkpoint", path, saved_round)
    return snapshot


def to_json_line(event: Event) -> str:
    """An event as one line of JSON, without the line break."""
    return json_format.MessageToJson(event, indent=None, preserving_proto_field_name=True)


class EventLog:
    """Numbers the events of a run, writes them to its log, and calls the subscribers.

    An existing file is continued. All methods can be called from any thread. With `read_only`, the log is closed from
    the start. It then needs no writable disk, and does not keep a writer out.

    Raises:
        DataError: if a complete line is not an event.
        RunStateError: if another process writes to this log.
        StorageError: if the file cannot be read or written.
    """

    def __init__(self, path: Path, *, clock: Callable[[], float] = time.time, read_only: bool = False) -> None:
        self._path = path
        self._clock = clock
        self._lock = threading.RLock()
        self._subscribers: list[Callable[[Event], None]] = []
        self._store = SnapshotStore(path)
        self._torn = False
        self._unwritten: list[Event] = []
        with convert_write_errors(path):
            self._file = path.open("rb" if read_only else "ab", buffering=0)
        try:
            with convert_write_errors(path):
                if read_only:
                    self._file.close()
                    self._replay()
                else:
                    self._lock_and_replay()
        except BaseException:
            self._file.close()
            raise

    def _lock_and_replay(self) -> None:
        """Lock the file, fold its events, and remove an incomplete last line."""
        self._take_lock(self._file.fileno(), fcntl.LOCK_EX)
        self._replay()
        self._file.truncate(self._size)
        sync_folder(self._path.parent)

    def _replay(self) -> None:
        snapshot, self._size = _replay(self._path, self._store)
        self._history = SnapshotHistory(snapshot)
        silent_s = max(0.0, self._clock() - snapshot.updated_unix_s) if snapshot.seq else 0.0
        self._heard_s = time.monotonic() - silent_s

    def _take_lock(self, descriptor: int, kind: int) -> None:
        try:
            fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
        except BlockingIOError:
            raise RunStateError(f"another process is writing to {self._path}: stop the other aggregator") from None

    def require_no_writer(self) -> None:
        """Raise `RunStateError` if this closed log is open elsewhere, so that its snapshot will be out of date."""
        with self._path.open("rb") as file:
            self._take_lock(file.fileno(), fcntl.LOCK_SH)

    @property
    def state(self) -> RunState.ValueType:
        """State of the run."""
        return self._history.newest.state

    @property
    def seq(self) -> int:
        """Number of the last event."""
        return self._history.newest.seq

    @property
    def silent_s(self) -> float:
        """The time since the last event. A jump of the clock does not change it."""
        return time.monotonic() - self._heard_s

    @property
    def closed(self) -> bool:
        """True if the log is closed for writing."""
        return self._file.closed

    @property
    def whole_bytes(self) -> int | None:
        """Length of the file; None if an event is missing in it."""
        return None if self._unwritten else self._size

    def emit(self, payload: Message, *, must_write: bool = True) -> Event:
        """Append an event, and call the subscribers with it.

        Args:
            payload: one of the messages of `Event.payload`, such as `RoundStarted`.
            must_write: if False, subscribers and snapshot get the event even if the disk fails. It is then written
                before the next event, and is lost if the process ends first.

        Returns:
            The numbered event.

        Raises:
            StorageError: if the event cannot be written; then it has no effect.
            TypeError: if the message is not a payload of an event.
        """
        field = _PAYLOAD_FIELDS.get(payload.DESCRIPTOR.full_name)
        if field is None:
            raise TypeError(f"expected a payload of Event, got {payload.DESCRIPTOR.full_name}")
        with self._lock:
            event = Event(seq=self.seq + 1, time_unix_s=self._clock())
            target: Message = getattr(event, field)
            target.SetInParent()
            target.CopyFrom(payload)
            try:
                lines = "".join(f"{to_json_line(one)}\n" for one in (*self._unwritten, event))
                self._append(lines.encode(), durable=field in _SYNCED_EVENTS)
                self._unwritten.clear()
            except StorageError as error:
                if must_write:
                    raise
                _LOG.error("cannot write event %d (%s) to the log: %s", event.seq, field, error)
                self._unwritten.append(event)
            self._history.fold(event)
            self._heard_s = time.monotonic()
            if not self._unwritten and self._store.is_due(self._size):
                self._store.save(self._history.snapshot(), self._size)
            for callback in tuple(self._subscribers):
                self._notify(callback, event)
        return event

    def read(self, after_seq: int = 0) -> Iterator[Event]:
        """The events after a number."""
        lines = read_lines(self._path, find_offset_after(self._path, after_seq))
        for event in itertools.chain((_parse_event(line, self._path) for line in lines), tuple(self._unwritten)):
            if event.seq > after_seq:
                after_seq = event.seq
                yield event

    def snapshot(self) -> Snapshot:
        """A copy of the current snapshot. The older rounds of a long run are merged."""
        with self._lock:
            return self._history.snapshot()

    def summary(self) -> tuple[Snapshot, float | None]:
        """A copy of the snapshot with its last rounds only, and the energy of all rounds in joules, if known."""
        with self._lock:
            copy = Snapshot()
            copy.CopyFrom(self._history.newest)
            return copy, self._history.energy_j

    def subscribe(self, callback: Callable[[Event], None]) -> Callable[[], None]:
        """Call a function with each new event.

        Calls are in order, in the emitting thread, while the log is locked. So the function must be fast and must not
        emit events. Its errors are logged and do not stop the run.

        Args:
            callback: the function.

        Returns:
            A function that ends the subscription.
        """
        with self._lock:
            self._subscribers.append(callback)

        def unsubscribe() -> None:
            with self._lock:
                if callback in self._subscribers:
                    self._subscribers.remove(callback)

        return unsubscribe

    def sync(self) -> None:
        """Sync all events to the disk.

        Raises:
            StorageError: if they cannot be written.
        """
        with self._lock, convert_write_errors(self._path):
            os.fsync(self._file.fileno())

    def close(self) -> None:
        """Sync and close the file; the snapshot and the events can still be read. Closing twice does nothing."""
        with self._lock:
            if self._file.closed:
                return
            try:
                self.sync()
            except StorageError as error:
                _LOG.error("%s", error)
            finally:
                self._file.close()

    def __enter__(self) -> EventLog:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def _append(self, line: bytes, *, durable: bool) -> None:
        if self._file.closed:
            raise StorageError(f"cannot write to {self._path}: the event log is closed")
        with convert_write_errors(self._path):
            if self._torn:  # an incomplete line would damage this one
                self._file.truncate(self._size)
            self._torn = True
            rest = memoryview(line)
            while rest:
                rest = rest[self._file.write(rest) :]
            if durable:
                os.fsync(self._file.fileno())
        self._torn = False
        self._size += len(line)

    def _notify(self, callback: Callable[[Event], None], event: Event) -> None:
        try:
            callback(event)
        except Exception:
            _LOG.exception("a subscriber of %s failed at event %d", self._path.name, event.seq)


def replay_log(path: Path, start: StoredSnapshot) -> tuple[Snapshot, int]:
    """The snapshot of a log with merged rounds, and the length of its complete lines. `start` is its beginning."""
    snapshot, size = start.snapshot, start.log_bytes
    for line in read_lines(path, size):
        snapshot = advance(snapshot, _parse_event(line, path))
        size += len(line.text)
    return snapshot, size


def _replay(path: Path, store: SnapshotStore) -> tuple[Snapshot, int]:
    """Do `replay_log` from the stored snapshot on, and store a newer one."""
    start = store.load()
    if path.stat().st_size - start.log_bytes > _OWN_PROCESS_BYTES:
        command = [sys.executable, "-P", "-m", "neurofed.events.reader_process", str(path)]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if not done.returncode:  # else this process meets the same error, and reports it
            start = StoredSnapshot.FromString(done.stdout)
    snapshot, size = replay_log(path, start)
    if store.is_due(size):
        store.save(snapshot, size)
    return snapshot, size


def _parse_event(line: Line, path: Path) -> Event:
    try:
        require_shallow_json(line.text)
        event = json_format.Parse(line.text, Event(), ignore_unknown_fields=True)
    except (json_format.ParseError, ValueError) as error:
        place = f"{path}, line {find_line_number(path, line)}"
        raise DataError(f"{place} is not an event in JSON ({error}): repair or delete the line") from error
    if event.seq < 1:
        place = f"{path}, line {find_line_number(path, line)}"
        raise DataError(f"{place}: the event has the invalid number {event.seq}: repair or delete the line")
    return event
