"""Chunks and windows follow a link's rate. The links are simulated, on a clock of their own."""

from collections import deque

import pytest

from neurofed.transport.framing import CHUNK_BYTES
from neurofed.transport.pace import Pace


def transfer(size_bytes, mbit_s, ping_s):
    """The seconds that a transfer takes, its largest chunk, and the most bytes in transit."""
    now_s = free_s = 0.0
    pace = Pace(clock=lambda: now_s)
    flying, sent, arrived, largest, most = deque(), 0, 0, 0, 0
    while arrived < size_bytes:
        while sent < size_bytes and sent - arrived < pace.window_bytes:
            size = min(pace.chunk_bytes, size_bytes - sent)
            free_s = max(free_s, now_s) + size / (mbit_s * 125e3)
            flying.append((free_s + ping_s, pace.depart(), size))
            sent += size
            largest, most = max(largest, size), max(most, sent - arrived)
        now_s, departure, size = flying.popleft()
        pace.arrive(departure, size)
        arrived += size
    return now_s, largest, most


@pytest.mark.parametrize("ping_s", [0.001, 0.1, 0.6])
@pytest.mark.parametrize("mbit_s", [0.1, 0.5, 2, 20, 100])
def test_a_link_is_filled_without_long_queues(mbit_s, ping_s):
    bytes_per_s = mbit_s * 125e3
    took_s, largest, most = transfer(int(120 * bytes_per_s), mbit_s, ping_s)
    if bytes_per_s * ping_s < 3 * CHUNK_BYTES:  # beyond that, the largest window limits the rate
        assert took_s < 1.1 * 120
    assert largest / bytes_per_s < 1.5, "a heartbeat waits for one chunk"
    assert most <= max(64 << 10, bytes_per_s) + largest, "a second, and the chunk that began within it"


def test_a_fast_link_gets_the_largest_chunks():
    assert transfer(10**8, 1000, 0.001)[1] == CHUNK_BYTES
