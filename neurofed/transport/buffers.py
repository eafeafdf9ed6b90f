"""A byte string whose pieces lie in different places in memory.

It allows sending a model without first copying all its arrays into one buffer, which would take memory and time.
"""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Iterable

import google_crc32c
import numpy as np
import xxhash

Buffer = bytes | memoryview

CHECKSUM_BYTES = 16


class Rope:
    """A byte string made of several buffers. The buffers are not copied, so they must not change.

    Args:
        pieces: contiguous buffers, in order.
    """

    def __init__(self, pieces: Iterable[Buffer]) -> None:
        views = (memoryview(piece) for piece in pieces)
        self._pieces = tuple(view.cast("B") for view in views if view.nbytes)
        self._stops = tuple(itertools.accumulate(piece.nbytes for piece in self._pieces))

    @classmethod
    def concatenate(cls, ropes: Iterable[Rope]) -> Rope:
        """Concatenate ropes."""
        return cls(piece for one in ropes for piece in one._pieces)

    def __len__(self) -> int:
        return self._stops[-1] if self._stops else 0

    def __bytes__(self) -> bytes:
        return b"".join(self._pieces)

    def views(self, start: int, stop: int) -> list[memoryview]:
        """The bytes from `start` to `stop` (or to the end, if that is earlier), as views of the buffers."""
        found = []
        for index in range(bisect.bisect_right(self._stops, start), len(self._pieces)):
            piece = self._pieces[index]
            begins = self._stops[index] - piece.nbytes
            if begins >= stop:
                break
            found.append(piece[max(0, start - begins) : stop - begins])
        return found

    def checksum(self) -> bytes:
        """The checksum of all bytes, see `Checksum`."""
        checksum = Checksum()
        for piece in self._pieces:
            checksum.update(piece)
        return checksum.digest()


Checksum = xxhash.xxh3_128
"""XXH3 with 128 bits. It is 20 times as fast as SHA-256 with hardware support, and over 100 times as fast as without.

It finds accidental damage. TLS protects against tampering. A cryptographic checksum would not add protection, because a
sender may send any blob.
"""


def crc32c(pieces: Iterable[Buffer]) -> int:
    """The CRC-32C (Castagnoli) of buffers, one after the other."""
    crc = 0
    for piece in pieces:
        if len(piece):
            # The package takes no memoryview, but an array of the same memory, which saves a copy
            crc = google_crc32c.extend(crc, np.frombuffer(piece, np.uint8))
    return crc


def as_rope(blob: Buffer | Rope) -> Rope:
    """Wrap a buffer in a `Rope`. A rope is returned unchanged."""
    return blob if isinstance(blob, Rope) else Rope([blob])
