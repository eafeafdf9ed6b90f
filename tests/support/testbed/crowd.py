"""Many workers in one process that send back what they get.

`python -m support.testbed.crowd HOST:PORT COUNT``
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any

from neurofed.v1 import records_pb2
from worker.fleet_client import FleetClient, WorkerIdentity
from worker.jobs import RunningTask


def echo(running: RunningTask) -> tuple[records_pb2.Content, Any]:
    """Return the model of a task as its result, as if trained on one example."""
    asked = running.task.content
    content = records_pb2.Content(array_order=asked.array_order, blob=asked.blob)
    for name, manifest in asked.arrays.items():
        content.arrays[name].CopyFrom(manifest)
    content.metrics["metrics"].values["num-examples"].integer = 1
    return content, running.blob


async def _serve(address: str, count: int) -> None:
    names = [f"worker-{index:03d}" for index in range(count)]
    clients = [FleetClient(address, WorkerIdentity(name, "none", 1, ()), echo) for name in names]
    await asyncio.gather(*(client.serve() for client in clients))


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1], int(sys.argv[2])))
