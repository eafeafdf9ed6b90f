"""Loads the kernels of `csrc` and calls them.

Each call looks up `library` in this module, so a test can replace it here.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import logging
import os
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from neuro_engine.kernels import build
from neuro_engine.kernels.signatures import bind_kernel
from neuro_engine.threads import count_threads

_LOG = logging.getLogger(__name__)
VALUES = (torch.float32, torch.float16)
"""Types that the values of a map may have."""
_MAP = 4  # number of dimensions


@functools.cache
def library() -> ctypes.CDLL | None:
    """The kernels, or None if there are none for this machine. `unavailable_reason` says why."""
    path, _ = build.find()
    if path:
        with contextlib.suppress(OSError):  # the file is damaged or needs a missing library
            return ctypes.CDLL(str(path))
    if os.environ.get("NEUROFED_KERNELS") != "reference":
        _LOG.warning(
            "there are no compiled kernels (%s): training is slower, and results differ in the last bits. `neurofed "
            "doctor` says what to do",
            unavailable_reason(),
        )
    return None


def unavailable_reason() -> str:
    """The reason why there are no kernels."""
    path, reason = build.find()
    return f"cannot load {path}" if path else reason


def kernel(name: str) -> Callable[..., int]:
    """Look up a kernel by its name in `csrc`.

    Raises:
        RuntimeError: if there are no kernels.
    """
    loaded = library()
    if loaded is None:
        raise RuntimeError(f"the native kernels are not available: {unavailable_reason()}")
    return bind_kernel(loaded, name)


def call(function: Callable[..., int], *arguments: Any, tasks: int) -> None:
    """Run a kernel on the engines' threads. ctypes releases the GIL."""
    # All or one: for a smaller team, OpenMP would end threads and start them again
    if function(*arguments, count_threads() if tasks > 1 else 1):
        raise MemoryError(f"{function.__name__}: not enough memory for scratch space")


def pointer(name: str, x: Tensor | None, *dtypes: torch.dtype) -> ctypes.c_void_p | None:
    """The address of an operand's values; None for None.

    The pointer does not keep the operand in memory. The caller must keep it until the kernel returns.

    Args:
        name: the operand's name for error messages.
        x: the operand.
        dtypes: the types that the kernel reads or writes.

    Raises:
        ValueError: if the operand is not on the CPU, has another type, or is not contiguous (channels-last if it has
            four dimensions).
    """
    if x is None:
        return None
    return _check_address(name, x, dtypes, torch.channels_last if x.dim() == _MAP else torch.contiguous_format)


def flat_pointer(name: str, x: Tensor, *dtypes: torch.dtype) -> ctypes.c_void_p:
    """`pointer` for an operand that is no map: it has torch's usual order with any number of dimensions."""
    return _check_address(name, x, dtypes, torch.contiguous_format)


def _check_address(
    name: str, x: Tensor, dtypes: tuple[torch.dtype, ...], layout: torch.memory_format
) -> ctypes.c_void_p:
    if not (x.is_cpu and x.dtype in dtypes and x.is_contiguous(memory_format=layout)):
        wanted = " or ".join(str(dtype).removeprefix("torch.") for dtype in dtypes)
        raise ValueError(
            f"{name}: expected {wanted}, contiguous and on the CPU, "
            f"got {x.dtype} {tuple(x.shape)} with strides {x.stride()} on {x.device}"
        )
    return ctypes.c_void_p(x.data_ptr())


def address(x: Tensor | None) -> ctypes.c_void_p | None:
    """`pointer` for a tensor that the caller has made or checked."""
    return None if x is None else ctypes.c_void_p(x.data_ptr())
