"""Lines of a log are found without reading all of it."""

from __future__ import annotations

import pytest

from neurofed.events import log_lines
from neurofed.events.log_lines import find_last_line, find_offset_after, read_lines

LINES = [b'{"seq": "%d", "text": "%s"}\n' % (n, b"x" * (n * 7 % 23)) for n in range(1, 31)]


@pytest.fixture
def log(tmp_path):
    path = tmp_path / "events.jsonl"
    path.write_bytes(b"".join(LINES) + b'{"seq": "31", "te')
    return path


def test_reading_begins_at_the_first_later_event(log):
    for seq in range(34):
        assert [line.text for line in read_lines(log, find_offset_after(log, seq))] == LINES[seq:]


@pytest.mark.parametrize("block_bytes", [1, 16, 100, 10_000])
def test_the_last_complete_line_is_found_across_blocks(log, monkeypatch, block_bytes):
    monkeypatch.setattr(log_lines, "_BLOCK_BYTES", block_bytes)
    lines = list(read_lines(log))
    assert [find_last_line(log, b'"%d",' % n) for n in (1, 17, 30, 31)] == [lines[0], lines[16], lines[29], None]
    assert find_last_line(log, b"seq") == lines[-1]
