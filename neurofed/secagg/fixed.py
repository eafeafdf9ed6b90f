"""Models as vectors of integers modulo 2^64, so that masks cancel exactly and the sum is the same as without masks.

Each element is examples * round(x 2^40), as in `server.aggregation.exact`. The last element is the number of examples,
so the aggregator learns their total. 32 bits would halve the size, but a sum over thousands of examples would leave
only 16 bits for the value, which would change the result.

An overflow would be invisible under the masks. So each of n workers checks that its values are at most 2^63 / n, and
otherwise sends nothing.
"""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from neurofed.errors import UpdateError
from neurofed.secagg.keystream import Words
from neurofed.transport import tensors
from neurofed.transport.tensors import Array, select_float_tensors, value_limit

FRACTION_BITS = 40
"""The same as in `server.aggregation`; a test compares them."""
MAX_ABS = tensors.MAX_ABS
MAX_EXAMPLES = 1 << 22
"""Most examples of one worker, the same as in `server.aggregation`."""
_BLOCK_ELEMENTS = 1 << 16


def select_averaged_tensors(model: Mapping[str, Array]) -> dict[str, Array]:
    """The tensors in the vector: those of floating point, in alphabetical order."""
    return dict(sorted(select_float_tensors(model).items()))


def count_vector_elements(model: Mapping[str, Array]) -> int:
    """Number of elements of the vector."""
    return sum(array.size for array in select_averaged_tensors(model).values()) + 1


def encode_weighted(model: Mapping[str, Array], examples: int, workers: int) -> Words:
    """A model as a vector.

    Args:
        model: the worker's model.
        examples: the number of examples it was trained on.
        workers: largest number of vectors in a sum.

    Returns:
        (parameters + 1,) integers in two's complement.

    Raises:
        UpdateError: without examples, with values that are NaN or too large, or if the sum could overflow.
    """
    if not 1 <= examples <= MAX_EXAMPLES:
        raise UpdateError(f"secure aggregation: expected 1 to {MAX_EXAMPLES} examples, got {examples}")
    vector, start, largest = np.empty(count_vector_elements(model), np.int64), 0, 0.0
    for name, array in select_averaged_tensors(model).items():
        flat = np.ascontiguousarray(array).reshape(-1)
        for first in range(0, flat.size, _BLOCK_ELEMENTS):
            wide = flat[first : first + _BLOCK_ELEMENTS].astype(np.float64)
            top = float(np.abs(wide).max())
            if not top <= value_limit(name):  # also refuses NaN
                raise UpdateError(f"tensor {name!r}: expected values of at most {value_limit(name):g}, got {top:g}")
            largest = max(largest, top)
            with np.errstate(invalid="ignore"):  # what does not fit is refused below
                vector[start : start + wide.size] = np.rint(wide * 2.0**FRACTION_BITS)
            start += wide.size
    most = ((1 << 63) - 1) // workers
    if int(np.rint(largest * 2.0**FRACTION_BITS)) * examples > most:
        raise UpdateError(
            f"the sum of {workers} masked updates could overflow: {examples} examples times the largest value "
            f"{largest:.3g} exceed {most >> FRACTION_BITS}: train on fewer examples per round"
        )
    vector[:-1] *= examples
    vector[-1] = examples
    return vector.view(np.uint64)
