"""Masked vectors with 40 or 48 of each word's 64 bits.

The low bits of a sum depend only on the low bits of its terms. So the masks still cancel, and the total is exact if it
is small enough. Each worker checks its share of that limit.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from neurofed.errors import UpdateError
from neurofed.secagg import messages
from neurofed.secagg.keystream import Words

WHOLE_BYTES: Final = 8
ENTRIES: Final = {5: messages.SHORTEST, 6: messages.SHORT}
"""By the bytes of a word: the entry of a task that asks for them."""


def read_word_bytes(entries: Container[str]) -> int:
    """The bytes of a word that a task's entries ask for."""
    return next((word_bytes for word_bytes, entry in ENTRIES.items() if entry in entries), WHOLE_BYTES)


def fit(vector: Words, workers: int, word_bytes: int) -> bool:
    """Whether the total of so many vectors fits if none has larger values than this one, which has no mask yet."""
    signed = vector.view(np.int64)
    limit = (1 << (8 * word_bytes - 1)) - 1
    return max(int(signed.max(initial=0)), -int(signed.min(initial=0))) <= limit // workers


def pack(vector: Words, word_bytes: int) -> NDArray[np.uint8]:
    """(N, word_bytes): the low bytes."""
    return np.ascontiguousarray(vector.astype("<u8", copy=False).view(np.uint8).reshape(-1, 8)[:, :word_bytes])


def unpack(parts: NDArray[Any], word_bytes: int) -> Words:
    """Words whose high bits are 0. Raises `UpdateError` if the array is not a result of `pack`."""
    if parts.dtype != np.uint8 or parts.shape[1:] != (word_bytes,):
        raise UpdateError(
            f"secure aggregation: expected integers of {8 * word_bytes} bits, got {parts.dtype} {parts.shape}"
        )
    words = np.zeros(len(parts), "<u8")
    words.view(np.uint8).reshape(-1, 8)[:, :word_bytes] = parts
    return words


def extend_sign(total: Words, word_bytes: int) -> Words:
    """Set the high bits of an unmasked total from its low ones, in place."""
    dropped_bits = 8 * (WHOLE_BYTES - word_bytes)
    total <<= dropped_bits
    signed = total.view(np.int64)
    signed >>= dropped_bits
    return total
