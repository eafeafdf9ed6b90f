"""Links of 0.1 Mbit/s in real time, because gRPC's own timers cannot be shortened. Each test mostly waits."""

import contextlib
import threading
import time

import pytest
from support.fleet import Aggregator, model_of
from support.testbed.crowd import echo, run_worker
from support.testbed.link import Link

from neurofed.transport import tensors
from neurofed.v1 import monitor_pb2

pytestmark = pytest.mark.drill

SLOWEST = 12_500


@contextlib.contextmanager
def start_fast(execute=echo):
    """A worker whose link has been fast so far, so that its chunks are the largest."""
    with Aggregator(grace_s=30) as aggregator, Link(aggregator.address) as link, run_worker(link.address, "w", execute):
        aggregator.wait_for(monitor_pb2.WorkerJoined)
        aggregator.assign("w", model_of(20_000_000))
        aggregator.outcome()
        yield aggregator, link


def test_the_largest_chunks_arrive_in_both_directions():
    with start_fast() as (aggregator, link):
        link.bytes_per_s = SLOWEST
        aggregator.assign("w", model := model_of(1_100_000), 2)
        assert bytes(aggregator.outcomes.get(timeout=400).blob) == tensors.pack(model)
        assert len(aggregator.of(monitor_pb2.WorkerJoined)) == 1, "the stream has never broken"


@pytest.mark.parametrize(("has_power", "due_s"), [(False, 16), (True, 66)], ids=["power cut", "frozen"])
def test_a_worker_that_dies_within_a_large_chunk_is_noticed_before_that_chunk_is_due(has_power, due_s):
    """The chunk may take 105 s. A worker that is silent between uploads is noticed after 12 s."""
    slowed = threading.Event()

    def execute(running):
        if running.task.round == 2:
            link.up_bytes_per_s = SLOWEST
            slowed.set()
        return echo(running)

    with start_fast(execute) as (aggregator, link):
        aggregator.assign("w", model_of(4_000_000), 2)
        slowed.wait(60)
        time.sleep(3)
        link.up_bytes_per_s = link.bytes_per_s = 1e-6
        if not has_power:
            link.drop_packets()
        died_s = time.monotonic()
        (worker,) = aggregator.fleet.roster()
        while worker.connected and time.monotonic() < died_s + 120:
            time.sleep(0.2)
        print(f"noticed after {(noticed_s := time.monotonic() - died_s):.1f} s")
        assert noticed_s < due_s + 10
