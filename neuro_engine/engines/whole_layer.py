"""A hidden layer as one kernel call for each direction, with the same results as its parts in FP, BP and WG.

Calls from Python take longer than small kernels. What depends on shapes alone is prepared once.
"""

from __future__ import annotations

from functools import lru_cache

import torch
from torch import Tensor

from neuro_engine.engines import dispatch
from neuro_engine.engines.backward import count_membrane, count_synapse_backward
from neuro_engine.engines.forward import LayerSpec, count_neuron, count_synapse, neuron_forward, runs_native
from neuro_engine.engines.operand import Operand, fold_input, is_constant
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.engines.weight_gradient import count_weights
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.kernels.crossover import GATHER, SCATTER, VALUED, crossover
from neuro_engine.neuron import LIF
from neuro_engine.precision import Precision
from neuro_engine.surrogate import Surrogate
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
        and kernels_of(x) is native
        and runs_native(x, spec)
        and not is_constant(x)
    )


def run_forward(x: Tensor, weight: Tensor, bias: Tensor | None, spec: LayerSpec) -> tuple[Tensor, Tensor, Operand]:
    """All of FP. Check `can_run` first.

    Args:
        x: input (T, B, ...).
        weight: the weights, as they are stored.
        bias: a current that is added at each step, one value per output channel.
        spec: the layer.

    Returns:
        Spikes and membrane (T, B, ...), and the input as BP and WG need it.
    """
    folded = fold_input(x, spec.precision)
    layer = _native_layer(spec, folded.shape, weight.shape, x.shape[0])
    g = layer.geometry
    limits = crossover(GATHER, g.c, g.oc), crossover(VALUED, g.c, g.oc)
    result = layer.forward(folded, weight, bias, limits)
    total = sum(result.events)
    if result.values:
        operand = Operand(x.shape, folded.shape, total, False, None, folded, result.input.counts)
    else:
        operand = Operand(x.shape, folded.shape, total, False, result.input)
    if spec.trace is not None:
        count_synapse(operand, weight, spec, (result.events, result.ops))
    if result.spikes is None or result.membrane is None:
        current = dispatch.current(operand, weight, bias, spec.synapse, spec.precision)
        return *neuron_forward(current.unflatten(0, x.shape[:2]), spec), operand
    if spec.trace is not None:
        count_neuron(result.spikes.numel(), result.fired, spec)
    return result.spikes.unflatten(0, x.shape[:2]), result.membrane.unflatten(0, x.shape[:2]), operand


def run_backward(
    grad_output: Tensor,
    membrane: Tensor,
    weight: Tensor,
    operand: Operand,
    spec: LayerSpec,
    wanted: tuple[bool, bool],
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
        wanted: whether the gradients of the input and of the weights are needed.
        more: added to the gradient of the current (T, B, ...), float32. It needs `total`.
        total: whether the gradient of the current is also needed in float32.
    """
    propagate, learn = wanted
    synapse, precision = spec.synapse, spec.precision
    layer = _native_layer(spec, operand.folded_shape, weight.shape, operand.steps)
    g = layer.geometry
    result = layer.backward(
        grad_output.flatten(0, 1), membrane.flatten(0, 1), weight, operand.events, operand.counts(1),
        crossover(VALUED, g.oc, g.c), propagate=propagate, count=learn and spec.trace is not None,
        learn=learn and operand.density() < crossover(SCATTER, g.c, g.oc),
        more=None if more is None else more.flatten(0, 1), total=total,
    )  # fmt: skip
    if spec.trace is not None:
        _count_backward(result, membrane, weight, operand, spec, wanted)
    grad_x, grad_weight = result.error, result.weights
    if propagate and grad_x is None:
        density = sum(result.events) / result.gradient.numel()
        grad_x = dispatch.input_gradient(result.gradient, density, weight, operand.folded_shape, synapse, precision)
    if learn and grad_weight is None:
        grad_weight = dispatch.weight_gradient(operand, result.gradient, weight.shape, synapse, precision)
    if grad_x is not None:
        grad_x = grad_x.unflatten(0, (operand.steps, -1))
    return grad_x, grad_weight, result


def _count_backward(
    result: native.BackwardResult,
    membrane: Tensor,
    weight: Tensor,
    operand: Operand,
    spec: LayerSpec,
    wanted: tuple[bool, bool],
) -> None:
    count_membrane(membrane, spec)
    counted = result.events, result.ops
    count_synapse_backward(counted, result.gradient.numel(), weight, operand, spec, propagate=wanted[0])
    if wanted[1]:
        count_weights(result.pairs, operand.total, operand, weight.shape, spec)


def _native_layer(spec: LayerSpec, input_shape: torch.Size, weight_shape: torch.Size, steps: int) -> native.Layer:
    assert spec.surrogate is not None
    return _prepare_layer(spec.synapse, spec.neuron, spec.surrogate, spec.precision, input_shape, weight_shape, steps)


@lru_cache(maxsize=1024)
def _prepare_layer(
    synapse: Synapse,
    neuron: LIF,
    surrogate: Surrogate,
    precision: Precision,
    input_shape: torch.Size,
    weight_shape: torch.Size,
    steps: int,
) -> native.Layer:
    shapes = plan_synapse(synapse, input_shape, weight_shape)
    partners = shapes.forward_partners, shapes.backward_partners
    return native.Layer(
        shapes.forward, shapes.backward, input_shape, shapes.output_shape, weight_shape, partners, steps, neuron,
        surrogate, precision.storage, multiply=precision.dense == torch.float32,
    )  # fmt: skip
