"""Masked vectors with 48 of each word's 64 bits. The low bits of a sum depend only on the low bits of its terms.

So the masks still cancel, and the total is exact if it is small enough. Each worker checks its share of that limit.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from neurofed.errors import UpdateError
from neurofed.secagg.keystream import Words

_KEPT_BYTES: Final = 6
_DROPPED_BITS: Final = 16
_LIMIT: Final = (1 << 47) - 1


def fit(vector: Words, workers: int) -> bool:
    """Whether the total of so many vectors fits if none has larger values than this one, which has no mask yet."""
    signed = vector.view(np.int64)
    return max(int(signed.max(initial=0)), -int(signed.min(initial=0))) <= _LIMIT // workers


def pack(vector: Words) -> NDArray[np.uint8]:
    """(N, 6): the low bytes."""
    return np.ascontiguousarray(vector.astype("<u8", copy=False).view(np.uint8).reshape(-1, 8)[:, :_KEPT_BYTES])


def unpack(parts: NDArray[Any]) -> Words:
    """Words whose high bits are 0. Raises `UpdateError` if the array is not a result of `pack`."""
    if parts.dtype != np.uint8 or parts.shape[1:] != (_KEPT_BYTES,):
        raise UpdateError(f"secure aggregation: expected integers of 48 bits, got {parts.dtype} {parts.shape}")
    words = np.zeros(len(parts), "<u8")
    words.view(np.uint8).reshape(-1, 8)[:, :_KEPT_BYTES] = parts
    return words


def extend_sign(total: Words) -> Words:
    """Set the high bits of an unmasked total from its low ones, in place."""
    total <<= _DROPPED_BITS
    signed = total.view(np.int64)
    signed >>= _DROPPED_BITS
    return total
