"""Events of a map: spikes as bits, and the positions of another map that they are connected to."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import VALUES, address, call, kernel, pointer
from neuro_engine.kernels.native.checks import check_map, check_shape, pixels

_BITS, _FLOATS, _HALVES = range(3)
SOURCES = (torch.int64, *VALUES)
"""Types of maps with events. Their positions are the numbers that `source_of` returns."""
_ROWS, _MAX_ROWS, _MAX_CHANNELS, _GROUP = 1024, 64, 4, 6  # as in csrc


class Geometry(ctypes.Structure):
    """How the positions of two maps are connected: see `geometry` in csrc/events.h."""

    _fields_ = (
        *((name, ctypes.c_int64) for name in ("n", "h", "w", "c", "oh", "ow", "oc", "kh", "kw", "stride", "padding")),
        *((name, ctypes.c_int64) for name in ("transposed", "more_above", "is_backward")),
    )
    n: int
    h: int
    w: int
    c: int
    oh: int
    ow: int
    oc: int
    kh: int
    kw: int
    stride: int
    padding: int
    transposed: int
    more_above: int
    is_backward: int

    @property
    def has_few_rows(self) -> bool:
        """True if an output has so few weights that the kernels keep up with torch on a dense input."""
        return not self.transposed and self.kh * self.kw * self.c <= _MAX_ROWS and 0 not in (self.c, self.oh, self.ow)

    @property
    def is_narrow(self) -> bool:
        """True if the kernels multiply all values of an input, instead of following its events."""
        few = self.has_few_rows or (not self.transposed and 0 < self.c <= _MAX_CHANNELS)
        return few and self.oh * self.ow >= _GROUP


@dataclass(frozen=True, slots=True)
class Spikes:
    """Spikes as bits.

    Attributes:
        bits: (pixels, words) int64. The channels of a pixel begin at a new word.
        counts: (N, H, W) or (N,) int32, the number of spikes at each pixel.
        shape: shape of the map, (N, C, H, W) or (N, C).
    """

    bits: Tensor
    counts: Tensor
    shape: torch.Size

    @property
    def density(self) -> float:
        """Fraction of the map that is not zero; 0.0 for an empty map."""
        return int(self.counts.sum()) / self.shape.numel() if self.shape.numel() else 0.0


def pack(x: Tensor) -> tuple[Spikes | None, Tensor]:
    """Pack spikes into bits, and count the values that are not zero.

    Args:
        x: a map.

    Returns:
        The spikes, or None if a value is neither 0 nor 1. The number of non-zeros at each pixel, (N, H, W) or (N,)
        int32.

    Raises:
        ValueError: if `x` is not a map of float32 or float16.
    """
    events, graded = _find_events(x)
    return None if graded else events, events.counts


def _find_events(x: Tensor) -> tuple[Spikes, bool]:
    """A bit for each value that is not zero, and whether any of them is not 1."""
    x = check_map("spikes", x)
    count, c = pixels(x.shape), x.shape[1]
    bits = torch.empty(count, -(-c // 64), dtype=torch.int64)
    counts = torch.empty((x.shape[0], *x.shape[2:]), dtype=torch.int32)
    graded = ctypes.c_int32(0)
    call(
        kernel("pack"), pointer("spikes", x, *VALUES), x.dtype == torch.float16, count, c,
        pointer("bits", bits, torch.int64), pointer("counts", counts, torch.int32), ctypes.byref(graded),
        tasks=-(-count // _ROWS),
    )  # fmt: skip
    return Spikes(bits, counts, x.shape), bool(graded.value)


def count_planes(tensors: Sequence[Tensor], channels: int, area: int, zero: float) -> tuple[Tensor, list[bool]]:
    """Count the non-zero channels at each pixel of maps that have torch's usual order in memory.

    Args:
        tensors: float32 of the same size. Each is read as (N, channels, area).
        channels: channels of a map.
        area: pixels of a map.
        zero: the largest magnitude that counts as zero.

    Returns:
        The counts (tensors, N, area) int32. For each tensor, whether a value is no spike, beyond rounding.

    Raises:
        ValueError: if the tensors are not such maps on the CPU.
    """
    kinds = {(x.dtype, x.is_cpu, x.numel()) for x in tensors}
    size = tensors[0].numel() if tensors else 0
    if kinds != {(torch.float32, True, size)} or min(channels, area) < 1 or size % (channels * area):
        raise ValueError(
            f"maps: expected float32 (N, {channels}, {area}) of one size on the CPU, got "
            f"{[(x.dtype, tuple(x.shape), x.device.type) for x in tensors]}"
        )
    tensors, count, maps = [x.contiguous() for x in tensors], len(tensors), size // (channels * area)
    counts, graded = torch.empty(count, maps, area, dtype=torch.int32), (ctypes.c_int32 * count)()
    call(
        kernel("count_planes"), (ctypes.c_void_p * count)(*[x.data_ptr() for x in tensors]),
        count, maps, channels, area, zero, address(counts), graded, tasks=count,
    )  # fmt: skip
    return counts, list(map(bool, graded))


def unpack(spikes: Spikes, dtype: torch.dtype) -> Tensor:
    """Unpack spikes into a map of 0.0 and 1.0."""
    x = buffers.empty(spikes.shape, dtype)
    count = pixels(spikes.shape)
    call(
        kernel("unpack"), pointer("bits", spikes.bits, torch.int64), count, spikes.shape[1],
        pointer("spikes", x, *VALUES), dtype == torch.float16, tasks=-(-count // _ROWS),
    )  # fmt: skip
    return x


def source_of(x: Tensor | Spikes, geometry: Geometry) -> tuple[int, Tensor]:
    """The values or bits of a map with events, and the number of its type in `SOURCES`."""
    g = geometry
    if min(g.n, g.c, g.h, g.w, g.oc, g.oh, g.ow, g.padding) < 0 or min(g.kh, g.kw, g.stride) < 1:
        sizes = {field[0]: getattr(g, field[0]) for field in Geometry._fields_}
        raise ValueError(f"geometry: expected sizes of at least 0, and kernel and stride of at least 1, got {sizes}")
    check_shape("events", x.shape, g.n, g.c, g.h, g.w)
    if isinstance(x, Spikes):
        return _BITS, x.bits
    return (_HALVES if x.dtype == torch.float16 else _FLOATS), check_map("events", x)


def tally(counts: Tensor, steps: int, by_row: Tensor, by_column: Tensor) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Sums of count maps at each time step, without and with weights.

    Args:
        counts: (steps N, H, W) or (steps N,) int32.
        steps: time steps.
        by_row: (H,) int32.
        by_column: (W,) int32.

    Returns:
        For each step, the sum of the counts, and that of count times `by_row` times `by_column`.
    """
    n, h, w = counts.shape if counts.dim() == 3 else (*counts.shape[:1], 1, 1)
    if steps < 1 or n % steps or tuple(by_row.shape) != (h,) or tuple(by_column.shape) != (w,):
        raise ValueError(
            f"counts: expected maps of {steps} steps with a weight for each row and column, got {tuple(counts.shape)}, "
            f"{tuple(by_row.shape)} and {tuple(by_column.shape)}"
        )
    events, ops = (ctypes.c_int64 * steps)(), (ctypes.c_int64 * steps)()
    kernel("tally")(
        pointer("counts", counts, torch.int32), steps, n // steps * h, h, w,
        pointer("rows", by_row, torch.int32), pointer("columns", by_column, torch.int32), events, ops,
    )  # fmt: skip
    return tuple(events), tuple(ops)


def count_pairs(geometry: Geometry, counts: Tensor, grad_counts: Tensor) -> Tensor:
    """For each image, the sum over target pixels of `grad_counts` times the connected `counts`: int64 (N,)."""
    if min(geometry.n, geometry.h, geometry.w, geometry.oh, geometry.ow, geometry.padding) < 0 or geometry.stride < 1:
        raise ValueError(f"geometry: expected sizes of at least 0 and a stride of at least 1, got {geometry.n} images")
    ops = torch.empty(geometry.n, dtype=torch.int64)
    for name, maps, wanted in (
        ("counts", counts, geometry.n * geometry.h * geometry.w),
        ("gradient counts", grad_counts, geometry.n * geometry.oh * geometry.ow),
    ):
        if maps.numel() != wanted:
            raise ValueError(f"{name}: expected {wanted} values, got the shape {tuple(maps.shape)}")
    call(
        kernel("count_pairs"), ctypes.byref(geometry), pointer("counts", counts, torch.int32),
        pointer("gradient counts", grad_counts, torch.int32), pointer("operations", ops, torch.int64), tasks=geometry.n,
    )  # fmt: skip
    return ops


def count_depthwise_pairs(geometry: Geometry, source: Spikes | Tensor, grad: Tensor) -> Tensor:
    """For each image, the connected pairs of non-zeros in an input and a gradient of the same channel: int64 (N,)."""
    g = geometry
    if g.stride < 1 or min(g.kh, g.kw) < 1:
        raise ValueError(f"geometry: expected a stride and a kernel of at least 1, got {g.stride} and {g.kh}x{g.kw}")
    check_shape("gradient", grad.shape, g.n, g.c, g.oh, g.ow)
    _, bits = source_of(_find_events(source)[0] if isinstance(source, Tensor) else source, g)
    grad_bits = _find_events(grad)[0].bits
    ops = torch.empty(g.n, dtype=torch.int64)
    call(
        kernel("count_depthwise_pairs"), ctypes.byref(g), pointer("events", bits, torch.int64),
        pointer("gradient", grad_bits, torch.int64), pointer("operations", ops, torch.int64), tasks=g.n,
    )  # fmt: skip
    return ops
