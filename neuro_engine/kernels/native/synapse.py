"""Event-driven synapses: FP and BP sum rows of weights for each event, WG adds gradients to them."""

from __future__ import annotations

import ctypes
import math
from collections.abc import Sequence

import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import VALUES, call, kernel, pointer
from neuro_engine.kernels.native.checks import check_map, check_per_channel, check_shape
from neuro_engine.kernels.native.events import SOURCES, Geometry, Spikes, source_of
from neuro_engine.kernels.native.neuron import NeuronStruct, neuron_struct, step_blocks
from neuro_engine.kernels.native.weights import BLOCK, UNIT, arrange_weights, row_length, sum_partial_gradients
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate

_MAX_OFFSETS = 2**32
_PARTIALS = 8
"""Smallest number of parts into which WG splits its sum if the layer is too small to keep all threads busy otherwise.
The split depends on the shape alone, because the order of a sum must not depend on the number of threads."""
_LONGEST_SUM, _MAX_PARTIAL_BYTES = 8192, 1 << 22
"""Most pixels in a part, which keeps the rounding error of its sum small, and most bytes for all parts."""
_MIN_PIXELS = 1024
"""Fewest pixels in a part of WG's sum."""


def _arrange(weight: Tensor, g: Geometry, *, transposed: bool) -> Tensor:
    """Check the weights. Returns them as the kernels read them."""
    wanted = (g.oc, g.c) if not transposed else (g.c, g.oc)
    taps = math.prod(weight.shape[2:])
    if tuple(weight.shape[:2]) != wanted or taps != g.kh * g.kw:
        raise ValueError(f"weights: expected the shape {wanted} x {g.kh} x {g.kw}, got {tuple(weight.shape)}")
    check_offsets(g)
    return arrange_weights(weight, transposed=transposed)


def check_rows(rows: Tensor, g: Geometry) -> Tensor:
    """Check the shape of weights that `arrange_weights` has returned."""
    if rows.shape != (wanted := (g.kh * g.kw * g.c, row_length(g.oc))):
        raise ValueError(f"rows: expected the shape {wanted}, got {tuple(rows.shape)}")
    return rows


def check_offsets(g: Geometry) -> None:
    """Raise a ValueError if the kernels cannot number the weights of a row of taps."""
    if g.kw * g.c * (g.oc + UNIT) >= _MAX_OFFSETS:
        raise ValueError(f"weights: expected inputs x outputs below 2^32 in a row of taps, got {g.kw} x {g.c} x {g.oc}")


def gather(
    x: Tensor | Spikes,
    weight: Tensor,
    bias: Tensor | None,
    geometry: Geometry,
    shape: Sequence[int],
    dtype: torch.dtype,
    *,
    transposed: bool = False,
    rows: Tensor | None = None,
) -> Tensor:
    """For each target pixel, sum the rows of weights of its events: FP's current, or BP's error.

    Args:
        x: the map with the events.
        weight: (O, I, ...) float32 or float16.
        bias: (outputs,) float32, added to each target pixel.
        geometry: how the pixels of `x` and of the result are connected.
        shape: shape of the result, (N, C, H, W) or (N, C).
        dtype: type of the result.
        transposed: True to use the rows of inputs, as BP does.
        rows: the weights after `arrange_weights`, if that is done.

    Returns:
        The map of shape `shape`.
    """
    source = source_of(x, geometry)
    check_shape("result", shape, geometry.n, geometry.oc, geometry.oh, geometry.ow)
    rows = _arrange(weight, geometry, transposed=transposed) if rows is None else check_rows(rows, geometry)
    out = buffers.empty(shape, dtype)
    _run_gather(geometry, source, rows, bias, out)
    return out


def _run_gather(
    g: Geometry,
    source: tuple[int, Tensor],
    rows: Tensor,
    bias: Tensor | None,
    out: Tensor,
    neuron: NeuronStruct | None = None,
    membrane: Tensor | None = None,
    fired: Tensor | None = None,
) -> None:
    (kind, events), bias = source, check_per_channel("bias", bias, g.oc)
    call(
        kernel("synapse_gather"), ctypes.byref(g), kind, pointer("events", events, SOURCES[kind]),
        pointer("rows", rows, *VALUES), rows.dtype == torch.float16, pointer("bias", bias, torch.float32),
        neuron and ctypes.byref(neuron), 1 if fired is None else len(fired), pointer("result", out, *VALUES),
        pointer("membrane", membrane, out.dtype), out.dtype == torch.float16, pointer("fired", fired, torch.int64),
        tasks=g.n * g.oh,
    )  # fmt: skip


def layer_forward(
    x: Tensor | Spikes,
    weight: Tensor,
    bias: Tensor | None,
    geometry: Geometry,
    shape: Sequence[int],
    steps: int,
    neuron: LIF,
    surrogate: Surrogate,
    dtype: torch.dtype,
    *,
    transposed: bool = False,
) -> tuple[Tensor, Tensor, Tensor]:
    """`gather` and `neuron_forward` in one pass. The current stays in the accumulators.

    Args:
        x: the map with the events, (steps N, ...).
        weight: as in `gather`.
        bias: as in `gather`.
        geometry: how the pixels of `x` and the neurons are connected.
        shape: shape of the result, (steps N, C, H, W) or (steps N, C).
        steps: time steps.
        neuron: parameters that `supports` accepts.
        surrogate: not used in the forward pass, but its family must be supported.
        dtype: type in which membrane and spikes are stored.
        transposed: as in `gather`.

    Returns:
        Spikes, membrane before the reset, and the number of spikes at each step (steps,) int64.
    """
    source = source_of(x, geometry)
    check_shape("result", shape, geometry.n, geometry.oc, geometry.oh, geometry.ow)
    rows = _arrange(weight, geometry, transposed=transposed)
    step_blocks(shape, steps)
    spikes, membrane = buffers.empty(shape, dtype), buffers.empty(shape, dtype)
    fired = torch.zeros(steps, dtype=torch.int64)
    _run_gather(geometry, source, rows, bias, spikes, neuron_struct(neuron, surrogate), membrane, fired)
    return spikes, membrane, fired


def scatter(x: Tensor | Spikes, grad: Tensor, geometry: Geometry, weight_shape: Sequence[int]) -> Tensor:
    """Sum over all pixels of gradient times event: the gradient of the weights.

    Args:
        x: the layer's input.
        grad: gradient of the current, (N, O, H', W') or (N, O).
        geometry: as in FP.
        weight_shape: (O, I, ...).

    Returns:
        (O, I, ...) float32.
    """
    kind, source = source_of(x, geometry)
    grad = check_map("gradient", grad)
    check_shape("gradient", grad.shape, geometry.n, geometry.oc, geometry.oh, geometry.ow)
    wanted = geometry.oc, geometry.c
    if tuple(weight_shape[:2]) != wanted or math.prod(weight_shape[2:]) != geometry.kh * geometry.kw:
        raise ValueError(
            f"weights: expected the shape {wanted} x {geometry.kh} x {geometry.kw}, got {tuple(weight_shape)}"
        )
    taps, row, chunks = geometry.kh * geometry.kw, row_length(geometry.oc), count_chunks(geometry)
    partial = buffers.empty((chunks * row, taps * geometry.c), torch.float32).view(chunks, row, taps, geometry.c)
    tasks = chunks * -(-geometry.oc // BLOCK)
    call(
        kernel("synapse_scatter"), ctypes.byref(geometry), kind, pointer("events", source, SOURCES[kind]),
        pointer("gradient", grad, *VALUES), grad.dtype == torch.float16,
        pointer("parts", partial.view(-1), torch.float32), chunks, tasks=tasks,
    )  # fmt: skip
    return sum_partial_gradients(partial, weight_shape)


def count_chunks(g: Geometry) -> int:
    """Number of parts into which WG splits its sum over the pixels."""
    count, blocks = g.n * g.oh * g.ow, -(-g.oc // BLOCK)
    partial_bytes = g.kh * g.kw * g.c * row_length(g.oc) * torch.float32.itemsize
    for_threads = min(_PARTIALS // max(1, blocks), count // _MIN_PIXELS)
    for_precision = min(count // _LONGEST_SUM, _MAX_PARTIAL_BYTES // max(1, partial_bytes))
    return max(1, for_threads, for_precision)


def suits_dense_winograd(geometry: Geometry) -> bool:
    """True if BP takes a dense gradient in float16 by Winograd's algorithm."""
    return bool(kernel("suits_dense_winograd")(ctypes.byref(geometry)))
