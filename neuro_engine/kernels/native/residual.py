"""A training step of a network with integer spikes as one call for each direction."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import address, call, flat_pointer, kernel, pointer
from neuro_engine.kernels.native.checks import check_map, check_shape
from neuro_engine.kernels.native.layer import LayerStruct
from neuro_engine.kernels.native.training import SynapseCounts
from neuro_engine.kernels.native.weights import outputs_last_pointer

_NUMBERS = len(SynapseCounts._fields)
_TENSORS = 6  # as in csrc
_MAX_WINDOW = 256  # a byte names its winner
MAX_PARTS = 8  # as in csrc
CONVOLUTION, POOL, JOIN = range(3)


class ResidualStep(ctypes.Structure):
    """See `step` in csrc/residual.c."""

    _fields_ = (
        ("layer", LayerStruct),
        *((name, ctypes.c_int64) for name in ("kind", "source", "skip", "max_spikes", "feature", "moments")),
        *((name, ctypes.c_int64) for name in ("learns", "is_signed", "part_count")),
        ("parts", ctypes.c_int64 * 3 * MAX_PARTS),
        ("bias_unit", ctypes.c_float),
    )

    @property
    def is_current(self) -> bool:
        """Whether its output is no spikes."""
        return self.kind == CONVOLUTION and not self.max_spikes


class ConvTensors(NamedTuple):
    """Weights; and for each output their scale, the bias, and a factor.

    Weights with a scale come from `put_outputs_last`. Those without one are contiguous. The factor multiplies the
    spikes of the skip, or a negative current of signed neurons.
    """

    weight: Tensor
    row_scale: Tensor | None
    bias: Tensor
    factors: Tensor | None


class ResidualPass(NamedTuple):
    """The output, what BP and WG need, and the numbers for `read_counts`."""

    output: Tensor
    input: Tensor
    record: Tensor
    numbers: list[int]


class _Conv(NamedTuple):
    """What each call needs of a convolution's step, whose fields are slow to read. `place` is its first tensor's."""

    place: int
    shape: tuple[int, ...]
    takes_factors: bool
    learns: bool


class ResidualNetwork:
    """Convolutions with skips, maximum pools, and joins of channels.

    Its output is sums of spikes by channel (N, F). If no step has features, it is the last current (N, H, W, C).

    Args:
        steps: the steps. What their addresses point at must outlive this object.

    Raises:
        ValueError: if a step does not fit the maps that it takes.
    """

    def __init__(self, steps: Sequence[ResidualStep]) -> None:
        _check_steps(steps)
        self._steps = (ResidualStep * len(steps))(*steps)
        self._convs = [_describe_conv(steps, n) for n, step in enumerate(steps) if step.kind == CONVOLUTION]
        self._first = self._steps[0].layer.forward
        ends = [step.feature + step.layer.forward.oc for step in steps if step.feature >= 0]
        ends += [step.moments + 2 * step.layer.forward.oc for step in steps if step.moments]
        self._features = max(ends, default=0)
        last = steps[-1].layer.forward
        self._output_shape = (last.n, self._features) if ends else (last.n, last.oh, last.ow, last.oc)
        if not (ends or (steps[-1].is_current and steps[-1].learns)):
            raise ValueError("steps: expected features, or a last step that learns and has no neurons")
        self._bytes = (ctypes.c_size_t * 2)()
        kernel("measure_residual")(self._steps, len(steps), self._bytes)

    def forward(self, x: Tensor, convs: Sequence[ConvTensors]) -> ResidualPass | None:
        """FP of the input (N, C, H, W). None if weights are not finite."""
        g = self._first
        x = check_map("input", x.half())
        check_shape("input", x.shape, g.n, g.c, g.h, g.w)
        record, shared = (buffers.empty((size,), torch.uint8) for size in self._bytes)
        sums = x.new_zeros(self._output_shape, dtype=torch.float32)
        numbers = (ctypes.c_int64 * (len(self._steps) * _NUMBERS))()
        invalid = ctypes.c_int32(0)
        call(
            kernel("residual_forward"), self._steps, len(self._steps), self._point(convs),
            pointer("input", x, torch.float16), address(record), address(shared), address(sums), self._features,
            numbers, ctypes.byref(invalid), tasks=g.n * g.oh,
        )  # fmt: skip
        return None if invalid.value else ResidualPass(sums, x, record, numbers[:])

    def backward(
        self, grad: Tensor, done: ResidualPass, convs: Sequence[ConvTensors]
    ) -> tuple[list[Tensor], list[int]]:
        """BP and WG, from the output's gradient: those of each learning step's weights and bias, and all numbers."""
        shape = self._output_shape
        if grad.shape != shape or len(done.record) != self._bytes[0]:
            raise ValueError(f"gradient: expected {shape} of this network's pass, got {tuple(grad.shape)}")
        addresses = self._point(convs)
        grads: list[Tensor] = []
        for (place, _, _, learns), conv in zip(self._convs, convs, strict=True):
            if learns:
                pair = [buffers.empty_strided(x.shape, x.stride(), torch.float32) for x in (conv.weight, conv.bias)]
                addresses[place + len(conv) : place + _TENSORS] = [x.data_ptr() for x in pair]
                grads += pair
        grad = grad.contiguous().view(-1)
        shared = buffers.empty((self._bytes[1],), torch.uint8)
        numbers = (ctypes.c_int64 * (len(self._steps) * _NUMBERS))(*done.numbers)
        call(
            kernel("residual_backward"), self._steps, len(self._steps), addresses, address(done.input),
            address(done.record), address(shared), pointer("gradient", grad, torch.float32), self._features,
            numbers, tasks=self._first.n * self._first.oh,
        )  # fmt: skip
        return grads, numbers[:]

    def read_counts(self, numbers: Sequence[int], step: int) -> SynapseCounts:
        """The counts of a convolution."""
        return SynapseCounts(*[(number,) for number in numbers[step * _NUMBERS : (step + 1) * _NUMBERS]])

    def _point(self, convs: Sequence[ConvTensors]) -> ctypes.Array[ctypes.c_void_p]:
        addresses = (ctypes.c_void_p * (len(self._steps) * _TENSORS))()
        for (place, shape, takes_factors, _), conv in zip(self._convs, convs, strict=True):
            addresses[place] = _point_at_weights(conv, shape)
            first = 2 if conv.row_scale is None else 1
            for slot, x in enumerate(conv[first:] if takes_factors else conv[first:-1], first):
                if x is None or x.numel() != shape[0]:
                    raise ValueError(f"{conv._fields[slot]}: expected one value for each of {shape[0]} channels")
                addresses[place + slot] = flat_pointer(conv._fields[slot], x, torch.float32)
        return addresses


def _describe_conv(steps: Sequence[ResidualStep], number: int) -> _Conv:
    step = steps[number]
    g = step.layer.forward
    skips_spikes = step.skip > 0 and not steps[step.skip - 1].is_current
    return _Conv(number * _TENSORS, (g.oc, g.c, g.kh, g.kw), bool(skips_spikes or step.is_signed), bool(step.learns))


def _point_at_weights(conv: ConvTensors, shape: tuple[int, ...]) -> ctypes.c_void_p:
    if conv.row_scale is not None:
        return outputs_last_pointer("weights", conv.weight, shape)
    if conv.weight.shape != shape:
        raise ValueError(f"weights: expected the shape {shape}, got {tuple(conv.weight.shape)}")
    return flat_pointer("weights", conv.weight, torch.float32)


def _check_steps(steps: Sequence[ResidualStep]) -> None:
    g = steps[0].layer.forward
    shapes = [(g.n, g.h, g.w, g.c)]
    currents: set[int] = set()
    learning: set[int] = set()
    for number, step in enumerate(steps, 1):
        g = step.layer.forward
        shapes.append((g.n, g.oh, g.ow, g.oc))
        parts = step.parts[: step.part_count]
        needs_gradient = bool(learning & {step.source, step.skip, *(source for source, _, _ in parts)})
        fits = (
            0 <= step.source < number
            and step.source not in currents
            and shapes[step.source] == (g.n, g.h, g.w, g.c)
            and min(shapes[number]) > 0
            and (step.skip < 0 or (0 < step.skip < number and shapes[step.skip] == shapes[number]))
            and (step.feature < 0 or step.max_spikes)
            and (not step.moments or (step.moments > 0 and step.max_spikes))
            and (step.learns or not needs_gradient)
            and (step.kind == CONVOLUTION or step.learns == needs_gradient)
            and (step.kind != POOL or (g.c == g.oc and g.kh * g.kw <= _MAX_WINDOW))
            and (step.kind != JOIN or (0 < step.part_count <= MAX_PARTS and _can_join(parts, shapes, currents)))
            and (not step.is_signed or (step.max_spikes and step.skip < 0))
        )
        if not fits:
            raise ValueError(f"steps: step {number} does not fit its maps {step.source} and {step.skip}")
        if step.is_current:
            currents.add(number)
        if step.learns:
            learning.add(number)


def _can_join(parts: Sequence[Sequence[int]], shapes: Sequence[tuple[int, ...]], currents: set[int]) -> bool:
    """Whether channels of earlier maps make up the last map."""
    *earlier, joined = shapes
    for source, start, stop in parts:
        if not 0 <= source < len(earlier) or source in currents:
            return False
        if earlier[source][:3] != joined[:3] or not 0 <= start < stop <= earlier[source][3]:
            return False
    return sum(stop - start for _, start, stop in parts) == joined[3]
