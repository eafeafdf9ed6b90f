import asyncio
from types import SimpleNamespace

import pytest

from neurofed.errors import DataError
from neurofed.transport.framing import CHUNK_BYTES, MIN_CHUNK_BYTES
from neurofed.transport.pace import Pace
from server.fleet import flow_control
from server.fleet.flow_control import FlowControl, UploadWindow

MIB = CHUNK_BYTES


class Sender:
    """A worker that sends what it is granted when the test says so. Its clock stands still, and so does its pace."""

    def __init__(self, size, here=0, *, is_fast=True):
        self.told = []
        pace = SimpleNamespace(chunk_bytes=MIB, window_bytes=2 * MIB, depart=lambda: None, arrive=lambda *_: None)
        pace = pace if is_fast else Pace(clock=lambda: 0.0)
        self.upload = UploadWindow(here, size, pace, lambda *told: self.told.append(told))

    @property
    def open_bytes(self):
        return self.upload.open_bytes


def _run(test):
    asyncio.run(test())


@pytest.mark.parametrize(("is_fast", "chunk", "ahead"), [(True, MIB, 2), (False, MIN_CHUNK_BYTES, 4)])
def test_a_worker_alone_may_be_some_chunks_ahead_and_no_more(is_fast, chunk, ahead):
    async def test():
        control, sender = FlowControl(), Sender(20 * MIB, is_fast=is_fast)
        control.open(sender.upload)
        assert sender.told == [(0, ahead * chunk, chunk)], "told once"
        control.arrive(sender.upload, chunk)
        assert sender.told[1:] == [(chunk, (ahead + 1) * chunk, chunk)]

    _run(test)


def test_nothing_is_granted_beyond_the_end_and_an_upload_goes_on_where_it_was():
    async def test():
        control, sender = FlowControl(), Sender(5 * MIB - 1, here=3 * MIB)
        control.open(sender.upload)
        assert sender.told == [(3 * MIB, 5 * MIB - 1, MIB)]
        control.arrive(sender.upload, MIB)
        with pytest.raises(DataError, match="before it was requested"):
            control.arrive(sender.upload, MIB)
        control.arrive(sender.upload, MIB - 1)
        with pytest.raises(DataError, match="before it was requested"):
            control.arrive(sender.upload, 1)

    _run(test)


def test_however_many_there_are_what_is_in_transit_is_bounded_and_goes_round():
    async def test():
        control, senders = FlowControl(), [Sender(4 * MIB) for _ in range(100)]
        for sender in senders:
            control.open(sender.upload)
        arrived = [0] * len(senders)
        while any(sender.open_bytes for sender in senders):
            assert sum(sender.open_bytes for sender in senders) <= 8 * MIB
            number = next(n for n, sender in enumerate(senders) if sender.open_bytes)
            arrived[number] += 1
            control.arrive(senders[number].upload, MIB)
        assert arrived == [4] * len(senders)

    _run(test)


def test_small_uploads_do_not_wait_for_each_other():
    async def test():
        control, senders = FlowControl(), [Sender(50_000) for _ in range(100)]
        for sender in senders:
            control.open(sender.upload)
        assert all(sender.open_bytes == 50_000 for sender in senders)

    _run(test)


@pytest.mark.parametrize(("turn_s", "one_by_one"), [(60.0, True), (0.0, False)])
def test_uploads_arrive_one_after_the_other_or_side_by_side_if_they_are_slow(monkeypatch, turn_s, one_by_one):
    async def test():
        monkeypatch.setattr(flow_control, "_TURN_S", turn_s)
        monkeypatch.setattr(flow_control, "_MAX_BYTES", 2 * MIB)
        control, senders, arrived = FlowControl(), [Sender(6 * MIB) for _ in range(3)], []
        for sender in senders:
            control.open(sender.upload)
        while busy := [n for n, sender in enumerate(senders) if sender.open_bytes]:
            arrived.append(busy[0])
            control.arrive(senders[busy[0]].upload, MIB)
        assert (arrived == sorted(arrived)) is one_by_one
        assert len(arrived) == 18

    _run(test)


def test_a_link_that_is_slow_or_dead_holds_up_nobody_and_one_that_ends_frees_its_place(monkeypatch):
    async def test():
        monkeypatch.setattr(flow_control, "_SLOW_S", 0.01)
        control, dead, others = FlowControl(), [Sender(9 * MIB) for _ in range(5)], [Sender(MIB) for _ in range(20)]
        for sender in (*dead, *others):
            control.open(sender.upload)
        assert [sender.open_bytes // MIB for sender in dead] == [2, 2, 2, 2, 0]
        while not all(sender.told for sender in others):
            await asyncio.sleep(0.005)
        for sender in (*dead, *others):
            sender.upload.close()
        fresh = [Sender(8 * MIB) for _ in range(4)]
        for sender in fresh:
            control.open(sender.upload)
        assert [sender.open_bytes // MIB for sender in fresh] == [2, 2, 2, 2]

    _run(test)


def test_a_closed_upload_is_granted_nothing_more():
    async def test():
        control, first, second = FlowControl(), [Sender(8 * MIB) for _ in range(4)], Sender(8 * MIB)
        for sender in (*first, second):
            control.open(sender.upload)
        assert second.open_bytes == 0
        second.upload.close()
        first[0].upload.close()
        assert (second.open_bytes, second.told) == (0, [])

    _run(test)


def test_so_many_bytes_are_written_at_once_and_slow_ones_do_not_count(monkeypatch):
    async def test():
        monkeypatch.setattr(flow_control, "_SLOW_S", 0.01)
        control, held, written = FlowControl(), asyncio.Event(), []

        async def write(number):
            arrived = await control.acquire_download(MIB // 2)
            written.append(number)
            await held.wait()
            arrived()
            arrived()  # twice is once

        writers = [asyncio.create_task(write(n)) for n in range(40)]
        await asyncio.sleep(0)
        assert written == list(range(16))
        while len(written) < 40:
            await asyncio.sleep(0.005)
        held.set()
        await asyncio.gather(*writers)
        monkeypatch.setattr(flow_control, "_SLOW_S", 60.0)
        places = [await asyncio.wait_for(control.acquire_download(MIB), 5) for _ in range(8)]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(control.acquire_download(1), 0.001)
        for arrived in places:
            arrived()

    _run(test)
