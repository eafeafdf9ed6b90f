"""Pseudo-random numbers from a key: ChaCha20's keystream (RFC 8439) as 64-bit words.

Use each key for one stream only. ChaCha20 needs no special processor instructions, so it is fast on small boards, too,
and its timing does not reveal the key.
"""

from __future__ import annotations

import numpy as np
import numpy.typing as npt
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.algorithms import ChaCha20

Words = npt.NDArray[np.uint64]

KEY_BYTES = 32
_BLOCK_WORDS = 1 << 15
_NONCE = bytes(16)


class Keystream:
    """A stream of uniform 64-bit words.

    Args:
        key: 32 bytes, not used for any other stream.
    """

    def __init__(self, key: bytes) -> None:
        self._cipher = Cipher(ChaCha20(key, _NONCE), mode=None).encryptor()

    def words(self, count: int) -> Words:
        """The next `count` words."""
        return np.frombuffer(self._cipher.update(bytes(8 * count)), "<u8")

    def mask(self, values: Words, sign: int) -> None:
        """Add the next words to `values`, or subtract them, modulo 2^64.

        Args:
            values: contiguous; changed in place.
            sign: 1 adds, -1 subtracts.
        """
        zeros = bytes(8 * min(_BLOCK_WORDS, values.size))
        room = bytearray(len(zeros))
        for start in range(0, values.size, _BLOCK_WORDS):  # in pieces that fit into the processor's cache
            piece = values[start : start + _BLOCK_WORDS]
            used = 8 * piece.size
            self._cipher.update_into(memoryview(zeros)[:used], memoryview(room)[:used])
            words = np.frombuffer(room, "<u8", piece.size)
            if sign > 0:
                piece += words
            else:
                piece -= words
