"""Spikes as bits: a byte for 8 channels. Each pixel begins at a new byte.

The neurons' kernel writes bits and counts together with the spikes. They are kept with the memory of the spikes, so the
next layer finds them without another pass, and without asking the GPU whether its input is spikes. Integer spikes have
only the counts.
"""

from __future__ import annotations

from typing import NamedTuple

import torch
import triton
import triton.language as tl
from torch import Tensor

from neuro_engine.kernels.fused.launch import empty, load, run, tile, tile_map
from neuro_engine.kernels.native.checks import check_map, pixels
from neuro_engine.kernels.native.events import Spikes


class Events(NamedTuple):
    """Where a map is not zero: its bits if it is known to be binary spikes, and the non-zeros at each pixel."""

    spikes: Spikes | None
    counts: Tensor


def cache_events(x: Tensor, events: Events) -> None:
    """Keep a map's events as long as its memory lives. Not in inference mode, where torch does not track changes."""
    if not x.is_inference():
        x.untyped_storage().neuro_engine_events = _describe_map(x), events  # type: ignore[attr-defined]


def find_cached_events(x: Tensor) -> Events | None:
    """The events of a map, or None if they are not known or the map was changed since."""
    if x.is_inference():
        return None
    described, events = getattr(x.untyped_storage(), "neuro_engine_events", (None, None))
    return events if described == _describe_map(x) else None


def _describe_map(x: Tensor) -> tuple[object, ...]:
    return x._version, x.shape, x.storage_offset()


@triton.jit
def store_events(events, bits, counts, p, pixels, c, P: tl.constexpr, C: tl.constexpr):
    """Store the number of a tile's events at each pixel, and their bits unless `bits` is None."""
    ones = events.to(tl.int32)
    tl.store(counts + p, tl.sum(ones, 1), mask=p < pixels)
    if bits is not None:
        lanes = tl.reshape(ones, (P, C // 8, 8)) << tl.arange(0, 8)[None, None, :]
        byte, row = tl.program_id(1) * (C // 8) + tl.arange(0, C // 8), (c + 7) // 8
        inside = (p[:, None] < pixels) & (byte[None, :] < row)
        tl.store(bits + p[:, None] * row + byte[None, :], tl.sum(lanes, 2).to(tl.uint8), mask=inside)


@triton.jit
def _pack(x, bits, counts, pixels, c, P: tl.constexpr, C: tl.constexpr):
    p, _, at, inside = tile(pixels, c, P, C)
    counts += tl.program_id(1).to(tl.int64) * pixels
    store_events(load(x, at, inside) != 0.0, bits, counts, p, pixels, c, P, C)


@triton.jit
def _unpack(bits, x, pixels, c, P: tl.constexpr, C: tl.constexpr):
    p, i, at, inside = tile(pixels, c, P, C)
    byte = tl.load(bits + p[:, None] * ((c + 7) // 8) + (i // 8)[None, :], mask=inside, other=0)
    spike = (byte.to(tl.int32) >> (i % 8)[None, :]) & 1
    tl.store(x + at, spike.to(x.dtype.element_ty), mask=inside)


def pack(x: Tensor, *, known: bool = False) -> Events:
    """See `native.pack`. Spikes that do not come from neurons get no bits, unless `known` says that they are spikes."""
    x = check_map("spikes", x)
    if events := find_cached_events(x):
        return events
    count, c = pixels(x.shape), x.shape[1]
    grid, rows, width = tile_map(count, c)
    bits = empty((count, -(-c // 8)), torch.uint8, x) if known else None
    partial = empty((grid[1], count), torch.int32, x)
    run(_pack, grid, x, bits, partial, count, c, P=rows, C=width)
    counts = sum_by_pixel(partial).view(x.shape[0], *x.shape[2:])
    return Events(None if bits is None else Spikes(bits, counts, x.shape), counts)


def sum_by_pixel(partial: Tensor) -> Tensor:
    """The counts of all channels, from those of each tile's channels."""
    return partial[0] if len(partial) == 1 else partial.sum(0, dtype=partial.dtype)


def unpack(spikes: Spikes, dtype: torch.dtype) -> Tensor:
    x = empty(spikes.shape, dtype, spikes.bits)
    count, c = pixels(spikes.shape), spikes.shape[1]
    grid, rows, width = tile_map(count, c)
    run(_unpack, grid, spikes.bits, x, count, c, P=rows, C=width)
    return x
