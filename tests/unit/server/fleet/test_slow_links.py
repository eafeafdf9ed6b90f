"""Real workers behind slow links. The aggregator's patience is shortened, and the links are as much faster."""

import contextlib

import pytest
from support.fleet import Aggregator, ScriptedWorker, content_of, model_of
from support.testbed.crowd import echo, run_worker
from support.testbed.link import Link

from neurofed.transport import tensors
from neurofed.v1 import monitor_pb2
from server.fleet import service, stream, task_times
from server.fleet.task_times import Phase

pytestmark = pytest.mark.slow

SPEED_UP = 8
SLOWEST = SPEED_UP * 12_500
"""Stands for 0.1 Mbit/s."""


@pytest.fixture
def aggregator(monkeypatch):
    monkeypatch.setattr(service, "HEARTBEAT_S", 0.2)
    monkeypatch.setattr(service, "SILENCE_S", 4.0)  # longer than its share, for a busy machine; 1 MiB takes 10 s
    monkeypatch.setattr(stream, "SLOWEST_BYTES_PER_S", SLOWEST)
    monkeypatch.setattr(task_times, "_REPORT_INTERVAL_S", 0.5)
    with Aggregator(grace_s=30) as aggregator:
        yield aggregator


def exchange(aggregator, model, number=1):
    aggregator.wait_for(monitor_pb2.WorkerJoined)
    aggregator.assign("w", model, number)
    outcome = aggregator.outcome()
    assert bytes(outcome.blob) == tensors.pack(model)
    assert len(aggregator.of(monitor_pb2.WorkerJoined)) == 1, "the stream has never broken"
    return outcome.seconds


def test_both_directions_go_through_the_slowest_link_and_show_their_progress(aggregator):
    with Link(aggregator.address, bytes_per_s=SLOWEST) as link, run_worker(link.address, "w"):
        seconds = exchange(aggregator, model_of(500_000))
    assert min(seconds.download_s, seconds.upload_s) > 4.9, "the link needs 5 s for each"
    reports = [event.transfer for event in aggregator.of(monitor_pb2.TransferProgress)]
    end = reports.index(monitor_pb2.Transfer())
    for transfers, is_upload in ((reports[:end], False), (reports[end + 1 :], True)):
        assert {(one.is_upload, one.size_bytes) for one in transfers} == {(is_upload, 500_000)}
        assert transfers[0].done_bytes < transfers[-1].done_bytes < 500_000


def test_an_upload_in_the_largest_chunks_is_not_cut_off(aggregator):
    with Link(aggregator.address) as link, run_worker(link.address, "w", echo):
        exchange(aggregator, model_of(20_000_000))
        link.up_bytes_per_s = SLOWEST
        assert exchange(aggregator, model_of(700_000), 2).upload_s > service.SILENCE_S


@pytest.mark.parametrize(("heard", "is_outage"), [(1, True), (2, False)])
def test_a_silent_worker_keeps_its_task_if_most_are_silent(monkeypatch, heard, is_outage):
    monkeypatch.setattr(service, "HEARTBEAT_S", 0.2)
    monkeypatch.setattr(service, "SILENCE_S", 3.0)
    monkeypatch.setattr(service, "_SIGN_OF_LIFE_S", 2.0)
    with Aggregator() as aggregator, contextlib.ExitStack() as stack:
        for number in range(heard):
            stack.enter_context(run_worker(aggregator.address, f"heard-{number}"))
        for name in ("w", "neighbour"):
            stack.enter_context(ScriptedWorker(aggregator.address, name)).open()
        aggregator.wait_until(lambda: len(aggregator.of(monitor_pb2.WorkerJoined)) == heard + 2)
        aggregator.assign("w", model_of(8))
        aggregator.wait_until(lambda: aggregator.of(monitor_pb2.RunNoted) or aggregator.of(monitor_pb2.WorkerLost))
        if is_outage:
            stack.enter_context(run_worker(aggregator.address, "w"))
        assert aggregator.outcome().lost is not is_outage


def test_a_new_connection_is_no_progress(aggregator):
    model = model_of(100_000)
    content, blob = content_of(model, num_examples=1)
    moments = []
    for attempt in range(3):
        with ScriptedWorker(aggregator.address, "w") as worker:
            worker.open()
            if not attempt:
                aggregator.wait_for(monitor_pb2.WorkerJoined)
                aggregator.assign("w", model)
            task = worker.receive("task")
            worker.download(task, have=blob if attempt else b"")
            worker.offer(task.task_id, content)
            worker.receive("received")
            times = aggregator.fleet.roster()[0].assignment.times
            moments.append(times.moved_s)
    assert len(set(moments)) == 1
    assert times.phase is Phase.UPLOAD
    assert "its upload has stalled at 0 B of 100 kB" in times.explain_stall(300)
