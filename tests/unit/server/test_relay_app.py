"""A worker that is an aggregator itself, with a worker below."""

import threading
from types import SimpleNamespace

import numpy as np
import pytest
from flwr.app import ConfigRecord, RecordDict
from support.fleet import Aggregator, ScriptedWorker, model_of
from support.testbed.crowd import run_worker
from support.testbed.link import Link

from neurofed import flower
from neurofed.options import spec
from neurofed.relay import _RelayExecutor
from neurofed.transport.record_names import ARRAYS, CONFIG
from neurofed.v1.fleet_pb2 import Task
from server.fleet import task_times
from server.fleet.task_times import Phase
from server.fleet.workers import Assignment, SharedBlob
from server.relay_app import Relay


def _records(number, size_bytes=8):
    run = spec.default_spec()
    run.strategy, run.workers = "tree", 1
    told = {**spec.to_run_config(run), "server-round": number, "partition-id": 0, "num-partitions": 1}
    return RecordDict({ARRAYS: flower.to_record(model_of(size_bytes)), CONFIG: ConfigRecord(told)})


def test_a_task_withdrawn_while_it_is_summed_up_does_not_end_the_next():
    with Aggregator() as below, ScriptedWorker(below.address, "w") as worker:
        worker.open(worker.join(cores=1).session)  # without cores, it would be a relay
        below.wait_until(lambda: [known for known in below.fleet.workers() if known.connected])

        def serve():
            for _ in range(2):
                task, model = worker.task()
                worker.answer(task, {"w": model["w"] + np.float32(1)})

        serving = threading.Thread(target=serve, daemon=True)
        serving.start()
        relay = Relay(below.fleet, 1)
        first = relay.run_task(_records(1), "run")
        relay.stop()
        assert list(relay.run_task(_records(2), "run")) == list(first)
        serving.join()


@pytest.mark.slow
def test_a_slow_link_below_a_relay_counts_as_a_transfer_above_it(monkeypatch):
    monkeypatch.setattr(task_times, "_REPORT_INTERVAL_S", 0.1)
    with Aggregator() as above, Aggregator() as below, Link(below.address, bytes_per_s=100_000) as link:
        execute = _RelayExecutor(below.fleet, SimpleNamespace(workers=1, min_workers=0))
        with run_worker(link.address, "w"), run_worker(above.address, "relay", execute):
            (relay,) = above.wait_until(lambda: [known for known in above.fleet.workers() if known.connected])
            content, blob = flower.records_to_content(_records(1, 200_000))
            task = Task(task_id="run/1/train/relay", run_id="run", round=1, kind="train", content=content)
            above.fleet.assign(relay.node_id, assignment := Assignment(task, SharedBlob(blob), above.outcomes.put))
            above.wait_until(lambda: assignment.times.phase is Phase.WORK)
            downloaded_s = assignment.times.transferred_s
            above.wait_until(lambda: assignment.times.transferred_s > downloaded_s + 1 or not above.outcomes.empty())
            assert assignment.times.phase is Phase.WORK, "the relay's own upload has not begun"
            assert not above.outcome().error
