"""Plain torch functions that compute the same as the kernels. Tests compare the kernels with them.

The signatures are those of `neuro_engine.kernels.native`. If a machine has no compiled kernels, the engines use torch's
dense operations and `neuro_engine.neuron` instead.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.nn.grad import conv2d_input, conv2d_weight

from neuro_engine import synapse
from neuro_engine.kernels.native import Geometry
from neuro_engine.kernels.native.integer import IntegerNetwork, Operands
from neuro_engine.kernels.native.tokens import MAX_COUNT, MIN_PEAK, TokenWeights
from neuro_engine.neuron import LIF, fire, fire_backward
from neuro_engine.surrogate import Surrogate

_ROUNDING = 1e-6


def count_nonzeros(x: Tensor) -> Tensor:
    """Number of non-zeros at each pixel of a map, int32."""
    return synapse.count_nonzeros(x).squeeze(1)


def count_planes(tensors: Sequence[Tensor], channels: int, area: int, zero: float) -> tuple[Tensor, list[bool]]:
    """`native.count_planes` for any type and device."""
    maps = torch.stack([x.detach().reshape(-1, channels, area) for x in tensors])
    sizes = maps.abs().to(torch.promote_types(maps.dtype, torch.float32))
    is_spike = (sizes < _ROUNDING) | (maps.half() == 1)
    return (~(sizes <= zero)).sum(2, dtype=torch.int32), (~is_spike.flatten(1).all(1)).tolist()


def _as_map(x: Tensor) -> Tensor:
    """A map (N, C, H, W) in float64; (N, C) becomes one pixel."""
    return x.to(torch.float64).view(*x.shape[:2], *(x.shape[2:] or (1, 1)))


def _as_kernel(weight: Tensor) -> Tensor:
    return weight.to(torch.float64).view(*weight.shape[:2], *(weight.shape[2:] or (1, 1)))


def gather(
    x: Tensor,
    weight: Tensor,
    bias: Tensor | None,
    geometry: Geometry,
    shape: Sequence[int],
    dtype: torch.dtype,
    *,
    transposed: bool = False,
) -> Tensor:
    """See `native.gather`; `x` is a map."""
    kernel = _as_kernel(weight)
    kernel = kernel.transpose(0, 1) if transposed else kernel  # (outputs, listed, kh, kw)
    if geometry.transposed:
        out_shape = [geometry.n, geometry.oc, geometry.oh, geometry.ow]
        out: Tensor = conv2d_input(out_shape, kernel.transpose(0, 1), _as_map(x), geometry.stride, geometry.padding)
    else:
        out = F.conv2d(_as_map(x), kernel, None, geometry.stride, geometry.padding)
    if bias is not None:
        out = out + bias.to(torch.float64).view(1, -1, 1, 1)
    return out.reshape(tuple(shape)).to(dtype)


def scatter(x: Tensor, grad: Tensor, geometry: Geometry, weight_shape: Sequence[int]) -> Tensor:
    """See `native.scatter`; `x` is a map."""
    outputs, inputs = weight_shape[:2]
    taps = [geometry.kh, geometry.kw]
    if geometry.transposed:  # here the inputs take the place of a convolution's outputs
        weight: Tensor = conv2d_weight(
            _as_map(grad), [inputs, outputs, *taps], _as_map(x), geometry.stride, geometry.padding
        )
        weight = weight.transpose(0, 1)
    else:
        weight = conv2d_weight(_as_map(x), [outputs, inputs, *taps], _as_map(grad), geometry.stride, geometry.padding)
    return weight.reshape(tuple(weight_shape)).to(torch.float32)


def tally(counts: Tensor, steps: int, by_row: Tensor, by_column: Tensor) -> tuple[tuple[int, ...], tuple[int, ...]]:
    maps = counts.to(torch.int64).view(steps, -1, len(by_row), len(by_column))
    weighed = maps * by_row.unsqueeze(1) * by_column
    return tuple(maps.sum((1, 2, 3)).tolist()), tuple(weighed.sum((1, 2, 3)).tolist())


def count_pairs(geometry: Geometry, counts: Tensor, grad_counts: Tensor) -> Tensor:
    one = torch.ones(1, 1, geometry.kh, geometry.kw, dtype=torch.float64)
    single = Geometry.from_buffer_copy(geometry)
    single.c = single.oc = 1
    maps = counts.to(torch.float64).view(geometry.n, 1, geometry.h, geometry.w)
    shape = (geometry.n, 1, geometry.oh, geometry.ow)
    connections = gather(maps, one, None, single, shape, torch.float64)
    connections = connections * grad_counts.to(torch.float64).view(shape)
    return connections.sum((1, 2, 3)).to(torch.int64)


def neuron_forward(
    current: Tensor, steps: int, neuron: LIF, surrogate: Surrogate, dtype: torch.dtype, *, constant: bool = False
) -> tuple[Tensor, Tensor, Tensor]:
    over_time = current.expand(steps, *current.shape) if constant else current.unflatten(0, (steps, -1))
    spikes, membrane = fire(over_time, neuron, None, dtype)
    return spikes.flatten(0, 1), membrane.flatten(0, 1), spikes.flatten(1).count_nonzero(1)


def neuron_backward(
    grad: Tensor, membrane: Tensor, steps: int, neuron: LIF, surrogate: Surrogate, *, constant: bool = False
) -> tuple[Tensor, Tensor, Tensor]:
    grad, h = (x.to(torch.float32).unflatten(0, (steps, -1)) for x in (grad, membrane))
    result, _ = fire_backward(grad, h, neuron, surrogate)
    result = (result.sum(0) if constant else result.flatten(0, 1)).to(membrane.dtype)
    dims = (0, *range(2, result.dim()))
    return result, result.to(torch.float32).sum(dims), count_nonzeros(result)


def pool_forward(x: Tensor, k: int) -> Tensor:
    """The maxima of `native.pool_forward`."""
    return F.max_pool2d(x.to(torch.float32), k).to(x.dtype)


def pool_backward(grad: Tensor, x: Tensor, k: int) -> Tensor:
    """The gradient of `x`, from the gradient of `pool_forward`'s result."""
    leaf = x.to(torch.float32).requires_grad_()
    (result,) = torch.autograd.grad(F.max_pool2d(leaf, k), leaf, grad.to(torch.float32))
    return result.to(grad.dtype)


def to_half(x: Tensor) -> tuple[Tensor, bool]:
    rounded = x.to(torch.float16)
    return rounded, bool(torch.isfinite(rounded).all())


def standardise(rows: Tensor, gain: Tensor, epsilon: float) -> tuple[Tensor, Tensor, Tensor]:
    """See `native.standardise`. The result has the type of `rows`."""
    mean = rows.mean(1)
    centred = rows - mean.unsqueeze(1)
    inverse = torch.rsqrt(torch.linalg.vector_norm(centred, dim=1).square() + epsilon)
    return centred * (gain * inverse).unsqueeze(1), mean, inverse


def standardise_backward(
    grad: Tensor, rows: Tensor, gain: Tensor, mean: Tensor, inverse: Tensor
) -> tuple[Tensor, Tensor]:
    """See `native.standardise_backward`. The result has the type of `rows`."""
    centred = rows - mean.unsqueeze(1)
    projection = inverse * torch.linalg.vecdot(grad, centred)
    a = (gain * inverse).unsqueeze(1)
    b = a * (inverse * projection).unsqueeze(1)
    return (grad - grad.mean(1, keepdim=True)) * a - centred * b, projection


def run_integer_network(
    network: IntegerNetwork, x: Tensor, operands: Sequence[Operands | None], dtype: torch.dtype
) -> tuple[list[Tensor], list[list[int]]]:
    """All maps of `IntegerNetwork.run` in float32 (N, C, H, W), and its counts."""
    maps, counts = [x.float()], []
    for step, given in zip(network.steps, operands, strict=True):
        source, window = maps[step.source].double(), (step.stride, step.padding)
        if given is None:
            if step.parts:
                maps.append(torch.cat([maps[n][:, start:stop] for n, start, stop in step.parts], 1))
            elif step.divisor:
                even = F.pad(source, (0, source.shape[3] % 2, 0, source.shape[2] % 2), "replicate")
                maps.append((F.avg_pool2d(even, 2, divisor_override=step.divisor) + 0.5).floor().float())
            else:
                maps.append(F.max_pool2d(source, step.side, *window).float())
            counts.append([0, 0, 0])
            continue
        sums = F.conv2d(source, torch.from_numpy(given.weights.unpack().astype("float64")), None, *window)
        scale = given.weights.scale * (1.0 if step.source else network.unit)
        out = sums.float() * scale.view(-1, 1, 1) + given.bias.view(-1, 1, 1)
        if step.skip is not None:
            out += maps[step.skip] if given.factors is None else maps[step.skip] * given.factors.view(-1, 1, 1)
        signs = torch.ones(())
        if step.is_signed and given.factors is not None:
            out = torch.where(out < 0, out * given.factors.view(-1, 1, 1), out)
            signs = out.sign()
        if step.max_spikes:
            out = signs * ((signs * out).to(dtype).double() + 0.5).floor().clamp(0, step.max_spikes).float()
        maps.append(out)
        events = (source != 0).sum(1, keepdim=True, dtype=torch.float64)
        connections = F.conv2d(events, events.new_ones(1, 1, step.side, step.side), None, *window)
        counts.append([int(events.sum()), int(connections.sum()), int(out.count_nonzero()) if step.max_spikes else 0])
    return maps, counts


def count_token_spikes(weights: TokenWeights, x: Tensor) -> tuple[Tensor, Tensor]:
    """The signed numbers of spikes of tokens (..., C), and the value of one spike in each token (..., 1)."""
    scaled = (x - weights.centre) * weights.gain
    units = scaled.abs().amax(-1, keepdim=True).clamp_min(MIN_PEAK) / MAX_COUNT
    offset = MAX_COUNT + 1
    return (scaled * units.reciprocal() + (offset + 0.5)).floor() - offset, units


def multiply_tokens(weights: TokenWeights, x: Tensor) -> tuple[Tensor, int]:
    """See `TokenWeights.multiply`."""
    counts, units = count_token_spikes(weights, x)
    sums = counts.double() @ weights.unpack().double().T
    return sums.float() * weights.scale * units + weights.bias, int(counts.count_nonzero())
