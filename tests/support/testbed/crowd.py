"""Many workers in one process that send back what they get.

`python -m support.testbed.crowd HOST:PORT COUNT``
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import threading
from collections.abc import Iterator
from typing import Any

from neurofed import plugins
from neurofed.v1 import fleet_pb2, records_pb2
from worker import board
from worker.link.fleet_client import FleetClient, WorkerIdentity
from worker.link.jobs import Execute, RunningTask


def create_heartbeat() -> fleet_pb2.Heartbeat:
    """With the code of the installed workloads, without which a run of the stub workload leaves a worker out."""
    heartbeat = board.heartbeat()
    heartbeat.code.CopyFrom(fleet_pb2.WorkerCode(workloads=plugins.describe_workloads()))
    return heartbeat


def create_client(address: str, name: str, execute: Execute) -> FleetClient:
    """A worker without a chip."""
    return FleetClient(address, WorkerIdentity(name, "none", 1, ()), execute, heartbeat=create_heartbeat)


def echo(running: RunningTask) -> tuple[records_pb2.Content, Any]:
    """Return the model of a task as its result, as if trained on one example."""
    asked = running.task.content
    content = records_pb2.Content(array_order=asked.array_order, blob=asked.blob)
    for name, manifest in asked.arrays.items():
        content.arrays[name].CopyFrom(manifest)
    content.metrics["metrics"].values["num-examples"].integer = 1
    return content, running.blob


@contextlib.contextmanager
def run_worker(address: str, name: str, execute: Execute = echo) -> Iterator[None]:
    """A worker in a thread of this process."""
    loop = asyncio.new_event_loop()
    serving = loop.create_task(create_client(address, name, execute).serve())
    thread = threading.Thread(target=loop.run_until_complete, args=[asyncio.wait([serving])], daemon=True)
    thread.start()
    try:
        yield
    finally:
        loop.call_soon_threadsafe(serving.cancel)
        thread.join()
        loop.close()


async def _serve(address: str, count: int) -> None:
    names = [f"worker-{index:03d}" for index in range(count)]
    clients = [create_client(address, name, echo) for name in names]
    await asyncio.gather(*(client.serve() for client in clients))


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1], int(sys.argv[2])))
