"""Limits the bytes in transit, so that memory does not grow with the number of workers.

One limit holds for all uploads together, another for all downloads. A worker may only send chunks that the aggregator
has granted. Workers take turns. On a fast link, a turn is long enough for a whole model, so the aggregator adds the
first update while the next one arrives. A chunk to a worker counts until the worker acknowledges it, because gRPC keeps
it in memory until then.

A chunk that takes longer than `_SLOW_S` does not count, so that slow links do not delay other workers. Such a chunk
waits in the network. The link's `Pace` keeps it small, so the aggregator's own link bounds the sum of them.

A slow link gets smaller chunks, and no longer timeout. Heartbeats share the stream with the chunks, so a large chunk
would delay them, and the aggregator could not notice a dead worker quickly.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from neurofed.errors import DataError
from neurofed.transport.framing import find_chunk_end
from neurofed.transport.pace import Departure, Pace

_MAX_BYTES = 8 << 20
"""No further chunk starts while so many bytes are in transit in its direction, for all workers together."""
_TURN_S = 0.25
"""The length of a turn. It is short, because an upload that waits too long for its turn counts as stalled."""
_SLOW_S = 0.25

Release = Callable[[], None]
"""Lets a chunk no longer count. Only the first call has an effect."""


class _Budget:
    """The bytes in transit in one direction.

    Args:
        on_release: called after bytes have ceased to count.
    """

    def __init__(self, on_release: Callable[[], None]) -> None:
        self._on_release = on_release
        self._used_bytes = 0

    @property
    def has_room(self) -> bool:
        return self._used_bytes < _MAX_BYTES

    def take(self, size_bytes: int) -> Release:
        """Count a chunk until it is released, or turns out to be slow."""

        def release() -> None:
            if not timer.cancelled():
                timer.cancel()
                self._used_bytes -= size_bytes
                self._on_release()

        self._used_bytes += size_bytes
        timer = asyncio.get_running_loop().call_later(_SLOW_S, release)
        return release


class _Transit(NamedTuple):
    start: int
    end: int
    departure: Departure
    release: Release


class ChunksInTransit:
    """The chunks of one blob that were sent or requested, but have not arrived. Their times set the link's pace."""

    def __init__(self, pace: Pace) -> None:
        self.pace = pace
        self._chunks: deque[_Transit] = deque()

    @property
    def largest_bytes(self) -> int:
        """The size of the largest chunk; 0 if there is none."""
        return max((chunk.end - chunk.start for chunk in self._chunks), default=0)

    def add(self, start: int, end: int, release: Release) -> None:
        """Add the chunk that starts now."""
        self._chunks.append(_Transit(start, end, self.pace.depart(), release))

    def arrive(self, offset: int) -> int:
        """Remove the chunks before `offset`, because they have arrived. Returns their size."""
        arrived_bytes = 0
        while self._chunks and self._chunks[0].end <= offset:
            chunk = self._chunks.popleft()
            arrived_bytes += chunk.end - chunk.start
            self.pace.arrive(chunk.departure, chunk.end - chunk.start)
            chunk.release()
        return arrived_bytes

    def clear(self) -> None:
        """Remove all chunks, because nobody waits for them any more."""
        while self._chunks:
            self._chunks.popleft().release()


class UploadWindow:
    """The upload of one blob.

    Args:
        arrived_bytes: the number of bytes that have arrived.
        size_bytes: the size of the blob.
        pace: that of the worker's link to the aggregator.
        send: tells the worker how much has arrived, how far it may send, and the size of its chunks.
    """

    def __init__(self, arrived_bytes: int, size_bytes: int, pace: Pace, send: Callable[[int, int, int], None]) -> None:
        self._arrived_bytes = self._granted_bytes = arrived_bytes
        self._size_bytes, self._send = size_bytes, send
        self._chunk_bytes = pace.chunk_bytes
        self.in_transit = ChunksInTransit(pace)
        self.queued = False
        self.turn_ends_s = 0.0
        """The end of its turn, on the event loop's clock. 0 before its first turn."""

    @property
    def open_bytes(self) -> int:
        """The number of bytes that are granted, but have not arrived."""
        return self._granted_bytes - self._arrived_bytes

    @property
    def needs_grant(self) -> bool:
        """True if the worker may be granted another chunk."""
        return self._granted_bytes < self._size_bytes and self.open_bytes < self.in_transit.pace.window_bytes

    def grant(self, take: Callable[[int], Release]) -> None:
        """Grant one more chunk, and count it with `take`. The worker learns it from the next call of `send_grant`."""
        start = self._granted_bytes
        self._chunk_bytes = self.in_transit.pace.chunk_bytes
        self._granted_bytes = min(find_chunk_end(start, self._chunk_bytes), self._size_bytes)
        self.in_transit.add(start, self._granted_bytes, take(self._granted_bytes - start))

    def send_grant(self) -> None:
        """Send the current grant to the worker."""
        self._send(self._arrived_bytes, self._granted_bytes, self._chunk_bytes)

    def arrive(self, size_bytes: int) -> None:
        """Record that a chunk has arrived.

        Raises:
            DataError: if the chunk was not granted.
        """
        if size_bytes > self.open_bytes:
            raise DataError("the worker sent a chunk before it was requested")
        self._arrived_bytes += size_bytes
        self.in_transit.arrive(self._arrived_bytes)

    def close(self) -> None:
        """Request no more chunks."""
        self._arrived_bytes = self._granted_bytes = self._size_bytes
        self.in_transit.clear()


class FlowControl:
    """Decides when the next chunk may be sent, for all workers. Call it from one event loop only."""

    def __init__(self) -> None:
        self._download_released = asyncio.Event()
        self._download_turn = asyncio.Lock()
        self._downloads = _Budget(self._download_released.set)
        self._uploads = _Budget(self._grant_free)
        self._queue: deque[UploadWindow] = deque()

    def open(self, upload: UploadWindow) -> None:
        """Start an upload."""
        self._enqueue(upload)
        self._grant_free()

    def arrive(self, upload: UploadWindow, size_bytes: int) -> None:
        """Record that a chunk has arrived and is stored.

        Raises:
            DataError: if the chunk was not granted.
        """
        self._enqueue(upload)  # before the chunk's room is given away, which is still its own during its turn
        upload.arrive(size_bytes)
        self._enqueue(upload)
        self._grant_free()

    async def acquire_download(self, size_bytes: int) -> Release:
        """Wait until another chunk may be sent to a worker.

        Returns:
            A function. Call it when the chunk has arrived or can no longer arrive.
        """
        async with self._download_turn:
            while not self._downloads.has_room:
                self._download_released.clear()
                await self._download_released.wait()
            return self._downloads.take(size_bytes)

    def _enqueue(self, upload: UploadWindow) -> None:
        if not upload.queued:
            upload.queued = True
            if asyncio.get_running_loop().time() < upload.turn_ends_s:
                self._queue.appendleft(upload)
            else:
                upload.turn_ends_s = 0.0
                self._queue.append(upload)

    def _grant_free(self) -> None:
        granted: dict[UploadWindow, None] = {}
        while self._uploads.has_room and self._queue:
            upload = self._queue.popleft()
            upload.queued = False
            if upload.needs_grant:
                upload.turn_ends_s = upload.turn_ends_s or asyncio.get_running_loop().time() + _TURN_S
                upload.grant(self._uploads.take)
                granted[upload] = None
                self._enqueue(upload)
        for upload in granted:
            upload.send_grant()
