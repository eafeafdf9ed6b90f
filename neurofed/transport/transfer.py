"""Sends and receives blobs, such as a model, in chunks over a stream. Both directions use the same code.

The receiver reports how many bytes it has, and the sender continues from there. The receiver keeps its bytes if the
stream breaks, so only the chunks in transit have to be sent again.
"""

from __future__ import annotations

import asyncio
import contextlib
import mmap
import os
import tempfile
import weakref
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar, Generic, TypeVar

import numpy as np
import numpy.typing as npt

from neurofed.errors import DamagedError, DataError
from neurofed.transport import pages
from neurofed.transport.buffers import CHECKSUM_BYTES, Buffer, Checksum, crc32c
from neurofed.transport.framing import CHUNK_BYTES, Chunk, find_chunk_end
from neurofed.v1 import fleet_pb2, records_pb2

WINDOW_BYTES = 8 << 20
"""Limit of the bytes that are sent, but not acknowledged yet."""
MAX_BLOB_BYTES = 4 << 30

Frame = TypeVar("Frame")


class SendWindow:
    """Decides which chunk of an announced blob may be sent next.

    Args:
        task_id: id of the task that the blob belongs to.
        size_bytes: length of the blob.

    Attributes:
        chunk_bytes: size of the next chunks.
        window_bytes: no further chunk is sent while so many bytes are not acknowledged.
    """

    def __init__(self, task_id: str, size_bytes: int) -> None:
        self.task_id, self._size_bytes = task_id, size_bytes
        self.chunk_bytes, self.window_bytes = CHUNK_BYTES, WINDOW_BYTES
        self._acknowledged: int | None = None
        self._next = self._limit = 0

    @property
    def complete(self) -> bool:
        """True after the receiver has acknowledged the whole blob."""
        return self._acknowledged == self._size_bytes

    def acknowledge(self, offset: int, limit: int) -> None:
        """Handle an acknowledgement.

        Args:
            offset: the receiver has the first `offset` bytes.
            limit: the receiver asks for the bytes up to this position.

        Raises:
            DataError: if the receiver cannot have these bytes.
        """
        first = self._acknowledged is None
        lowest, highest = self._acknowledged or 0, self._size_bytes if first else self._next
        if not lowest <= offset <= highest:
            raise DataError(f"expected an acknowledgement of {lowest} to {highest} bytes, got {offset}")
        self._acknowledged = offset
        self._limit = max(self._limit, limit)
        if first:
            self._next = offset

    def take(self) -> tuple[int, int] | None:
        """The offset and the end of the next chunk, which then counts as sent. None if no chunk may be sent yet."""
        offset = self._next
        if self._acknowledged is None or offset - self._acknowledged >= self.window_bytes:
            return None
        limit = min(self._size_bytes, self._limit, self._acknowledged + WINDOW_BYTES)
        if offset >= limit:
            return None
        self._next = min(find_chunk_end(offset, self.chunk_bytes), limit)
        return offset, self._next


class Outbox(Generic[Frame]):
    """The queue of one stream. It returns waiting frames first, then the requested chunks of one blob.

    All methods must be called in the same event loop.
    """

    def __init__(self) -> None:
        self._frames: deque[Frame] = deque()
        self._sending: SendWindow | None = None
        self._chunk: Callable[[int, int], Frame] | None = None
        self._changed = asyncio.Event()

    def __len__(self) -> int:
        return len(self._frames)

    def put(self, frame: Frame) -> None:
        """Add a frame. It is sent before all chunks that still wait."""
        self._frames.append(frame)
        self._changed.set()

    def announce(self, frame: Frame, sending: SendWindow, chunk: Callable[[int, int], Frame]) -> None:
        """Announce a blob, and send its chunks when the receiver asks for them. It replaces an earlier blob.

        Args:
            frame: the frame that announces the blob.
            sending: the state of the transfer.
            chunk: creates the frame with a chunk, from its offset and its end.
        """
        self._sending, self._chunk = sending, chunk
        self.put(frame)

    def set_sizes(self, chunk_bytes: int, window_bytes: int = WINDOW_BYTES) -> None:
        """Set the sizes for the rest of the announced blob, see `SendWindow`."""
        if self._sending:
            self._sending.chunk_bytes, self._sending.window_bytes = chunk_bytes, window_bytes

    def withdraw(self, task_id: str) -> None:
        """Send no more chunks of this task's blob."""
        if self._sending and self._sending.task_id == task_id:
            self._sending = None

    def acknowledge(self, received: fleet_pb2.Received) -> bool:
        """Handle an acknowledgement. Returns True if the whole blob has arrived.

        Raises:
            DataError: if the receiver cannot have the bytes that it acknowledges.
        """
        sending = self._sending
        if sending is None or sending.task_id != received.task_id:
            return False  # the blob was withdrawn
        sending.acknowledge(received.offset, received.limit)
        if sending.complete:
            self._sending = None
        self._changed.set()
        return sending.complete

    async def get(self) -> Frame:
        """Wait for the next frame to send, and return it."""
        while True:
            if self._frames:
                return self._frames.popleft()
            if self._sending and self._chunk and (place := self._sending.take()):
                return self._chunk(*place)
            self._changed.clear()
            await self._changed.wait()


class BlobReceiver:
    """Assembles a blob from its chunks. The chunks may arrive over several streams.

    Memory is only used for bytes that have arrived, not for announced ones.

    Args:
        announced: size and checksum of the blob.
        limit_bytes: the largest allowed size.
        folder: folder for a temporary file with the bytes; None: they are kept in memory.

    Raises:
        DataError: if the announcement is malformed, or the blob is too large.
    """

    def __init__(self, announced: records_pb2.Blob, limit_bytes: int, folder: Path | None = None) -> None:
        if not 0 <= announced.size_bytes <= limit_bytes:
            raise DataError(f"expected a blob of at most {limit_bytes} bytes, got {announced.size_bytes} announced")
        if len(announced.xxh3_128) != CHECKSUM_BYTES:
            raise DataError(f"expected a checksum of {CHECKSUM_BYTES} bytes, got {len(announced.xxh3_128)}")
        self.announced = announced
        self.received_bytes = 0
        self._store = _MemoryStore(announced.size_bytes) if folder is None else _FileStore(folder, announced.size_bytes)
        self._checksum = Checksum()

    @property
    def complete(self) -> bool:
        """True if every byte has arrived."""
        return self.received_bytes == self.announced.size_bytes

    def add(self, chunk: Chunk) -> int:
        """Add the next chunk. Returns its size in bytes.

        Raises:
            DamagedError: if the chunk was damaged in transit. It has to be sent again.
            DataError: if this is not the next chunk.
            OSError: if there is no space for it.
        """
        data = chunk.data
        size = len(data)
        max_bytes = min(CHUNK_BYTES, self.announced.size_bytes - self.received_bytes)
        if chunk.offset != self.received_bytes or not 0 < size <= max_bytes:
            raise DataError(
                f"expected a chunk of up to {max_bytes} bytes at {self.received_bytes} of {self.announced.size_bytes}, "
                f"got {size} bytes at {chunk.offset}"
            )
        if crc32c([data]) != chunk.crc32c:
            raise DamagedError(f"the chunk at {chunk.offset} was damaged on the way: its CRC-32C differs")
        self._store.write(data, self.received_bytes)
        self._checksum.update(data)
        self.received_bytes += size
        return size

    def finish(self) -> memoryview:
        """The whole blob, read-only.

        Raises:
            DataError: if bytes are missing or the checksum differs.
        """
        if not self.complete:
            raise DataError(
                f"the transfer is incomplete: {self.received_bytes} of {self.announced.size_bytes} bytes have arrived"
            )
        if self._checksum.digest() != self.announced.xxh3_128:
            raise DataError("the received bytes do not match the announced checksum")
        return self._store.whole(self.received_bytes)


class _MemoryStore:
    """Stores a blob in memory. The memory of an earlier blob is reused if nothing needs it any more."""

    def __init__(self, size_bytes: int) -> None:
        self._size_bytes = size_bytes
        self._bytes: npt.NDArray[np.uint8] | None = None

    def write(self, data: Buffer, offset: int) -> None:
        if self._bytes is None:
            self._bytes = pages.allocate_reusable(self._size_bytes)
        self._bytes[offset : offset + len(data)] = np.frombuffer(data, np.uint8)

    def whole(self, _size_bytes: int) -> memoryview:
        """The whole blob, read-only."""
        return memoryview(b"") if self._bytes is None else self._bytes.data.toreadonly()


class _FileStore:
    """Stores a blob in a temporary file without a name. The file of an earlier blob is reused if nothing needs it."""

    def __init__(self, folder: Path, size_bytes: int) -> None:
        self._folder, self._size_bytes = folder, size_bytes
        self._file: _AnonymousFile | None = None

    def write(self, data: Buffer, offset: int) -> None:
        if self._file is None:
            self._file = _AnonymousFile.spare(self._folder, self._size_bytes) or _AnonymousFile(self._folder)
        rest = memoryview(data)
        while rest:
            written = os.pwrite(self._file.descriptor, rest, offset)
            rest, offset = rest[written:], offset + written

    def whole(self, size_bytes: int) -> memoryview:
        """The whole blob, read-only. The system loads its pages when they are read."""
        if self._file is None:
            return memoryview(b"")
        array = np.frombuffer(mmap.mmap(self._file.descriptor, size_bytes, access=mmap.ACCESS_READ), np.uint8)
        weakref.finalize(
            array, _AnonymousFile.let_go, self._file
        ).atexit = False  # every view of the array needs the file
        return array.data


class _AnonymousFile:
    """An open file without a name. The system deletes it when it is closed.

    The last one stays open for the next blob, because its pages in the system's cache can be written again. That takes
    less than half the time of new ones.

    Attributes:
        descriptor: its file descriptor.
    """

    _spare: ClassVar[list[tuple[Path, int]]] = []

    def __init__(self, folder: Path, descriptor: int | None = None) -> None:
        if descriptor is None:
            with tempfile.TemporaryFile(dir=folder) as file:
                descriptor = os.dup(file.fileno())
        self.descriptor = descriptor
        weakref.finalize(self, self._keep, folder, descriptor).atexit = False

    @classmethod
    def spare(cls, folder: Path, size_bytes: int) -> _AnonymousFile | None:
        """The file of an earlier blob, cut to this size; None if there is none in the folder."""
        try:
            kept_folder, descriptor = cls._spare.pop()
        except IndexError:
            return None
        if kept_folder != folder:
            os.close(descriptor)
            return None
        file = cls(folder, descriptor)
        if os.fstat(file.descriptor).st_size > size_bytes:
            os.ftruncate(file.descriptor, size_bytes)
        return file

    def let_go(self) -> None:
        """Called when a view of the file is gone. Until then, the view's finalizer refers to this object."""

    @classmethod
    def _keep(cls, folder: Path, descriptor: int) -> None:
        cls._spare.append((folder, descriptor))
        with contextlib.suppress(IndexError):  # another thread may have taken it
            while len(cls._spare) > 1:
                os.close(cls._spare.pop(0)[1])
