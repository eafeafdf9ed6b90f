"""Writes and reads the frames of the work stream. Frames with a chunk take a fast path.

The protobuf library copies a chunk several times: from message to message, and whenever its output buffer grows. This
module writes and reads the few bytes around a chunk itself. The bytes on the wire are the same.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, NamedTuple, TypeVar

from google.protobuf.message import DecodeError

from neurofed.transport.buffers import Buffer, Rope, crc32c
from neurofed.v1 import fleet_pb2

CHUNK_BYTES = 1 << 20
"""Length of the largest chunk."""
MIN_CHUNK_BYTES = 16 << 10
"""Length of the chunks on the slowest links."""
Direction = type[fleet_pb2.WorkRequest | fleet_pb2.WorkResponse]
Message = TypeVar("Message", fleet_pb2.WorkRequest, fleet_pb2.WorkResponse)

_CHUNK_FIELDS = fleet_pb2.Chunk.DESCRIPTOR.fields_by_name
_OFFSET_TAG = _CHUNK_FIELDS["offset"].number << 3
_DATA_TAG = _CHUNK_FIELDS["data"].number << 3 | 2
_CHUNK_TAGS: dict[Direction, int] = {
    kind: kind.DESCRIPTOR.fields_by_name["chunk"].number << 3 | 2
    for kind in (fleet_pb2.WorkRequest, fleet_pb2.WorkResponse)
}
_MAX_TAIL_BYTES = 16


class Chunk(NamedTuple):
    """A part of a blob, with the fields of `fleet_pb2.Chunk`.

    Attributes:
        offset: position of the first byte in the blob.
        data: the bytes; in a received frame a view of the frame.
        crc32c: the CRC-32C of `data`.
    """

    offset: int
    data: Buffer
    crc32c: int


@dataclass(frozen=True, slots=True)
class Frame(Generic[Message]):
    """A received frame.

    Attributes:
        message: the message; empty if the frame is a chunk.
        size_bytes: length of the frame on the wire.
        chunk: the chunk; None for other frames.
    """

    message: Message
    size_bytes: int
    chunk: Chunk | None = None

    @property
    def kind(self) -> str | None:
        """Name of the message's field that is set, such as `task`; None if there is none."""
        return "chunk" if self.chunk else self.message.WhichOneof("frame")


def read_frame(kind: type[Message], data: bytes) -> Frame[Message]:
    """Parse a frame.

    Raises:
        google.protobuf.message.DecodeError: if it is malformed.
    """
    if chunk := _parse_chunk(kind, data):
        return Frame(kind(), len(data), chunk)
    message = kind.FromString(data)
    if message.HasField("chunk"):  # valid, but its fields are in another order than in `serialize_chunk_frame`
        chunk = Chunk(message.chunk.offset, message.chunk.data, message.chunk.crc32c)
        return Frame(kind(), len(data), chunk)
    return Frame(message, len(data))


def _parse_chunk(kind: Direction, data: bytes) -> Chunk | None:
    """Parse a chunk if its frame has the layout of `serialize_chunk_frame`. Return None for any other frame."""
    try:
        if data[0] != _CHUNK_TAGS[kind]:
            return None
        size, start = _read_varint(data, 1)
        at = start
        if data[at] == _OFFSET_TAG:
            _, at = _read_varint(data, at + 1)
        if data[at] != _DATA_TAG or start + size != len(data):
            return None
        length, begin = _read_varint(data, at + 1)
        stop = begin + length
        if not 0 <= len(data) - stop <= _MAX_TAIL_BYTES:
            return None
        rest = fleet_pb2.Chunk.FromString(data[start:at] + data[stop:])
    except (IndexError, DecodeError):
        return None
    return None if rest.data else Chunk(rest.offset, memoryview(data)[begin:stop], rest.crc32c)


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Read a protobuf varint at position `at`. Return it and the position after it.

    Raises:
        IndexError: if the data end before it does, or it has more than 9 bytes.
    """
    value = 0
    for shift in range(0, 63, 7):
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
    raise IndexError


def find_chunk_end(offset: int, chunk_bytes: int) -> int:
    """The end of the chunk that begins at `offset`. After a change of the size, the first chunk may be shorter."""
    return (offset // chunk_bytes + 1) * chunk_bytes


def serialize_chunk_frame(kind: Direction, blob: Rope, offset: int, end: int) -> bytes:
    """The serialised frame with the chunk of `blob` from `offset` to `end`, or to the end of the blob.

    The bytes are those of `kind(chunk=...).SerializeToString()`.
    """
    head, tail = serialize_chunk_envelope(kind, blob, offset, end)
    return b"".join((head, *blob.views(offset, end), tail))


def serialize_chunk_envelope(kind: Direction, blob: Rope, offset: int, end: int) -> tuple[bytes, bytes]:
    """The bytes before and after the chunk's data in the frame of `serialize_chunk_frame`."""
    views = blob.views(offset, end)
    size = sum(map(len, views))
    head = fleet_pb2.Chunk(offset=offset).SerializeToString() + _length_prefix(_DATA_TAG, size)
    tail = fleet_pb2.Chunk(crc32c=crc32c(views)).SerializeToString()
    return _length_prefix(_CHUNK_TAGS[kind], len(head) + size + len(tail)) + head, tail


def _length_prefix(tag: int, size: int) -> bytes:
    """The start of a protobuf field with `size` bytes: its tag (wire type 2) and its length as a varint."""
    varint = bytearray()
    while size > 0x7F:
        varint.append(size & 0x7F | 0x80)
        size >>= 7
    return bytes((tag, *varint, size))
