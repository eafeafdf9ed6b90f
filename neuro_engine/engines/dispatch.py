"""Chooses how the host computes each synaptic operation: event-driven below a measured density, dense above it.

Both ways sum the same products, in a different order.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import reduce

import torch
from torch import Tensor

from neuro_engine.engines.operand import Operand
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.engines.storage import to_storage
from neuro_engine.kernels import buffers, crossover, native
from neuro_engine.kernels.choice import as_on_gpu, kernels_of
from neuro_engine.kernels.native import Geometry
from neuro_engine.precision import Precision
from neuro_engine.synapse import ConvSynapse, ConvTransposeSynapse, LinearSynapse, Synapse
from neuro_engine.threads import map_on_threads

_MAX_PARTS = 4
_MIN_PART_OPS = 1 << 26
_MIN_PART_PIXELS = 1024
"""Each part of a dense operation must be worth a thread, and a pass over the weights."""


def _has_kernels(synapse: Synapse, weight: Tensor, values: Tensor | None = None) -> bool:
    double = any(x is not None and x.dtype == torch.float64 for x in (weight, values))
    return synapse.plain and not double and kernels_of(weight) is native


def _events_are_faster(
    kernel: str, density: float, synapse: Synapse, geometry: Geometry, weight: Tensor, values: Tensor | None = None
) -> bool:
    if not _has_kernels(synapse, weight, values):
        return False
    return density < crossover.find_limit(kernel, geometry, values=values is not None)


def _dense_dtype(x: Tensor, synapse: Synapse, precision: Precision) -> torch.dtype:
    """The type of dense products. A GPU convolves binary16 as it is stored, and still adds in binary32."""
    stored = as_on_gpu(x) and precision.storage == torch.float16 and not precision.stochastic
    return torch.float16 if stored and not isinstance(synapse, LinearSynapse) else precision.dense


def _compute_in_parts(compute: Callable[..., Tensor], ops: int, *batches: Tensor) -> list[Tensor]:
    """Cut a large dense operation along the examples (N, C, ...) for the threads. Only its shape decides how."""
    first = batches[0]
    pixels = len(first) * first.shape[2:].numel()
    parts = min(_MAX_PARTS, len(first), ops // _MIN_PART_OPS, pixels // _MIN_PART_PIXELS)
    if parts <= 1 or not first.is_cpu or first.dtype != torch.float32:
        return [compute(*batches)]
    arguments = list(zip(*(x.tensor_split(parts) for x in batches), strict=True))
    return map_on_threads(lambda part: compute(*part), arguments)


def _join(parts: list[Tensor]) -> Tensor:
    return parts[0] if len(parts) == 1 else torch.cat(parts)


def follows_events(operand: Operand, weight: Tensor, synapse: Synapse) -> bool:
    """True if FP follows the events of this input, False if it multiplies everything."""
    geometry = plan_synapse(synapse, operand.folded_shape, weight.shape).forward
    kernel = crossover.GATHER if operand.spikes is not None else crossover.VALUED
    return _events_are_faster(kernel, operand.density(), synapse, geometry, weight, operand.values)


def current(
    operand: Operand,
    weight: Tensor,
    bias: Tensor | None,
    synapse: Synapse,
    precision: Precision,
    dtype: torch.dtype = torch.float32,
    rows: Tensor | None = None,
) -> Tensor:
    """FP's synaptic current (N, O, ...) in `dtype` (float64 for float64 weights). `rows` are prepared weights."""
    if follows_events(operand, weight, synapse):
        shape, geometry, *_ = plan_synapse(synapse, operand.folded_shape, weight.shape)
        transposed = isinstance(synapse, ConvTransposeSynapse)
        return native.gather(operand.events, weight, bias, geometry, shape, dtype, transposed=transposed, rows=rows)
    if weight.dtype == torch.float64:
        return synapse.current(operand.dense(torch.float64), weight, bias)
    dense = _dense_dtype(weight, synapse, precision)
    weight = _convert(weight, dense)
    bias = None if bias is None else bias.to(dense)
    ops = plan_synapse(synapse, operand.folded_shape, weight.shape).dense_ops
    return _join(_compute_in_parts(lambda x: synapse.current(x, weight, bias).to(dtype), ops, operand.dense(dense)))


def input_gradient(
    grad: Tensor, density: float, weight: Tensor, input_shape: torch.Size, synapse: Synapse, precision: Precision
) -> Tensor:
    """The error that BP passes on (N, C, ...), as it is stored, from the gradient of the current (N, O, ...)."""
    geometry = plan_synapse(synapse, input_shape, weight.shape).backward
    if isinstance(synapse, ConvSynapse) and synapse.native_backward:
        density = 0.0
    if _has_kernels(synapse, weight) and density < crossover.find_gradient_limit(geometry, precision):
        rows_of_inputs = not isinstance(synapse, ConvTransposeSynapse)
        dtype = torch.float32 if precision.stochastic else precision.storage
        error = native.gather(grad, weight, None, geometry, input_shape, dtype, transposed=rows_of_inputs)
        return to_storage(error, precision)
    if weight.dtype == torch.float64:
        return synapse.input_gradient(grad, weight, input_shape)
    dense = _dense_dtype(weight, synapse, precision)
    weight = _convert(weight, dense)

    def propagate(part: Tensor) -> Tensor:
        return synapse.input_gradient(part, weight, torch.Size((len(part), *input_shape[1:])))

    ops = plan_synapse(synapse, input_shape, weight.shape).dense_ops
    error = _join(_compute_in_parts(propagate, ops, _convert(grad, dense)))
    return to_storage(error if dense == precision.storage else error.to(torch.float32), precision)


def weight_gradient(
    operand: Operand, grad: Tensor, weight_shape: torch.Size, synapse: Synapse, precision: Precision
) -> Tensor:
    """WG's gradient of the weights, float32 (float64 for a float64 gradient)."""
    geometry = plan_synapse(synapse, operand.folded_shape, weight_shape).forward
    if _events_are_faster(crossover.SCATTER, operand.density(), synapse, geometry, grad, operand.values):
        if isinstance(synapse, ConvTransposeSynapse):
            rows = (weight_shape[1], weight_shape[0], *weight_shape[2:])
            return native.scatter(operand.events, grad, geometry, rows).transpose(0, 1)
        return native.scatter(operand.events, grad, geometry, weight_shape)
    dtype = torch.float64 if grad.dtype == torch.float64 else _dense_dtype(grad, synapse, precision)
    ops = plan_synapse(synapse, operand.folded_shape, weight_shape).dense_ops
    batches = _convert(grad, dtype), operand.dense(dtype)
    parts = _compute_in_parts(lambda part, x: synapse.weight_gradient(part, x, weight_shape), ops, *batches)
    result = reduce(Tensor.add_, parts)
    if dtype == torch.float64:
        return result
    layout = torch.preserve_format if result.is_cpu else torch.contiguous_format  # that of the weights spares a copy
    return result.to(torch.float32, memory_format=layout)


def _convert(x: Tensor, dtype: torch.dtype) -> Tensor:
    """Convert a tensor to another type, in a buffer that is reused."""
    if x.dtype == dtype:
        return x
    if not x.is_cpu:
        return x.to(dtype, memory_format=torch.channels_last if x.dim() == 4 else torch.contiguous_format)
    return buffers.empty(x.shape, dtype).copy_(x)
