"""A program with one worker for each address among its arguments. The workers send back the model that they get."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence

from support.testbed.crowd import create_client, echo

from neurofed.link import channels


async def serve(addresses: Sequence[str]) -> None:
    """Answer tasks until the process is killed."""
    channels.OPTIONS += (("grpc.use_local_subchannel_pool", 1),)  # else workers with one address share a connection
    workers = [create_client(address, f"worker-{number}", echo) for number, address in enumerate(addresses)]
    await asyncio.gather(*(worker.serve() for worker in workers))


if __name__ == "__main__":
    asyncio.run(serve(sys.argv[1:]))
