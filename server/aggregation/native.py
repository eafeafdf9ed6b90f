"""C kernels for sums in fixed point and for distances.

Without a compiler, numpy gives the same bits, see `exact`.
"""

from __future__ import annotations

import ctypes
import functools
import logging
from typing import Any

import numpy as np
import numpy.typing as npt

from neuro_engine.kernels import build
from neuro_engine.kernels.signatures import bind_kernel

_LOG = logging.getLogger(__name__)


def add(sums: npt.NDArray[np.int64], values: npt.NDArray[Any], weight: int, first: bool) -> float | None:
    """Compute `sums += weight * round(values * 2^40)` modulo 2^64, and return the largest |value| (None: no kernel).

    Args:
        sums: contiguous.
        values: the same number of values. The kernel needs contiguous, aligned float32.
        weight: a factor that fits into 64 bits.
        first: whether to treat the sums as 0.

    Raises:
        ValueError: if the numbers of sums and values differ.
    """
    if sums.size != values.size:
        raise ValueError(f"expected {sums.size} values, one for each sum, got {values.size}")
    if not _is_contiguous_float32(values) or (kernels := library()) is None:
        return None
    bits = bind_kernel(kernels, "fixed_add")(sums.ctypes.data, values.ctypes.data, values.size, weight, first)
    return float(np.uint32(bits).view(np.float32))


def scale(sums: npt.NDArray[np.int64], values: npt.NDArray[Any], unit: float) -> bool:
    """Compute `values = sums * unit` in 64 bits, and round once; False without a kernel.

    Args:
        sums: contiguous.
        values: the same number of values, contiguous. They can overlap the sums, if they start at the same or a lower
            address.
        unit: a factor.
    """
    if values.dtype != np.float32 or (kernels := library()) is None:
        return False
    bind_kernel(kernels, "fixed_scale")(sums.ctypes.data, values.ctypes.data, sums.size, unit)
    return True


def squared_distance(one: npt.NDArray[Any], other: npt.NDArray[Any]) -> float | None:
    """The sum of squared differences in 64 bits; None without a kernel for these arrays.

    Raises:
        ValueError: if the sizes differ.
    """
    if one.size != other.size:
        raise ValueError(f"expected arrays of the same size, got {one.size} and {other.size}")
    if not (_is_contiguous_float32(one) and _is_contiguous_float32(other)) or (kernels := library()) is None:
        return None
    return float(bind_kernel(kernels, "squared_distance")(one.ctypes.data, other.ctypes.data, one.size))


def _is_contiguous_float32(array: npt.NDArray[Any]) -> bool:
    """True for contiguous, aligned float32, which the kernels need."""
    return array.dtype == np.float32 and array.flags.c_contiguous and array.flags.aligned


@functools.cache
def library() -> ctypes.CDLL | None:
    """The kernels; None if they are switched off (NEUROFED_KERNELS=reference) or cannot be compiled."""
    path, reason = build.find(build.AGGREGATION)
    try:
        loaded = ctypes.CDLL(str(path)) if path else None
    except OSError as error:
        loaded, reason = None, str(error)
    if loaded is None:
        _LOG.info("there are no compiled kernels for sums (%s): numpy gives the same bits, but is slower", reason)
    return loaded
