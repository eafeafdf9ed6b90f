"""A hidden layer's whole step as one call for each direction. What depends on shapes alone is computed once."""

from __future__ import annotations

import ctypes
from typing import NamedTuple

import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import call, kernel, pointer
from neuro_engine.kernels.native.checks import check_map, check_shape
from neuro_engine.kernels.native.events import SOURCES, Geometry, Spikes, source_of
from neuro_engine.kernels.native.neuron import NeuronStruct, neuron_struct, step_blocks
from neuro_engine.kernels.native.synapse import check_offsets, count_chunks, row_length, run_length
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate
from neuro_engine.synapse import FanOut

Steps = tuple[int, ...]
"""A number for each time step."""
_MAX_ROWS = 64
"""Most rows of weights for which the kernels multiply a dense input themselves. With more, torch is faster."""


class _LayerStruct(ctypes.Structure):
    """See `layer` in csrc/layer.c."""

    _fields_ = (
        ("forward", Geometry),
        ("backward", Geometry),
        ("neuron", NeuronStruct),
        *((name, ctypes.c_void_p) for name in ("input_rows", "input_columns", "output_rows", "output_columns")),
        *((name, ctypes.c_int64) for name in ("input_factor", "output_factor", "steps")),
        *((name, ctypes.c_int64) for name in ("is_half", "transposed", "narrow")),
        *((name, ctypes.c_int64) for name in ("row", "back_row", "run", "back_run", "chunks")),
    )


class ForwardResult(NamedTuple):
    """What the forward pass of a layer found, and its spikes if it followed the events."""

    values: bool
    """True if an input is neither 0 nor 1."""
    input: Spikes
    """The input's events."""
    events: Steps
    ops: Steps
    fired: Steps
    spikes: Tensor | None
    """None if the input has too many events to follow them, and too many channels to multiply everything."""
    membrane: Tensor | None


class BackwardResult(NamedTuple):
    """What the backward pass of a layer computed."""

    gradient: Tensor
    """The gradient of the current."""
    sums: Tensor
    """Its sum by channel, float64."""
    events: Steps
    ops: Steps
    pairs: Steps
    error: Tensor | None
    """The gradient of the input; None if it was not wanted, or multiplying everything is faster."""
    weights: Tensor | None
    """The gradient of the weights; None if it was not wanted."""
    total: Tensor | None
    """The gradient of the current in float32, before it is rounded; None if it was not wanted."""


class Layer:
    """A hidden layer for inputs of one shape.

    Args:
        forward: how inputs and neurons are connected.
        backward: the same in the other direction.
        input_shape: (steps N, C, ...).
        output_shape: (steps N, O, ...).
        weight_shape: shape of the weights.
        partners: operations of an input, and of a gradient.
        steps: time steps.
        neuron: parameters that `supports` accepts.
        surrogate: the surrogate gradient of the spike.
        dtype: type in which values and weights are stored.
        multiply: True if a dense input of few channels may be multiplied in float32.

    Attributes:
        geometry: `forward`.
    """

    def __init__(
        self,
        forward: Geometry,
        backward: Geometry,
        input_shape: torch.Size,
        output_shape: torch.Size,
        weight_shape: torch.Size,
        partners: tuple[FanOut, FanOut],
        steps: int,
        neuron: LIF,
        surrogate: Surrogate,
        dtype: torch.dtype,
        *,
        multiply: bool = True,
    ) -> None:
        g = forward
        check_shape("input", input_shape, g.n, g.c, g.h, g.w)
        check_shape("result", output_shape, g.n, g.oc, g.oh, g.ow)
        check_offsets(g)
        check_offsets(backward)
        count, _, self._blocks = step_blocks(output_shape, steps)
        self._input_shape, self._output_shape, self._dtype, self._steps = input_shape, output_shape, dtype, steps
        self._partners = partners  # the description has only their addresses
        row, back_row, chunks = row_length(g.oc), row_length(g.c), count_chunks(g)
        taps = g.kh * g.kw
        narrow = multiply and not g.transposed and taps * g.c <= _MAX_ROWS and 0 not in (g.c, g.oh, g.ow)
        self._weight_shape = weight_shape
        self._space = taps * g.c * row
        self._back_space = max(taps * g.oc * back_row, chunks * self._space)
        maps = [pointer("partners", x, torch.int32) for p in partners for x in (p.by_row, p.by_column)]
        back_run = run_length(g.n * g.h * g.w)
        self._layer = _LayerStruct(
            forward, backward, neuron_struct(neuron, surrogate), *maps, *(p.factor for p in partners), steps,
            dtype == torch.float16, g.transposed, narrow, row, back_row, run_length(count, steps), back_run, chunks,
        )  # fmt: skip
        self.geometry = forward
        self._reference = ctypes.byref(self._layer)
        self._new_counters = ctypes.c_int64 * (2 + 3 * steps)

    def forward(self, x: Tensor, weight: Tensor, bias: Tensor | None, limits: tuple[float, float]) -> ForwardResult:
        """Pack the input into bits, count it, and run the synapse and the neurons if that is the faster way.

        Args:
            x: the input (steps N, C, ...), in the type in which it is stored.
            weight: the weights, in that type.
            bias: (O,) float32, added to each current.
            limits: the densities below which events are followed, for spikes and for values.
        """
        g, dtype, x = self.geometry, self._dtype, check_map("events", x)
        check_shape("events", x.shape, g.n, g.c, g.h, g.w)
        bits = torch.empty(g.n * g.h * g.w, -(-g.c // 64), dtype=torch.int64)
        counts = torch.empty((x.shape[0], *x.shape[2:]), dtype=torch.int32)
        spikes, membrane = buffers.empty(self._output_shape, dtype), buffers.empty(self._output_shape, dtype)
        flat = self._flat(weight)
        rows, counters = buffers.empty((self._space,), torch.float32), self._new_counters()
        call(
            kernel("whole_forward"), self._reference, pointer("events", x, dtype), pointer("weights", flat, dtype),
            pointer("bias", bias, torch.float32), ctypes.c_double(limits[0]), ctypes.c_double(limits[1]),
            pointer("bits", bits, torch.int64), pointer("counts", counts, torch.int32),
            pointer("rows", rows, torch.float32), pointer("spikes", spikes, dtype),
            pointer("membrane", membrane, dtype), counters, tasks=g.n,
        )  # fmt: skip
        outputs = (spikes, membrane) if counters[1] else (None, None)
        return ForwardResult(bool(counters[0]), Spikes(bits, counts, x.shape), *self._by_step(counters), *outputs)

    def backward(
        self,
        grad: Tensor,
        membrane: Tensor,
        weight: Tensor,
        source: Tensor | Spikes,
        counts: Tensor,
        limit: float,
        *,
        propagate: bool,
        learn: bool,
        count: bool,
        more: Tensor | None = None,
        total: bool = False,
    ) -> BackwardResult:
        """Run the neurons backward, then what is faster by events of the gradients of input and weights.

        Args:
            grad: gradient of the spikes (steps N, O, ...), in the type of the membrane.
            membrane: as `forward` returned it.
            weight: as in `forward`.
            source: the input: its events if it is spikes, or its values.
            counts: the non-zeros of the input at each pixel.
            limit: the density of the gradient below which its events are followed.
            propagate: True if the gradient of the input is wanted.
            learn: True if the gradient of the weights is wanted from here.
            count: True if the operations of WG are counted.
            more: added to the gradient of the current (steps N, O, ...), float32. It needs `total`.
            total: True if the gradient of the current is also wanted in float32.
        """
        g, dtype = self.geometry, self._dtype
        grad, membrane = check_map("gradient", grad), check_map("membrane", membrane)
        for name, x in (("gradient", grad), ("membrane", membrane)):
            check_shape(name, x.shape, g.n, g.oc, g.oh, g.ow)
        if more is not None:
            more = check_map("gradient of the current", more)
            check_shape("gradient of the current", more.shape, g.n, g.oc, g.oh, g.ow)
        whole = buffers.empty(self._output_shape, torch.float32) if total else None
        flat = self._flat(weight)
        kind, events = source_of(source, g)
        current, nonzeros = buffers.empty(self._output_shape, dtype), torch.empty((g.n, g.oh, g.ow), dtype=torch.int32)
        sums, counters = torch.empty(self._blocks, 2, g.oc), self._new_counters()
        error = buffers.empty(self._input_shape, dtype) if propagate else None
        weights = buffers.empty((g.oc, g.c * g.kh * g.kw), torch.float32) if learn else None  # as for a convolution
        space = buffers.empty((self._back_space,), torch.float32) if propagate or learn else None
        call(
            kernel("whole_backward"), self._reference, pointer("gradient", grad, dtype),
            pointer("membrane", membrane, dtype), pointer("weights", flat, dtype), kind,
            pointer("events", events, SOURCES[kind]), pointer("counts", counts, torch.int32), ctypes.c_double(limit),
            count, pointer("gradient of the current", more, torch.float32), pointer("total", whole, torch.float32),
            pointer("result", current, dtype),
            pointer("sums", sums, torch.float32), pointer("non-zeros", nonzeros, torch.int32),
            pointer("error", error, dtype), pointer("weights", weights, torch.float32),
            pointer("space", space, torch.float32), counters, tasks=g.n,
        )  # fmt: skip
        if weights is not None:
            weights = self._as_stored(weights)
        by_channel = sums.sum(0, dtype=torch.float64)[0]
        return BackwardResult(
            current, by_channel, *self._by_step(counters), error if counters[0] else None, weights, whole
        )

    def _as_stored(self, weights: Tensor) -> Tensor:
        shape = self._weight_shape
        if not self.geometry.transposed:
            return weights.view(shape)
        return weights.view(shape[1], shape[0], *shape[2:]).transpose(0, 1)

    def _flat(self, weight: Tensor) -> Tensor:
        if weight.shape != self._weight_shape:
            raise ValueError(f"weights: expected {tuple(self._weight_shape)}, got the shape {tuple(weight.shape)}")
        return weight.contiguous().view(-1)

    def _by_step(self, counters: ctypes.Array[ctypes.c_int64]) -> tuple[Steps, Steps, Steps]:
        numbers, n = counters[2:], self._steps
        return tuple(numbers[:n]), tuple(numbers[n : 2 * n]), tuple(numbers[2 * n :])
