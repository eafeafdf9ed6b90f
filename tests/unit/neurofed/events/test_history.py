"""Old rounds, packed: nothing is lost, and little is kept."""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from unittest.mock import patch

import pytest
from google.protobuf.message import Message

from neurofed.events.fold import _REDUCERS, fold_all
from neurofed.events.history import SnapshotHistory
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.monitor_pb2 import Event

FIELDS = {f.message_type.name: f.name for f in m.Event.DESCRIPTOR.oneofs_by_name["payload"].fields}


def events(payloads: Iterable[Message]) -> list[m.Event]:
    return [m.Event(seq=i, **{FIELDS[type(p).__name__]: p}) for i, p in enumerate(payloads, start=1)]


def rounds(first: int, last: int) -> list[Message]:
    found: list[Message] = []
    for number in range(first, last + 1):
        found.append(m.RoundStarted(round=number, workers=["a", "b"]))
        for name in "ab":
            found.append(m.ResultReceived(worker=name, round=number, examples=number, metrics={"loss": 1 / number}))
        found.append(m.CheckpointWritten(round=number))
    return found


def folded(found: list[m.Event]) -> SnapshotHistory:
    history = SnapshotHistory()
    for event in found:
        history.fold(event)
    return history


def test_all_rounds_are_there_and_most_are_packed() -> None:
    found = events(rounds(1, 100))
    history = folded(found)
    assert history.snapshot() == fold_all(found)
    assert len(history.newest.rounds) <= 16
    assert 0 < history.packed_bytes < fold_all(found).ByteSize() / 2


def test_an_event_of_an_old_round_finds_it() -> None:
    found = events([*rounds(1, 60), m.ResultRejected(worker="b", round=3, reason="late"), *rounds(61, 62)])
    snapshot = folded(found).snapshot()
    assert snapshot == fold_all(found)
    assert snapshot.rounds[2].workers[1].reason == "late"


@pytest.mark.slow
def test_late_updates_leave_the_rounds_before_theirs_packed() -> None:
    payloads = rounds(1, 200)
    for number in range(20, 200):  # each is twenty rounds behind
        payloads.insert(4 * number + number - 20, m.ResultReceived(worker="b", round=number - 19, examples=7))
    found = events(payloads)
    with patch.object(zlib, "decompress", wraps=zlib.decompress) as unpacked:
        history = folded(found)
    assert unpacked.call_count < 2 * 200
    assert history.snapshot() == fold_all(found)


def test_a_run_that_begins_again_at_an_old_round_forgets_what_came_after_it() -> None:
    found = events([*rounds(1, 60), m.RunStarted(first_round=5), *rounds(5, 7)])
    snapshot = folded(found).snapshot()
    assert snapshot == fold_all(found)
    assert [view.round for view in snapshot.rounds] == [1, 2, 3, 4, 5, 6, 7]


def test_an_event_twice_changes_nothing() -> None:
    found = events(rounds(1, 60))
    assert folded([*found, found[3]]).snapshot() == fold_all(found)


def test_each_reducer_is_named_after_a_kind_of_event():
    assert _REDUCERS.keys() <= {field.name for field in Event.DESCRIPTOR.oneofs_by_name["payload"].fields}


def test_workers_are_listed_once_and_by_name_whatever_the_order_of_their_events() -> None:
    names = [f"worker-{number * 37 % 101}" for number in range(150)]
    joins = [m.WorkerJoined(name=name, chip=f"chip of {name}") for name in names]
    snapshot = fold_all(events([*joins, m.WorkerLost(name="worker-10"), m.WorkerLost(name="a stranger")]))
    assert [worker.name for worker in snapshot.workers] == sorted({*names, "a stranger"})
    assert all(worker.chip == f"chip of {worker.name}" for worker in snapshot.workers[1:])
    assert [worker.name for worker in snapshot.workers if not worker.present] == ["a stranger", "worker-10"]
