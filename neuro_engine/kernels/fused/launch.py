"""Cuts maps into tiles, one for each program of a kernel, and starts the programs.

Maps are channels-last: (N, C, H, W) or (N, C), with pixels (N H W) as rows and channels as columns.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import torch
import triton
import triton.language as tl
from torch import Tensor

_TILE_VALUES = 1024  # of a tile: 8 for each of 128 threads, so a thread loads 16 bytes of binary16 at once
_MIN_WIDTH = 8  # channels of which a byte holds the spikes


class Tiles(NamedTuple):
    """Tiles of `rows` pixels and `width` channels. Both are powers of two, so tiles can reach beyond the map."""

    grid: tuple[int, int]
    """How many tiles cover the pixels, and how many the channels."""
    rows: int
    width: int


def tile_map(pixels: int, channels: int) -> Tiles:
    """Cover a map. The tiles depend on its shape alone, so sums have the same order on every GPU."""
    width = min(_TILE_VALUES, max(_MIN_WIDTH, triton.next_power_of_2(channels)))
    rows = _TILE_VALUES // width
    return Tiles((-(-pixels // rows), -(-channels // width)), rows, width)


@triton.jit
def tile(pixels, c, P: tl.constexpr, C: tl.constexpr):
    """The pixels and channels of a program, the offsets of its values in a map, and which of them exist."""
    p = tl.program_id(0).to(tl.int64) * P + tl.arange(0, P)
    i = tl.program_id(1) * C + tl.arange(0, C)
    return p, i, p[:, None] * c + i[None, :], (p[:, None] < pixels) & (i[None, :] < c)


@triton.jit
def load(x, at, inside):
    """Values in float32, and 0 outside the map."""
    return tl.load(x + at, mask=inside, other=0.0).to(tl.float32)


def empty(shape: Sequence[int], dtype: torch.dtype, near: Tensor) -> Tensor:
    """An uninitialised map on the device of `near`, with its channels next to each other in memory."""
    layout = torch.channels_last if len(shape) == 4 else torch.contiguous_format
    return torch.empty(tuple(shape), dtype=dtype, device=near.device, memory_format=layout)


def run(kernel: Any, grid: tuple[int, ...], *arguments: Any, **constants: Any) -> None:
    """Start a kernel on the device of its first tensor, with a program for each cell of the grid.

    Only the multiplications and additions that a kernel itself fuses are fused, as in the C kernels.
    """
    if 0 in grid:
        return
    with torch.cuda.device_of(next(x for x in arguments if isinstance(x, Tensor))):
        try:
            kernel[grid](*arguments, **constants, num_warps=4, enable_fp_fusion=False)
        except Exception as error:
            error.add_note("NEUROFED_KERNELS=reference trains without Triton")
            raise
