"""Limits the chunks in transit, so that memory does not grow with the number of workers.

One limit holds for all uploads together, another for all downloads. A worker may only send chunks that the aggregator
has granted. Workers take turns. On a fast link, a turn is long enough for a whole model, so the aggregator adds the
first update while the next one arrives. A chunk to a worker counts until the worker acknowledges it, because gRPC keeps
it in memory until then.

A chunk that takes longer than `_SLOW_S` does not count, so that slow links do not delay other workers.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from neurofed.errors import DataError
from neurofed.transport.framing import CHUNK_BYTES

_MAX_CHUNKS = 2
"""The most chunks in transit in each direction, for all workers together. Slow chunks do not count."""
_MAX_CHUNKS_PER_WORKER = 4
_TURN_S = 0.25
"""The length of a turn. It is short, because an upload that waits too long for its turn counts as stalled."""
_SLOW_S = 0.25


class _Permit:
    """A chunk in transit. It counts towards the limit while `counts` is True."""

    counts = True
    timer: asyncio.TimerHandle


class UploadWindow:
    """The upload of one blob.

    Args:
        arrived_bytes: the number of bytes that have arrived.
        size_bytes: the size of the blob.
        send_offsets: sends two offsets to the worker: how much has arrived, and how far the worker may send.
    """

    def __init__(self, arrived_bytes: int, size_bytes: int, send_offsets: Callable[[int, int], None]) -> None:
        self._arrived_bytes = self._granted_bytes = arrived_bytes
        self._size_bytes, self._send_offsets = size_bytes, send_offsets
        self.in_transit: deque[_Permit] = deque()
        self.queued = False
        self.turn_ends_s = 0.0
        """The end of its turn, on the event loop's clock. 0 before its first turn."""

    @property
    def needs_grant(self) -> bool:
        """True if the worker may be granted another chunk."""
        return self._granted_bytes < self._size_bytes and len(self.in_transit) < _MAX_CHUNKS_PER_WORKER

    def grant(self, permit: _Permit) -> None:
        """Grant one more chunk. The worker learns it from the next call of `send_grant`."""
        self.in_transit.append(permit)
        self._granted_bytes = min(self._granted_bytes + CHUNK_BYTES, self._size_bytes)

    def send_grant(self) -> None:
        """Send the current grant to the worker."""
        self._send_offsets(self._arrived_bytes, self._granted_bytes)

    def arrive(self, size_bytes: int) -> _Permit:
        """Record that a chunk has arrived, and return its permit.

        Raises:
            DataError: if the chunk was not granted.
        """
        if not self.in_transit:
            raise DataError("the worker sent a chunk before it was requested")
        self._arrived_bytes += size_bytes
        return self.in_transit.popleft()

    def close(self) -> None:
        """Request no more chunks."""
        self._granted_bytes = self._size_bytes


class FlowControl:
    """Decides when the next chunk may be sent, for all workers. Call it from one event loop only."""

    def __init__(self) -> None:
        self._downloads = asyncio.Semaphore(_MAX_CHUNKS)
        self._free = _MAX_CHUNKS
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
        self._release(upload.arrive(size_bytes))
        self._enqueue(upload)
        self._grant_free()

    def close(self, upload: UploadWindow) -> None:
        """End an upload that is complete or was given up."""
        upload.close()
        while upload.in_transit:
            self._release(upload.in_transit.popleft())
        self._grant_free()

    async def acquire_download(self) -> Callable[[], None]:
        """Wait until another chunk may be sent to a worker.

        Returns:
            A function. Call it when the chunk has arrived or can no longer arrive.
        """
        await self._downloads.acquire()
        permit = _Permit()

        def release() -> None:
            permit.timer.cancel()
            if permit.counts:
                permit.counts = False
                self._downloads.release()

        permit.timer = asyncio.get_running_loop().call_later(_SLOW_S, release)
        return release

    def _enqueue(self, upload: UploadWindow) -> None:
        if upload.needs_grant and not upload.queued:
            upload.queued = True
            if asyncio.get_running_loop().time() < upload.turn_ends_s:
                self._queue.appendleft(upload)
            else:
                upload.turn_ends_s = 0.0
                self._queue.append(upload)

    def _grant_free(self) -> None:
        granted: dict[UploadWindow, None] = {}
        while self._free > 0 and self._queue:
            upload = self._queue.popleft()
            upload.queued = False
            if upload.needs_grant:
                upload.turn_ends_s = upload.turn_ends_s or asyncio.get_running_loop().time() + _TURN_S
                permit = _Permit()
                permit.timer = asyncio.get_running_loop().call_later(_SLOW_S, self._expire, permit)
                self._free -= 1
                upload.grant(permit)
                granted[upload] = None
            self._enqueue(upload)
        for upload in granted:
            upload.send_grant()

    def _expire(self, permit: _Permit) -> None:
        self._release(permit)
        self._grant_free()

    def _release(self, permit: _Permit) -> None:
        permit.timer.cancel()
        if permit.counts:
            permit.counts = False
            self._free += 1
