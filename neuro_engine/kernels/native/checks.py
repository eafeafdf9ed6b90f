"""Checks the shapes of operands. `binding.pointer` checks their types and where they are stored."""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor

_MAX_PIXELS = 2**31


def pixels(shape: Sequence[int]) -> int:
    """Number of pixels of a map: N H W."""
    return int(torch.Size((shape[0], *shape[2:])).numel())


def check_map(name: str, x: Tensor, dims: Sequence[int] = (2, 4)) -> Tensor:
    """The map with its channels next to each other in memory."""
    if x.dim() not in dims:
        raise ValueError(f"{name}: expected {' or '.join(map(str, dims))} dimensions, got {tuple(x.shape)}")
    return x.contiguous(memory_format=torch.channels_last) if x.dim() == 4 else x.contiguous()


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
    return None if x is None else x.detach().contiguous()
