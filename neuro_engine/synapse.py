"""Synapses: the linear maps between layers, their backward passes, and the number of operations of each.

A synapse knows its shape, but not time: the engines fold time into the batch. The operation counts are exact.
`dense_ops` counts every position, padding included. The other counts include only operations whose operands exist and
are not zero. They take count maps: the number of non-zero channels of each group at each position.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cache, lru_cache, reduce
from typing import ClassVar, NamedTuple, Protocol

import torch
import torch.nn.functional as F
from torch import Tensor


def count_nonzeros(x: Tensor, groups: int = 1) -> Tensor:
    """Count the non-zero channels of each group at each position.

    Args:
        x: (N, C, ...).
        groups: groups of neighbouring channels, a divisor of C.

    Returns:
        (N, groups, ...) int32.
    """
    n, channels, *sides = x.shape
    return (x != 0).view(n, groups, channels // groups, *sides).sum(2, dtype=torch.int32)


class FanOut(NamedTuple):
    """How many operations an event takes: the product of the three numbers for its row, its column, and any place."""

    by_row: Tensor
    """(H,) int32; (1,) if there are no rows."""
    by_column: Tensor
    """(W,) int32; (1,) if there are no columns."""
    factor: int


class Synapse(Protocol):
    """A linear map with the operations of the three engines. N is time times batch."""

    def __hash__(self) -> int:
        """Equal synapses have equal numbers: what depends on shapes alone is kept."""
        ...

    @property
    def groups(self) -> int:
        """Groups of channels that are not connected with each other."""
        ...

    @property
    def plain(self) -> bool:
        """True if there is one group, and a kernel without gaps. The event-driven kernels need this."""
        ...

    def current(self, x: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
        """FP: the synaptic current."""
        ...

    def input_gradient(self, grad: Tensor, weight: Tensor, input_shape: torch.Size) -> Tensor:
        """BP: the gradient of the input, from the gradient of the current."""
        ...

    def weight_gradient(self, grad: Tensor, x: Tensor, weight_shape: torch.Size) -> Tensor:
        """WG: the gradient of the weights, the sum over N of gradient times input."""
        ...

    def bias_gradient(self, grad: Tensor) -> Tensor:
        """WG: the gradient of the bias, the sum of the gradient over all axes but the output channel."""
        ...

    def output_shape(self, input_shape: torch.Size, weight_shape: torch.Size) -> torch.Size:
        """Shape of the current (N, O, ...)."""
        ...

    def by_output(self, weight: Tensor) -> Tensor:
        """The weights as (O, fan-in): a row for each output channel."""
        ...

    def from_rows(self, rows: Tensor, weight_shape: torch.Size) -> Tensor:
        """The inverse of `by_output`."""
        ...

    def dense_ops(self, input_shape: torch.Size, weight_shape: torch.Size) -> int:
        """Operations of one engine if nothing is skipped."""
        ...

    def forward_partners(self, input_shape: torch.Size, weight_shape: torch.Size) -> FanOut:
        """FP operations of a non-zero input, by its position."""
        ...

    def backward_partners(self, input_shape: torch.Size, weight_shape: torch.Size) -> FanOut:
        """BP operations of a non-zero gradient, by its position."""
        ...

    def forward_ops(self, x_counts: Tensor, weight_shape: torch.Size) -> Tensor:
        """FP operations of each sample (N,) int64 whose input is not zero."""
        ...

    def backward_ops(self, grad_counts: Tensor, input_shape: torch.Size, weight_shape: torch.Size) -> Tensor:
        """BP operations of each sample (N,) int64 whose gradient is not zero and whose target exists."""
        ...

    def weight_ops(self, grad_counts: Tensor, x_counts: Tensor, weight_shape: torch.Size) -> Tensor:
        """WG operations of each sample (N,) int64 whose gradient and input are both not zero."""
        ...


_ONE = torch.ones(1, dtype=torch.int32)


class _OutputsFirst:
    """A synapse whose weights have the output channels on their first axis."""

    def by_output(self, weight: Tensor) -> Tensor:
        return weight.flatten(1)

    def from_rows(self, rows: Tensor, weight_shape: torch.Size) -> Tensor:
        return rows.view(weight_shape)


@dataclass(frozen=True, slots=True)
class LinearSynapse(_OutputsFirst):
    """All to all: x (N, I), weight (O, I), current (N, O)."""

    groups: ClassVar[int] = 1
    plain: ClassVar[bool] = True

    def current(self, x: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
        return F.linear(x, weight, bias)

    def input_gradient(self, grad: Tensor, weight: Tensor, input_shape: torch.Size) -> Tensor:
        return grad @ weight

    def weight_gradient(self, grad: Tensor, x: Tensor, weight_shape: torch.Size) -> Tensor:
        return grad.T @ x

    def bias_gradient(self, grad: Tensor) -> Tensor:
        return grad.sum(0)

    def output_shape(self, input_shape: torch.Size, weight_shape: torch.Size) -> torch.Size:
        return torch.Size((input_shape[0], weight_shape[0]))

    def dense_ops(self, input_shape: torch.Size, weight_shape: torch.Size) -> int:
        return input_shape[0] * weight_shape.numel()

    def forward_partners(self, input_shape: torch.Size, weight_shape: torch.Size) -> FanOut:
        return FanOut(_ONE, _ONE, weight_shape[0])

    def backward_partners(self, input_shape: torch.Size, weight_shape: torch.Size) -> FanOut:
        return FanOut(_ONE, _ONE, weight_shape[1])

    def forward_ops(self, x_counts: Tensor, weight_shape: torch.Size) -> Tensor:
        return x_counts.sum(1, dtype=torch.int64) * weight_shape[0]

    def backward_ops(self, grad_counts: Tensor, input_shape: torch.Size, weight_shape: torch.Size) -> Tensor:
        return grad_counts.sum(1, dtype=torch.int64) * weight_shape[1]

    def weight_ops(self, grad_counts: Tensor, x_counts: Tensor, weight_shape: torch.Size) -> Tensor:
        return (grad_counts.to(torch.int64) * x_counts).sum(1)


class _AxisConnections(NamedTuple):
    """How many positions of a convolution's input and output are connected along one axis, without padding."""

    outputs_met: Tensor
    """For each input position: the number of outputs that it is connected to; int32."""
    inputs_met: Tensor
    """For each output position: the number of inputs that it is connected to; int32."""


@lru_cache(maxsize=256)
def _connect_axis(inputs: int, outputs: int, kernel: int, stride: int, padding: int, dilation: int) -> _AxisConnections:
    positions = torch.arange(outputs)[:, None] * stride + torch.arange(kernel) * dilation - padding
    inside = (positions >= 0) & (positions < inputs)
    by_input = torch.bincount(positions[inside], minlength=inputs)
    return _AxisConnections(by_input.to(torch.int32), inside.sum(1, dtype=torch.int32))


def _axes(
    inputs: torch.Size, outputs: torch.Size, kernel: torch.Size, stride: int, padding: int, dilation: int = 1
) -> list[_AxisConnections]:
    """The axis of the rows, then that of the columns."""
    return [_connect_axis(*sides, stride, padding, dilation) for sides in zip(inputs, outputs, kernel, strict=True)]


@cache
def _count_partners(by_row: tuple[int, ...], by_column: tuple[int, ...], device: torch.device) -> Tensor:
    """The partners of each position. They stay in memory, because a CUDA graph cannot copy them from the CPU."""
    rows, columns = (torch.tensor(along, dtype=torch.float64) for along in (by_row, by_column))
    return torch.outer(rows, columns).flatten().to(device)


def _weighted_ops(counts: Tensor, partners: FanOut) -> Tensor:
    """The operations of counted events (N, G, H, W), by sample: (N,) int64."""
    by_position = counts.squeeze(1) if counts.shape[1] == 1 else counts.sum(1, dtype=torch.int32)
    times = _count_partners(tuple(partners.by_row.tolist()), tuple(partners.by_column.tolist()), counts.device)
    sums = (by_position.flatten(1).to(torch.float64) @ times).round().to(torch.int64)  # exact below 2^53
    return sums * partners.factor


def _box_sums(x: Tensor, outputs: torch.Size, kernel: torch.Size, stride: int, padding: int, dilation: int) -> Tensor:
    """Sum int32 maps (..., H, W) over the windows of a convolution: (..., H', W')."""
    x = F.pad(x, (padding,) * 4)
    for dim, size, k in zip((-2, -1), outputs, kernel, strict=True):
        span = (size - 1) * stride + 1
        first, *others = (x.narrow(dim, n * dilation, span).unfold(dim, 1, stride).squeeze(-1) for n in range(k))
        x = reduce(Tensor.add_, others, first.clone())
    return x


def _count_pairs(
    wide: Tensor, narrow: Tensor, kernel: torch.Size, stride: int, padding: int, dilation: int = 1
) -> Tensor:
    """Sum over connected positions of input count times output count, by sample: (N,) int64."""
    seen = _box_sums(wide, narrow.shape[2:], kernel, stride, padding, dilation)
    products = seen.flatten(1).to(torch.float64).mul_(narrow.flatten(1))  # exact below 2^53
    return products.sum(1).round().to(torch.int64)


def _convolution_backward(
    grad: Tensor, x: Tensor, weight: Tensor, synapse: ConvSynapse | ConvTransposeSynapse, *, of_input: bool
) -> Tensor:
    """Gradient of a convolution's input or weights.

    Only the shape and the memory format of the tensor whose gradient is computed matter. torch.nn.grad passes a tensor
    without a memory format there, and oneDNN then leaves the channels-last format.
    """
    stride = synapse.stride
    has_idle_taps = any(side == 1 < taps for side, taps in zip(x.shape[2:], weight.shape[2:], strict=True))
    if not of_input and stride > 1 and has_idle_taps and x.dtype == torch.bfloat16:
        # oneDNN leaves garbage in the taps that meet only padding (torch 2.13)
        return _convolution_backward(grad.float(), x.float(), weight.float(), synapse, of_input=False).bfloat16()
    if not of_input and stride > 1 and weight.shape[2:] == (1, 1) and not synapse.padding:
        # Only every stride-th pixel takes part. With the others, oneDNN writes beyond its memory if there are 2 or 3
        # channels (torch 2.13)
        x, stride = x[:, :, ::stride, ::stride].contiguous(memory_format=torch.channels_last), 1
    dilation = synapse.dilation if isinstance(synapse, ConvSynapse) else 1
    pair = [stride] * 2, [synapse.padding] * 2, [dilation] * 2
    output_mask = [of_input, not of_input, False]
    x_grad, weight_grad, _ = torch.ops.aten.convolution_backward(
        grad, x, weight, None, *pair, False, [0, 0], synapse.groups, output_mask
    )
    result: Tensor = x_grad if of_input else weight_grad
    return result


class _OnMaps:
    """What convolutions and transposed convolutions share."""

    def bias_gradient(self, grad: Tensor) -> Tensor:
        return grad.sum((0, 2, 3))

    def forward_ops(self: Synapse, x_counts: Tensor, weight_shape: torch.Size) -> Tensor:
        return _weighted_ops(x_counts, self.forward_partners(x_counts.shape, weight_shape))

    def backward_ops(self: Synapse, grad_counts: Tensor, input_shape: torch.Size, weight_shape: torch.Size) -> Tensor:
        return _weighted_ops(grad_counts, self.backward_partners(input_shape, weight_shape))


@dataclass(frozen=True, slots=True)
class ConvSynapse(_OutputsFirst, _OnMaps):
    """Convolution: x (N, I, H, W), weight (O, I / groups, kh, kw), current (N, O, H', W')."""

    stride: int = 1
    padding: int = 0
    groups: int = 1
    dilation: int = 1
    native_backward: bool = field(default=False, kw_only=True, repr=False)
    """Whether the kernels compute BP at any density. They leave out the padding, so they beat oneDNN on small maps. It
    is not the default, because their sums have another order, and stored runs must keep their bits."""

    @property
    def plain(self) -> bool:
        return self.groups == 1 and self.dilation == 1

    def current(self, x: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
        return F.conv2d(x, weight, bias, self.stride, self.padding, self.dilation, self.groups)

    def input_gradient(self, grad: Tensor, weight: Tensor, input_shape: torch.Size) -> Tensor:
        x = torch.empty(input_shape, dtype=grad.dtype, device=grad.device, memory_format=torch.channels_last)
        return _convolution_backward(grad, x, weight, self, of_input=True)

    def weight_gradient(self, grad: Tensor, x: Tensor, weight_shape: torch.Size) -> Tensor:
        weight = torch.empty(weight_shape, dtype=grad.dtype, device=grad.device)
        return _convolution_backward(grad, x, weight, self, of_input=False)

    def output_shape(self, input_shape: torch.Size, weight_shape: torch.Size) -> torch.Size:
        sides = (
            (side + 2 * self.padding - self.dilation * (k - 1) - 1) // self.stride + 1
            for side, k in zip(input_shape[2:], weight_shape[2:], strict=True)
        )
        return torch.Size((input_shape[0], weight_shape[0], *sides))

    def dense_ops(self, input_shape: torch.Size, weight_shape: torch.Size) -> int:
        n, _, *sides = self.output_shape(input_shape, weight_shape)
        return n * torch.Size(sides).numel() * weight_shape.numel()

    def forward_partners(self, input_shape: torch.Size, weight_shape: torch.Size) -> FanOut:
        rows, columns = self._axes(input_shape, weight_shape)
        return FanOut(rows.outputs_met, columns.outputs_met, weight_shape[0] // self.groups)

    def backward_partners(self, input_shape: torch.Size, weight_shape: torch.Size) -> FanOut:
        rows, columns = self._axes(input_shape, weight_shape)
        return FanOut(rows.inputs_met, columns.inputs_met, weight_shape[1])

    def weight_ops(self, grad_counts: Tensor, x_counts: Tensor, weight_shape: torch.Size) -> Tensor:
        return _count_pairs(x_counts, grad_counts, weight_shape[2:], self.stride, self.padding, self.dilation)

    def _axes(self, input_shape: torch.Size, weight_shape: torch.Size) -> list[_AxisConnections]:
        outputs = self.output_shape(input_shape, weight_shape)
        return _axes(input_shape[2:], outputs[2:], weight_shape[2:], self.stride, self.padding, self.dilation)


@dataclass(frozen=True, slots=True)
class ConvTransposeSynapse(_OnMaps):
    """Transposed convolution: x (N, I, H, W), weight (I, O / groups, kh, kw), current (N, O, H', W').

    It computes what BP computes for a convolution from O to I channels.
    """

    stride: int = 1
    padding: int = 0
    output_padding: int = 0
    groups: int = 1

    @property
    def plain(self) -> bool:
        return self.groups == 1

    def current(self, x: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
        return F.conv_transpose2d(x, weight, bias, self.stride, self.padding, self.output_padding, self.groups)

    def input_gradient(self, grad: Tensor, weight: Tensor, input_shape: torch.Size) -> Tensor:
        return F.conv2d(grad, weight, None, self.stride, self.padding, groups=self.groups)

    def weight_gradient(self, grad: Tensor, x: Tensor, weight_shape: torch.Size) -> Tensor:
        weight = torch.empty(weight_shape, dtype=grad.dtype, device=grad.device)
        return _convolution_backward(x, grad, weight, self, of_input=False)

    def output_shape(self, input_shape: torch.Size, weight_shape: torch.Size) -> torch.Size:
        extra = self.output_padding - 2 * self.padding
        sides = (
            (side - 1) * self.stride + k + extra for side, k in zip(input_shape[2:], weight_shape[2:], strict=True)
        )
        return torch.Size((input_shape[0], weight_shape[1] * self.groups, *sides))

    def by_output(self, weight: Tensor) -> Tensor:
        outputs, fan_in = weight.shape[1] * self.groups, weight.shape[0] // self.groups
        return weight.view(self.groups, fan_in, *weight.shape[1:]).transpose(1, 2).reshape(outputs, -1)

    def from_rows(self, rows: Tensor, weight_shape: torch.Size) -> Tensor:
        fan_in = (weight_shape[0] // self.groups, *weight_shape[2:])
        return rows.view(self.groups, weight_shape[1], *fan_in).transpose(1, 2).flatten(0, 1)

    def dense_ops(self, input_shape: torch.Size, weight_shape: torch.Size) -> int:
        return input_shape[0] * input_shape[2:].numel() * weight_shape.numel()

    def forward_partners(self, input_shape: torch.Size, weight_shape: torch.Size) -> FanOut:
        rows, columns = self._axes(input_shape, weight_shape)
        return FanOut(rows.inputs_met, columns.inputs_met, weight_shape[1])

    def backward_partners(self, input_shape: torch.Size, weight_shape: torch.Size) -> FanOut:
        rows, columns = self._axes(input_shape, weight_shape)
        return FanOut(rows.outputs_met, columns.outputs_met, weight_shape[0] // self.groups)

    def weight_ops(self, grad_counts: Tensor, x_counts: Tensor, weight_shape: torch.Size) -> Tensor:
        return _count_pairs(grad_counts, x_counts, weight_shape[2:], self.stride, self.padding)

    def _axes(self, input_shape: torch.Size, weight_shape: torch.Size) -> list[_AxisConnections]:
        # This layer is the transpose of a convolution, whose output is the input here.
        outputs = self.output_shape(input_shape, weight_shape)
        return _axes(outputs[2:], input_shape[2:], weight_shape[2:], self.stride, self.padding)
