"""Models as vectors of integers modulo 2^64, so that masks cancel exactly and the sum is the same as without masks.

Each element is examples * round(x 2^40), as in `server.aggregation.exact`. The last element is the number of examples,
so the aggregator learns their total. 32 bits would halve the size, but a sum over thousands of examples would leave
only 16 bits for the value, which would change the result.

An overflow would be invisible under the masks. So each of n workers checks that its values are at most 2^63 / n, and
otherwise sends nothing. That is too little for large values, such as running variances. A large tensor therefore has
only its fractions in its place, and its whole numbers, times the examples, follow after the last tensor.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import numpy as np

from neurofed.errors import UpdateError
from neurofed.secagg.keystream import Words
from neurofed.transport import tensors
from neurofed.transport.tensors import MAX_VALUE, Array, select_float_tensors, value_limit

FRACTION_BITS = 40
"""The same as in `server.aggregation`; a test compares them."""
MAX_ABS = tensors.MAX_ABS
MAX_EXAMPLES = 1 << 22
"""Most examples of one worker, the same as in `server.aggregation`."""
_BLOCK_ELEMENTS = 1 << 16


def select_averaged_tensors(model: Mapping[str, Array]) -> dict[str, Array]:
    """The tensors in the vector: those of floating point, in alphabetical order."""
    return dict(sorted(select_float_tensors(model).items()))


def find_large_tensors(model: Mapping[str, Array]) -> list[str]:
    """The tensors of a global model that may have values above `MAX_ABS` in an update."""
    return [name for name, array in select_averaged_tensors(model).items() if value_limit(name, array) > MAX_ABS]


def count_vector_elements(model: Mapping[str, Array], large: Collection[str] = ()) -> int:
    """Number of elements of the vector."""
    return sum(array.size * (1 + (name in large)) for name, array in select_averaged_tensors(model).items()) + 1


def encode_weighted(model: Mapping[str, Array], examples: int, workers: int, large: Collection[str] = ()) -> Words:
    """A model as a vector.

    Args:
        model: the worker's model.
        examples: the number of examples it was trained on.
        workers: largest number of vectors in a sum.
        large: the names of the large tensors.

    Returns:
        (`count_vector_elements`,) integers in two's complement.

    Raises:
        UpdateError: without examples, with values that are NaN or too large, or if the sum could overflow.
    """
    if not 1 <= examples <= MAX_EXAMPLES:
        raise UpdateError(f"secure aggregation: expected 1 to {MAX_EXAMPLES} examples, got {examples}")
    vector, start, largest = np.empty(count_vector_elements(model, large), np.int64), 0, 0.0
    wholes = count_vector_elements(model) - 1
    for name, array in select_averaged_tensors(model).items():
        flat, limit = np.ascontiguousarray(array).reshape(-1), MAX_VALUE if name in large else value_limit(name)
        for first in range(0, flat.size, _BLOCK_ELEMENTS):
            wide = flat[first : first + _BLOCK_ELEMENTS].astype(np.float64)
            top = float(np.abs(wide).max())
            if not top <= limit:  # also refuses NaN
                raise UpdateError(f"tensor {name!r}: expected values of at most {limit:g}, got {top:g}")
            if name in large:
                wide, vector[wholes : wholes + wide.size] = np.modf(wide)
                wholes, top = wholes + wide.size, 1.0  # whole numbers are below 2^40, like a fraction's integer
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
