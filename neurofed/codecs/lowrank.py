"""PowerSGD (Vogels et al. 2019): a matrix as the product of two small ones, from one step of subspace iteration.

A tensor is a matrix M with its first axis as rows. With the Q of the sender's last change,

    P = orthonormal basis of M Q,    Q = M^T P,    and the decoded matrix is P Q^T.

P and Q are sent in float16. Vectors, and tensors that are smaller than P and Q, are sent themselves.

    bytes            what
    1                r, the rank
    tensor by tensor 2 r (rows + columns) of P and Q, or 2 for each element
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from neurofed.codecs.base import (
    Bytes,
    Change,
    Context,
    Encoded,
    Model,
    array_to_bytes,
    bytes_to_array,
    require_finite,
    require_length,
    sort_float_tensors,
)
from neurofed.errors import UpdateError
from neurofed.transport.tensors import Array

_FLOAT16 = np.finfo(np.float16)
_Matrix = npt.NDArray[np.float32]


@dataclass(frozen=True)
class LowRankCodec:
    """PowerSGD with a warm start.

    Attributes:
        code: the codec's number on the wire.
        rank: rank of the matrices for each tensor.
    """

    code: int
    rank: int
    lossless: bool = False
    turns: int = 1

    def encode(self, change: Change, context: Context) -> Encoded:
        """See the module's docstring. The codec's state is Q of each tensor."""
        random = np.random.Generator(np.random.Philox(np.random.SeedSequence(context.key)))
        parts, memory = [np.array([self.rank], np.uint8)], {}
        for name, values in change.items():
            if not self._is_factored(values):
                parts.append(array_to_bytes(_to_float16(values)))
                continue
            matrix = values.reshape(len(values), -1)
            last = context.memory.get(name)
            if last is None or last.shape != (matrix.shape[1], self.rank) or not np.any(last):
                last = random.standard_normal((matrix.shape[1], self.rank), np.float32)
            left = np.linalg.qr(matrix @ last)[0].astype(np.float32)
            right = memory[name] = matrix.T @ left
            parts += array_to_bytes(_to_float16(left)), array_to_bytes(_to_float16(right))
        return Encoded(np.concatenate(parts), memory)

    def decode(self, body: Bytes, model: Model) -> Change:
        """See `Codec.decode`. The product is a sum of outer products, which gives the same bits with any library."""
        tensors = sort_float_tensors(model)
        require_length(body, 1 + sum(2 * self._count_sent_elements(array) for array in tensors.values()))
        if body[0] != self.rank:
            raise UpdateError(f"expected factors of rank {self.rank} in a low-rank update, got {body[0]}")
        change, values, start = {}, bytes_to_array(body[1:], "<f2").astype(np.float32), 0
        require_finite(values)
        for name, like in tensors.items():
            sent, start = (
                values[start : start + self._count_sent_elements(like)],
                start + self._count_sent_elements(like),
            )
            change[name] = self._multiply_factors(sent, like) if self._is_factored(like) else sent.reshape(like.shape)
        return change

    def _multiply_factors(self, sent: _Matrix, like: Array) -> _Matrix:
        rows = len(like)
        left = sent[: rows * self.rank].reshape(rows, self.rank)
        right = sent[rows * self.rank :].reshape(-1, self.rank)
        total = np.multiply.outer(left[:, 0], right[:, 0])
        for n in range(1, self.rank):
            total += np.multiply.outer(left[:, n], right[:, n])
        return total.reshape(like.shape)

    def _is_factored(self, array: Array) -> bool:
        return (
            array.ndim > 1
            and array.size > 0
            and self._count_factor_elements(array) < array.size
            and self.rank <= len(array)
        )

    def _count_factor_elements(self, array: Array) -> int:
        return self.rank * (len(array) + array.size // len(array))

    def _count_sent_elements(self, array: Array) -> int:
        """How many numbers to send for a tensor."""
        return self._count_factor_elements(array) if self._is_factored(array) else array.size


def _to_float16(values: npt.NDArray[Any]) -> npt.NDArray[np.float16]:
    halves: npt.NDArray[np.float16] = np.clip(values, _FLOAT16.min, _FLOAT16.max).astype(np.float16)
    return halves
