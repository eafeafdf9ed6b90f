"""Chooses how the host computes each synaptic operation: event-driven below a measured density, dense above it.

Both ways sum the same products, in a different order.
"""

from __future__ import annotations

import torch
from torch import Tensor

from neuro_engine.engines.operand import Operand
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.engines.storage import to_storage
from neuro_engine.kernels import buffers, crossover, native
from neuro_engine.kernels.choice import as_on_gpu, kernels_of
from neuro_engine.kernels.native import Geometry
from neuro_engine.precision import Precision
from neuro_engine.synapse import ConvTransposeSynapse, LinearSynapse, Synapse


def _events_are_faster(
    kernel: str, density: float, synapse: Synapse, geometry: Geometry, weight: Tensor, values: Tensor | None = None
) -> bool:
    double = any(x is not None and x.dtype == torch.float64 for x in (weight, values))
    if not synapse.plain or double or kernels_of(weight) is not native:
        return False
    return density < crossover.find_limit(kernel, geometry, values=values is not None)


def _dense_dtype(x: Tensor, synapse: Synapse, precision: Precision) -> torch.dtype:
    """The type of dense products. A GPU convolves binary16 as it is stored, and still adds in binary32."""
    stored = as_on_gpu(x) and precision.storage == torch.float16 and not precision.stochastic
    return torch.float16 if stored and not isinstance(synapse, LinearSynapse) else precision.dense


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
    low = synapse.current(operand.dense(dense), _convert(weight, dense), None if bias is None else bias.to(dense))
    return low.to(dtype)


def input_gradient(
    grad: Tensor, density: float, weight: Tensor, input_shape: torch.Size, synapse: Synapse, precision: Precision
) -> Tensor:
    """The error that BP passes on (N, C, ...), as it is stored, from the gradient of the current (N, O, ...)."""
    geometry = plan_synapse(synapse, input_shape, weight.shape).backward
    if _events_are_faster(crossover.VALUED, density, synapse, geometry, weight):
        rows_of_inputs = not isinstance(synapse, ConvTransposeSynapse)
        dtype = torch.float32 if precision.stochastic else precision.storage
        error = native.gather(grad, weight, None, geometry, input_shape, dtype, transposed=rows_of_inputs)
        return to_storage(error, precision)
    if weight.dtype == torch.float64:
        return synapse.input_gradient(grad, weight, input_shape)
    dense = _dense_dtype(weight, synapse, precision)
    error = synapse.input_gradient(_convert(grad, dense), _convert(weight, dense), input_shape)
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
    result = synapse.weight_gradient(_convert(grad, dtype), operand.dense(dtype), weight_shape)
    return result if dtype == torch.float64 else result.to(torch.float32)


def _convert(x: Tensor, dtype: torch.dtype) -> Tensor:
    """Convert a tensor to another type, in a buffer that is reused."""
    if x.dtype == dtype:
        return x
    if not x.is_cpu:
        return x.to(dtype, memory_format=torch.channels_last if x.dim() == 4 else torch.contiguous_format)
    return buffers.empty(x.shape, dtype).copy_(x)
