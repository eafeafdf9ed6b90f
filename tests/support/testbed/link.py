"""A link between a worker and the aggregator that can be slowed down and cut: a TCP proxy on the loopback interface."""

from __future__ import annotations

import asyncio
import ctypes
import socket
import struct
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from types import TracebackType
from typing import Literal

Direction = Literal["up", "down"]

_BLOCK_BYTES = 1 << 16
_BLOCKS_IN_FLIGHT = 64
"""Number of blocks that a slow link stores before it stops reading: 4 MiB."""
_SO_ATTACH_FILTER, _BPF_RETURN = 26, 6
_SLICE_S = 0.02
"""A slow link forwards a block in slices that take this long, so that its bytes trickle as on a wire."""
_SLACK_S = 0.05
"""A busy wire may catch up by this much, so that a late timer does not lower its rate."""


class _Wire:
    """One direction of a line. Its connections take turns, also those of links in other threads."""

    def __init__(self) -> None:
        self._free_s = 0.0
        self._lock = threading.Lock()

    def reserve(self, ready_s: float, duration_s: float) -> float:
        """The time at which bytes have passed that are ready at `ready_s`, and take so long."""
        with self._lock:
            self._free_s = max(self._free_s, ready_s, time.monotonic() - _SLACK_S) + duration_s
            return self._free_s


@dataclass(slots=True)
class _Flow:
    """One direction of the link, over all its connections.

    Attributes:
        wire: limits its speed.
        passed: number of bytes forwarded.
        cut_at: value of `passed` at which the link is cut; None for never.
        kept: the forwarded bytes, if they are to be kept.
    """

    wire: _Wire
    passed: int = 0
    cut_at: int | None = None
    kept: bytearray | None = None

    def admit(self, data: bytes) -> bytes:
        """Count `data` and return the part that is forwarded before the link is cut."""
        if self.cut_at is not None:
            data = data[: self.cut_at - self.passed]
        self.passed += len(data)
        if self.kept is not None:
            self.kept += data
        return data

    @property
    def is_due(self) -> bool:
        """Whether the link must be cut now."""
        return self.cut_at is not None and self.passed >= self.cut_at


@dataclass(slots=True)
class _Connection:
    """Both ends of one connection, and the tasks that forward data between them."""

    ends: tuple[asyncio.StreamWriter, asyncio.StreamWriter]
    pumps: list[asyncio.Task[None]] = field(default_factory=list)

    def abort(self) -> None:
        """Break the connection. Data that has not been sent yet is lost, as on a real network."""
        for end in self.ends:
            end.transport.abort()
        for pump in self.pumps:
            pump.cancel()


class Link:
    """Forwards every connection to `upstream`. Runs in its own thread. Other threads may call all methods.

    Args:
        upstream: `HOST:PORT` of the aggregator. It does not have to run yet.
        delay_s: delay of each byte, in both directions.
        bytes_per_s: highest speed in each direction; None for no limit.
        up_bytes_per_s: another speed for the direction to the aggregator.
        shares: a link with the same speeds, which both then have only together.
        keeps: whether to keep everything that the worker sends, for a later check.
    """

    def __init__(
        self,
        upstream: str,
        *,
        delay_s: float = 0.0,
        bytes_per_s: float | None = None,
        up_bytes_per_s: float | None = None,
        shares: Link | None = None,
        keeps: bool = False,
    ) -> None:
        host, _, port = upstream.rpartition(":")
        self._upstream = (host, int(port))
        self.delay_s, self.bytes_per_s, self.up_bytes_per_s = delay_s, bytes_per_s, up_bytes_per_s
        self.address = ""
        self.cuts = 0
        self._open = True
        self._up: _Flow = _Flow(shares._up.wire if shares else _Wire(), kept=bytearray() if keeps else None)
        self._down: _Flow = _Flow(shares._down.wire if shares else _Wire())
        self._connections: list[_Connection] = []
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="link", daemon=True)
        self._server: asyncio.Server | None = None

    def __enter__(self) -> Link:
        self._thread.start()
        asyncio.run_coroutine_threadsafe(self._listen(), self._loop).result()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        asyncio.run_coroutine_threadsafe(self._close(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    @property
    def bytes_up(self) -> int:
        """Number of bytes forwarded from the worker to the aggregator so far."""
        return self._up.passed

    @property
    def sent_up(self) -> bytes:
        """Everything that the worker has sent so far. Needs `keeps`."""
        return bytes(self._up.kept or b"")

    @property
    def bytes_down(self) -> int:
        """Number of bytes forwarded from the aggregator to the worker so far."""
        return self._down.passed

    def cut(self) -> None:
        """Break every connection now. New connections are accepted."""
        self._call(self._cut)

    def cut_after(self, direction: Direction, count: int) -> None:
        """Break every connection once, as soon as `count` more bytes were forwarded in a direction."""

        def arm() -> None:
            flow = self._up if direction == "up" else self._down
            flow.cut_at = flow.passed + count

        self._call(arm)

    def drop_packets(self) -> None:
        """Let Linux drop all packets of the open connections unanswered, as a board without power does."""
        program = ctypes.create_string_buffer(struct.pack("HBBI", _BPF_RETURN, 0, 0, 0))
        option = struct.pack("HP", 1, ctypes.addressof(program))

        def attach() -> None:
            for end in (end for connection in self._connections for end in connection.ends):
                end.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, option)

        self._call(attach)

    def set_open(self, is_open: bool) -> None:
        """Open or close the link. Closing it breaks all connections, and new ones too."""

        def turn() -> None:
            self._open = is_open
            if not is_open:
                self._cut()

        self._call(turn)

    # -- in the link's thread

    def _call(self, action: Callable[[], None]) -> None:
        async def run() -> None:
            action()

        asyncio.run_coroutine_threadsafe(run(), self._loop).result()

    def _cut(self) -> None:
        self.cuts += 1
        self._up.cut_at = self._down.cut_at = None
        for connection in self._connections:
            connection.abort()

    async def _listen(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0, limit=_BLOCK_BYTES)
        host, port = self._server.sockets[0].getsockname()
        self.address = f"{host}:{port}"

    async def _close(self) -> None:
        if self._server:
            self._server.close()
        self._cut()
        if others := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(others, timeout=5.0)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            if not self._open:
                raise ConnectionError("the link is down")
            far_reader, far_writer = await asyncio.open_connection(*self._upstream, limit=_BLOCK_BYTES)
        except OSError:
            writer.transport.abort()
            return
        connection = _Connection((writer, far_writer))
        connection.pumps = [
            asyncio.create_task(self._pump(reader, far_writer, self._up)),
            asyncio.create_task(self._pump(far_reader, writer, self._down)),
        ]
        self._connections.append(connection)
        await asyncio.wait(connection.pumps, return_when=asyncio.FIRST_COMPLETED)
        self._connections.remove(connection)
        connection.abort()
        await asyncio.gather(*connection.pumps, return_exceptions=True)

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, flow: _Flow) -> None:
        """Forward one direction of one connection until it ends."""
        flying: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(_BLOCKS_IN_FLIGHT)
        landing = asyncio.create_task(self._land(flying, writer, flow))
        try:
            while data := await reader.read(_BLOCK_BYTES):
                await flying.put((self._loop.time() + self.delay_s, data))
            await flying.put((0.0, b""))
            await landing
        finally:
            landing.cancel()

    async def _land(
        self, flying: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter, flow: _Flow
    ) -> None:
        while True:
            due_s, data = await flying.get()
            if not data:
                return
            while data:
                rate = (self.up_bytes_per_s if flow is self._up else None) or self.bytes_per_s
                size = max(1, int(rate * _SLICE_S)) if rate else len(data)
                part, data = data[:size], data[size:]
                passed_s = flow.wire.reserve(due_s, len(part) / rate) if rate else due_s
                if (wait_s := passed_s - self._loop.time()) > 0:
                    await asyncio.sleep(wait_s)
                writer.write(flow.admit(part))
                await writer.drain()
                if flow.is_due:
                    self._cut()
                    return
