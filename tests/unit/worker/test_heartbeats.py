"""The task that sends a worker's heartbeats."""

from __future__ import annotations

import asyncio

from worker.link.fleet_client import FleetClient, WorkerIdentity, _Stream


def test_heartbeats_end_if_the_stream_breaks_just_as_a_task_arrives() -> None:
    """Otherwise the worker would wait for their end forever, and never connect again."""

    async def scenario() -> bool:
        client = FleetClient("127.0.0.1:1", WorkerIdentity("a", "chip", 1, ()), print)
        reports = asyncio.create_task(client._report(None, _Stream(1, "", None), 60.0))
        await asyncio.sleep(0.01)
        client._jobs.busy.set()
        await asyncio.sleep(0)
        reports.cancel()
        await asyncio.wait([reports], timeout=5)
        return reports.cancelled()

    assert asyncio.run(scenario())
