"""Checks the shapes of operands, and their order in memory. `binding.pointer` checks their types and devices."""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import lru_cache

import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import VALUES, address, call, kernel

_MAX_PIXELS = 2**31


def pixels(shape: Sequence[int]) -> int:
    """Number of pixels of a map: N H W."""
    return shape[0] * math.prod(shape[2:])


def check_map(name: str, x: Tensor, dims: Sequence[int] = (2, 4)) -> Tensor:
    """The map with its channels next to each other in memory."""
    if x.dim() not in dims:
        raise ValueError(f"{name}: expected {' or '.join(map(str, dims))} dimensions, got {tuple(x.shape)}")
    if x.dim() != 4:
        return x.contiguous()
    if x.is_contiguous(memory_format=torch.channels_last):
        return x
    if not (x.is_cpu and x.dtype in VALUES and x.is_contiguous()):
        return x.contiguous(memory_format=torch.channels_last)
    return transpose_maps(x, buffers.empty(x.shape, x.dtype), x.shape[0], x.shape[1])


def read_maps(name: str, x: Tensor, sides: int, dtypes: Sequence[torch.dtype] = VALUES) -> Tensor:
    """`x` (..., C, *sides) if its channels are next to each other, or else a copy whose memory has that order."""
    if not x.is_cpu or x.dtype not in dtypes:
        raise ValueError(f"{name}: expected {' or '.join(map(str, dtypes))} on the CPU, got {x.dtype} on {x.device}")
    return x if x.stride() == _find_strides(x.shape, sides) else check_map(name, x.flatten(0, -2 - sides))


def empty_maps(shape: tuple[int, ...], sides: int, dtype: torch.dtype) -> Tensor:
    """Uninitialised maps (..., C, *sides) whose channels are next to each other."""
    return buffers.empty_strided(shape, _find_strides(shape, sides), dtype)


@lru_cache(maxsize=1024)
def _find_strides(shape: tuple[int, ...], sides: int) -> tuple[int, ...]:
    axis = len(shape) - sides - 1
    return torch.empty(*shape[:axis], *shape[axis + 1 :], shape[axis], device="meta").movedim(-1, axis).stride()


def transpose_maps(x: Tensor, out: Tensor, images: int, rows: int) -> Tensor:
    """Write the memory of `x`, as matrices of so many rows, transposed into that of `out`. Neither may have gaps.

    Torch copies element by element, which takes several times as long.
    """
    if x.numel():
        sizes = (images, rows, x.numel() // (images * rows))
        call(kernel("transpose_maps"), address(x), address(out), x.dtype == torch.float16, *sizes, tasks=images)
    return out


def check_shape(name: str, shape: Sequence[int], n: int, c: int, h: int, w: int) -> None:
    """Raise a ValueError unless `shape` is (n, c, h, w), or (n, c) with h = w = 1."""
    if tuple(shape) != (n, c, h, w) and (tuple(shape), h, w) != ((n, c), 1, 1):
        raise ValueError(f"{name}: expected the shape {(n, c, h, w)}, got {tuple(shape)}")
    if pixels(shape) >= _MAX_PIXELS:
        raise ValueError(f"{name}: expected fewer than {_MAX_PIXELS} pixels, got a map of {tuple(shape)}")


def check_per_channel(name: str, x: Tensor | None, c: int) -> Tensor | None:
    """Check that `x` has one value for each of `c` channels, or is None."""
    if x is not None and tuple(x.shape) != (c,):
        raise ValueError(f"{name}: expected one value for each of {c} channels, got the shape {tuple(x.shape)}")
    return x if x is None or x.is_contiguous() else x.detach().contiguous()
