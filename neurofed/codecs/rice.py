"""Encodes an ascending list of numbers in few bits: as gaps, in Rice's code.

The gap to the previous number, minus one, is divided by 2^b. The quotient q is written as q zeros and a one, the
remainder as b bits. This is Golomb's code (1966) with a power of two as divisor (Rice and Plaunt 1971). For a random
set it needs at most a few percent more than the entropy. All quotients come before all remainders, so that numpy can
read each part at once.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt

from neurofed.codecs.base import Bytes
from neurofed.errors import UpdateError

Indices = npt.NDArray[np.int64]

MAX_REMAINDER_BITS = 40
"""Most bits of a remainder, enough for any model."""


def indices_to_gaps(indices: Indices) -> Indices:
    """How many numbers are missing between each number and the previous one."""
    return np.diff(indices, prepend=-1) - 1


def choose_remainder_bits(gaps: Indices) -> int:
    """The number of remainder bits for the shortest code."""
    lengths = [int((gaps >> bits).sum()) + gaps.size * bits for bits in range(MAX_REMAINDER_BITS)]
    return int(np.argmin(lengths))


def write_quotients(gaps: Indices, bits: int) -> Bytes:
    """The quotients of gaps, padded with zeros to whole bytes."""
    ends = np.cumsum((gaps >> bits) + 1) - 1
    row = np.zeros(int(ends[-1]) + 1 if ends.size else 0, np.uint8)
    row[ends] = 1
    return np.packbits(row)


def read_quotients(section: Bytes, count: int, most: int) -> Indices:
    """The inverse of `write_quotients`.

    Args:
        section: untrusted bytes.
        count: number of quotients.
        most: largest valid sum of the quotients.

    Raises:
        UpdateError: if the bytes do not match. `count` and `most` limit the memory.
    """
    if section.size > -(-(count + most) // 8):
        raise UpdateError(
            f"a top-k update has indices beyond the model: {section.size} bytes of quotients are too many"
        )
    ends = np.flatnonzero(np.unpackbits(section))
    if ends.size != count or (count and section.size != int(ends[-1]) // 8 + 1) or (not count and section.size):
        raise UpdateError(f"expected {count} indices in a top-k update, got {ends.size} in {section.size} bytes")
    return np.diff(ends, prepend=-1) - 1


def write_columns(columns: list[npt.NDArray[Any]]) -> Bytes:
    """Write the rows of a matrix of bits, given by its columns."""
    return np.packbits(np.stack(columns, axis=1).astype(np.uint8)) if columns else np.empty(0, np.uint8)


def integers_to_bits(integers: Indices, bits: int) -> list[npt.NDArray[Any]]:
    """The lowest `bits` bits of each number, as columns with the highest bit first."""
    return [(integers >> place) & 1 for place in reversed(range(bits))]


def read_columns(section: Bytes, count: int, bits: int) -> npt.NDArray[np.uint8]:
    """The inverse of `write_columns`.

    Args:
        section: untrusted bytes.
        count: number of rows.
        bits: number of columns.

    Returns:
        (count, bits) of 0 and 1.

    Raises:
        UpdateError: if the number of bytes is wrong, or a padding bit is not zero.
    """
    if section.size != -(-count * bits // 8):
        raise UpdateError(f"expected {count} times {bits} bits at the end of a top-k update, got {section.size} bytes")
    row = np.unpackbits(section)
    if row[count * bits :].any():
        raise UpdateError("the padding at the end of a top-k update is not zero")
    return row[: count * bits].reshape(count, bits)


def bits_to_integers(bits: npt.NDArray[np.uint8]) -> Indices:
    """Numbers from their bits (N, bits), the highest bit first."""
    integers = np.zeros(len(bits), np.int64)
    for column in bits.T:
        integers = (integers << 1) | column
    return integers


def gaps_to_indices(gaps: Indices) -> Indices:
    """The inverse of `indices_to_gaps`."""
    return np.cumsum(gaps + 1) - 1
