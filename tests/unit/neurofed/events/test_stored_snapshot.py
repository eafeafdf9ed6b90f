"""A long log is opened from its stored snapshot, with the result of reading all of it."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from google.protobuf import json_format
from support.long_run import merge_early, play_run, write_log

from neurofed.errors import DataError
from neurofed.events import stored_snapshot
from neurofed.events.log import EventLog, summarize_log
from neurofed.storage.run_folder import EVENTS_FILE, SNAPSHOT_FILE

pytestmark = pytest.mark.slow


@pytest.fixture
def log(tmp_path, monkeypatch):
    merge_early(monkeypatch)
    monkeypatch.setattr(stored_snapshot, "MIN_INTERVAL_BYTES", 10_000)
    with EventLog(tmp_path / EVENTS_FILE) as written:
        for payload in play_run("r", 30):
            written.emit(payload)
    return tmp_path / EVENTS_FILE


def read_whole(log):
    log.with_name(SNAPSHOT_FILE).unlink(missing_ok=True)
    return summarize_log(log)


def test_only_the_end_of_the_log_is_parsed(log):
    with patch.object(json_format, "Parse", wraps=json_format.Parse) as parse, EventLog(log) as opened:
        snapshot = opened.snapshot()
        assert [event.seq for event in opened.read(opened.seq - 2)] == [opened.seq - 1, opened.seq]
    assert parse.call_count < snapshot.seq / 3
    assert snapshot == read_whole(log)


@pytest.mark.parametrize("fault", ["damaged", "cut off", "another log", "another version", "unwritable"])
def test_a_snapshot_that_does_not_fit_is_ignored(log, monkeypatch, fault):
    cache = log.with_name(SNAPSHOT_FILE)
    if fault == "damaged":
        cache.write_bytes(cache.read_bytes()[:-9])
    elif fault == "cut off":
        log.write_bytes(log.read_bytes()[:50_000])
    elif fault == "another log":
        write_log(log.parent, play_run("r", 40, seed=1))
    elif fault == "another version":
        monkeypatch.setattr(stored_snapshot, "version", lambda: "99.0")
    else:
        cache.unlink()
        cache.mkdir()
    with patch.object(json_format, "Parse", wraps=json_format.Parse) as parse:
        snapshot = summarize_log(log)
    assert parse.call_count == snapshot.seq == log.read_bytes().count(b"\n")


def test_another_process_reads_a_long_log_with_the_same_result(tmp_path, monkeypatch):
    log = write_log(tmp_path, play_run("r", 5))
    expected = summarize_log(log)
    monkeypatch.setattr("neurofed.events.log._OWN_PROCESS_BYTES", 100)
    with patch.object(json_format, "Parse", wraps=json_format.Parse) as parse:
        assert summarize_log(log) == expected
    assert not parse.called
    log.write_bytes(log.read_bytes() + b"what\n")
    with pytest.raises(DataError, match=f"line {expected.seq + 1} is not an event"):
        summarize_log(log)


def test_a_damaged_line_after_the_snapshot_has_its_number(log):
    lines = log.read_bytes().count(b"\n")
    log.write_bytes(log.read_bytes() + b"what\n")
    with pytest.raises(DataError, match=f"line {lines + 1} is not an event"):
        summarize_log(log)
