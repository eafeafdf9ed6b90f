"""The peer: a bare gRPC stream with gRPC's own defaults, which moves the same bytes down and up, and checks nothing.

`python -m benchmarks.links.bare HOST:PORT` is its server.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import grpc

from benchmarks.links.rounds import RoundTimes

_CHUNK_BYTES = 1 << 20
_SERVICE, _METHOD = "bare", "Exchange"


async def _answer(_: object, context: Any) -> None:
    while (request := await context.read()) is not grpc.aio.EOF:
        size_bytes = int(request)
        sizes = [min(_CHUNK_BYTES, size_bytes - offset) for offset in range(0, size_bytes, _CHUNK_BYTES)]
        for size in sizes:
            await context.write(bytes(size))
        for _ in sizes:
            await context.read()
        await context.write(b"")


async def _serve(address: str) -> None:
    server = grpc.aio.server()
    handlers: dict[str, Any] = {_METHOD: grpc.stream_stream_rpc_method_handler(_answer)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(_SERVICE, handlers)])
    server.add_insecure_port(address)
    await server.start()
    await server.wait_for_termination()


async def _exchange(call: Any, size_bytes: int) -> tuple[float, float]:
    began_s = time.monotonic()
    await call.write(str(size_bytes).encode())
    chunks = [await call.read() for _ in range(0, size_bytes, _CHUNK_BYTES)]
    downloaded_s = time.monotonic()
    for chunk in chunks:
        await call.write(chunk)
    await call.read()
    return downloaded_s - began_s, time.monotonic() - downloaded_s


@contextlib.contextmanager
def connect(addresses: Sequence[str]) -> Iterator[Callable[[int], RoundTimes]]:
    """Open a stream to each address. Yields a function that times a round with so many bytes in each direction."""
    channels: list[grpc.aio.Channel] = []

    async def open_streams() -> list[Any]:
        channels.extend(grpc.aio.insecure_channel(address) for address in addresses)
        await asyncio.gather(*(channel.channel_ready() for channel in channels))
        return [channel.stream_stream(f"/{_SERVICE}/{_METHOD}")() for channel in channels]

    async def time_round(size_bytes: int) -> RoundTimes:
        times = await asyncio.gather(*(_exchange(call, size_bytes) for call in calls))
        downloads_s, uploads_s = zip(*times, strict=True)
        return RoundTimes(max(map(sum, times)), max(downloads_s), max(uploads_s))

    with asyncio.Runner() as runner:
        calls = runner.run(open_streams())
        try:
            yield lambda size_bytes: runner.run(time_round(size_bytes))
        finally:
            for channel in channels:
                runner.run(channel.close())


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1]))
