"""A hidden layer as one kernel call for each direction, with the same results as its parts in FP, BP and WG.

Calls from Python take longer than small kernels. What depends on shapes alone is prepared once.
"""

from __future__ import annotations

from functools import lru_cache

import torch
from torch import Tensor

from neuro_engine.engines import dispatch
from neuro_engine.engines.backward import count_membrane, count_synapse_backward
from neuro_engine.engines.forward import (
    LayerSpec,
    count_neuron,
    count_synapse,
    neuron_forward,
    unfold_current,
)
from neuro_engine.engines.operand import Operand, is_constant
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.engines.storage import round_steps
from neuro_engine.engines.weight_gradient import count_weights
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.kernels.crossover import GATHER, SCATTER, VALUED, find_gradient_limit, find_limit, read_setting
from neuro_engine.neuron import LIF
from neuro_engine.precision import Precision
from neuro_engine.surrogate import Surrogate, triangle
from neuro_engine.synapse import Synapse

Gradients = tuple[Tensor | None, Tensor | None, native.BackwardResult]
"""Of the input and the weights, and what the kernels computed."""


def can_run(x: Tensor, weight: Tensor, spec: LayerSpec) -> bool:
    """True if the layer runs as a whole for the input `x` (T, B, ...) and stored weights."""
    return weight.dtype == spec.precision.storage and accepts(x, spec)


def accepts(x: Tensor, spec: LayerSpec) -> bool:
    """True if the layer runs as a whole for the input `x` (T, B, ...) and any weights but float64."""
    return (
        spec.synapse.plain
        and not spec.precision.stochastic
        and native.supports(spec.neuron, spec.surrogate)
        and kernels_of(x) is native
        and x.dtype != torch.float64
        and x.dim() in (3, 5)
        and not (x.requires_grad and is_constant(x))
    )


def run_forward(
    x: Tensor, weight: Tensor, bias: Tensor | None, spec: LayerSpec, rows: Tensor | None = None
) -> tuple[Tensor, Tensor, Operand]:
    """All of FP. Check `can_run` first.

    Args:
        x: input (T, B, ...).
        weight: the weights, as they are stored.
        bias: a current that is added at each step, one value per output channel.
        spec: the layer.
        rows: the weights as the kernels read them, if they are prepared.

    Returns:
        Spikes and membrane (T, B, ...), and the input as BP and WG need it.
    """
    shape, constant, storage = x.shape, is_constant(x), spec.precision.storage
    layer = find_layer(spec, shape, weight.shape, constant)
    x = x[:1] if constant else x
    result = layer.forward(round_steps(x, storage), weight, bias, rows)
    whole = shape, layer.input_shape, sum(result.events), constant
    if result.values is None:
        operand = Operand(*whole, result.input)
    else:
        operand = Operand(*whole, None, result.values, result.input.counts)
    if spec.trace is not None:
        count_synapse(operand, weight, spec, (result.events, result.ops))
    if result.spikes is None or result.membrane is None:
        current = dispatch.current(operand, weight, bias, spec.synapse, spec.precision)
        return *neuron_forward(unfold_current(current, operand), spec), operand
    if spec.trace is not None:
        count_neuron(result.spikes.numel(), result.fired, spec)
    return result.spikes, result.membrane, operand


def run_backward(
    grad_output: Tensor,
    membrane: Tensor,
    weight: Tensor,
    operand: Operand,
    spec: LayerSpec,
    wanted: tuple[bool, bool, bool],
    more: Tensor | None = None,
    *,
    total: bool = False,
) -> Gradients:
    """All of BP and WG.

    Args:
        grad_output: dL/doutput (T, B, ...).
        membrane: h as FP stored it (T, B, ...).
        weight: the weights, as they are stored.
        operand: the layer's input.
        spec: the layer.
        wanted: whether the gradients of the input, of the weights and of the bias are needed.
        more: added to the gradient of the current (T, B, ...), float32. It needs `total`.
        total: whether the gradient of the current is also needed in float32.
    """
    propagate, learn, _ = wanted
    synapse, precision = spec.synapse, spec.precision
    layer = find_layer(spec, operand.shape, weight.shape, operand.constant)
    scatter = learn and operand.density() < find_limit(SCATTER, layer.geometry, values=operand.spikes is None)
    counts = operand.nonzeros if operand.spikes is None else operand.spikes.counts
    result = layer.backward(
        grad_output, membrane, weight, operand.events, counts if learn and spec.trace is not None else None,
        (propagate, scatter, wanted[2]), more=more, total=total,
    )  # fmt: skip
    if spec.trace is not None:
        count_membrane(membrane, spec)
        counted = result.events, result.ops
        count_synapse_backward(counted, result.gradient.numel(), weight, operand, spec, propagate=propagate)
        if learn:
            count_weights(result.pairs, operand.total, operand, weight.shape, spec)
    grad_x, grad_weight = result.error, result.weights
    if propagate and grad_x is None:
        density = sum(result.events) / result.gradient.numel()
        grad_x = dispatch.input_gradient(result.gradient, density, weight, operand.folded_shape, synapse, precision)
        grad_x = grad_x.view(operand.shape)
    if learn and grad_weight is None:
        grad_weight = dispatch.weight_gradient(operand, result.gradient, weight.shape, synapse, precision)
    return grad_x, grad_weight, result


def find_layer(spec: LayerSpec, shape: torch.Size, weight_shape: torch.Size, constant: bool) -> native.Layer:
    """The kernels' layer for inputs (T, B, ...) of this shape."""
    parts = spec.synapse, spec.neuron, spec.surrogate or triangle(), spec.precision
    return _prepare_layer(*parts, shape, weight_shape, constant, read_setting())


@lru_cache(maxsize=1024)
def _prepare_layer(
    synapse: Synapse,
    neuron: LIF,
    surrogate: Surrogate,
    precision: Precision,
    shape: torch.Size,
    weight_shape: torch.Size,
    constant: bool,
    _crossover: str | None,
) -> native.Layer:
    steps, repeats = (1, shape[0]) if constant else (shape[0], 1)
    input_shape = torch.Size((steps * shape[1], *shape[2:]))
    shapes = plan_synapse(synapse, input_shape, weight_shape)
    limits = native.DensityLimits(
        find_limit(GATHER, shapes.forward, values=False),
        find_limit(VALUED, shapes.forward, values=True),
        find_gradient_limit(shapes.backward, precision),
    )
    # Above a crossover that the user has set, a constant input goes to oneDNN. Another way would change the last bits
    multiply = precision.dense == torch.float32 and not constant
    return native.Layer(
        shapes.forward, shapes.backward, input_shape, shapes.output_shape, weight_shape,
        (shapes.forward_partners, shapes.backward_partners), steps, neuron, surrogate, precision.storage, limits,
        repeats=repeats, multiply=multiply,
    )  # fmt: skip
