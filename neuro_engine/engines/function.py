"""Connects the engines with torch's autograd.

`run_layer` runs a whole layer. `run_synapse` and `run_neuron` run its two parts, so that something else can be computed
between them: a batch norm, a residual current or a recurrent connection.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine.engines import exporting, whole_layer
from neuro_engine.engines.backward import fold_gradient, neuron_backward, synapse_backward
from neuro_engine.engines.forward import LayerSpec, adds_bias, neuron_forward, synapse_forward
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.operand import Operand
from neuro_engine.engines.prepared import PreparedWeights
from neuro_engine.engines.storage import round_weights, widen
from neuro_engine.engines.weight_gradient import weight_gradient
from neuro_engine.kernels.choice import as_on_gpu, is_exporting

# Gradients of the arguments of `_Layer`, `_Synapse` and `_Neuron`, with None for the specification.
_LayerGradients = tuple[Tensor | None, Tensor | None, Tensor | None, Tensor | None, None]
_SynapseGradients = tuple[Tensor | None, Tensor | None, Tensor | None, None]


def _widen_bias(bias: Tensor | None) -> Tensor | None:
    """The bias in the type of the accumulators."""
    return None if bias is None else widen(bias)


def _run_parts(
    x: Tensor, weight: Tensor, bias: Tensor | None, leak: Tensor | None, spec: LayerSpec, rows: Tensor | None = None
) -> tuple[Tensor, Tensor, Operand]:
    """FP as the synapse and then the neurons. Returns output, membrane and input."""
    narrow = as_on_gpu(x) and spec.surrogate is not None  # the neurons read the current as it leaves the synapse
    dtype = spec.precision.storage if narrow else torch.float32
    neuron_bias = bias if adds_bias(x, weight, spec) else None
    current, operand = synapse_forward(x, weight, bias if neuron_bias is None else None, spec, dtype, rows)
    return *neuron_forward(current, spec, leak, neuron_bias), operand


class _LayerFunction(torch.autograd.Function):
    """Forward calls FP; backward calls BP and WG. Where the kernels can, they run the layer as a whole."""

    @staticmethod
    def forward(
        ctx: Any, x: Tensor, weight: Tensor, bias: Tensor | None, leak: Tensor | None, spec: LayerSpec
    ) -> Tensor:
        weight, bias = round_weights(weight, spec.precision, spec.deferred), _widen_bias(bias)
        ctx.whole = whole_layer.can_run(x, weight, spec)
        if ctx.whole:
            output, membrane, operand = whole_layer.run_forward(x, weight, bias, spec)
        else:
            output, membrane, operand = _run_parts(x, weight, bias, leak, spec)
        ctx.save_for_backward(weight, membrane, leak, *operand.tensors())
        ctx.spec, ctx.operand = spec, operand.without_tensors()
        return output.clone() if output is membrane else output

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad_output: Tensor) -> _LayerGradients:
        weight, membrane, leak, *saved = ctx.saved_tensors
        operand, wanted = ctx.operand.with_tensors(tuple(saved)), ctx.needs_input_grad
        if ctx.whole:
            result = whole_layer.run_backward(grad_output, membrane, weight, operand, ctx.spec, wanted[:3])
            return *result[:2], result[2].bias, None, None
        grad, grad_leak = neuron_backward(grad_output, membrane, ctx.spec, leak, constant=operand.constant)
        grad_x = synapse_backward(grad, weight, operand, ctx.spec, propagate=wanted[0])
        grad_weight, grad_bias = weight_gradient(grad, operand, weight.shape, ctx.spec, wanted=wanted[1:3])
        return grad_x, grad_weight, grad_bias, grad_leak, None


class _SynapseFunction(torch.autograd.Function):
    """The synapse's part of FP and BP, and WG."""

    @staticmethod
    def forward(ctx: Any, x: Tensor, weight: Tensor, bias: Tensor | None, spec: LayerSpec) -> Tensor:
        weight, bias = round_weights(weight, spec.precision, spec.deferred), _widen_bias(bias)
        current, operand = synapse_forward(x, weight, bias, spec)
        ctx.save_for_backward(weight, *operand.tensors())
        ctx.spec, ctx.operand = spec, operand.without_tensors()
        return current

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad_current: Tensor) -> _SynapseGradients:
        weight, *saved = ctx.saved_tensors
        operand = ctx.operand.with_tensors(tuple(saved))
        grad = fold_gradient(grad_current, ctx.spec, constant=operand.constant)
        grad_x = synapse_backward(grad, weight, operand, ctx.spec, propagate=ctx.needs_input_grad[0])
        grad_weight, grad_bias = weight_gradient(
            grad, operand, weight.shape, ctx.spec, wanted=ctx.needs_input_grad[1:3]
        )
        return grad_x, grad_weight, grad_bias, None


class _NeuronFunction(torch.autograd.Function):
    """The neuron's part of FP and BP."""

    @staticmethod
    def forward(ctx: Any, current: Tensor, leak: Tensor | None, spec: LayerSpec) -> Tensor:
        output, membrane = neuron_forward(current, spec, leak)
        ctx.save_for_backward(membrane, leak)
        ctx.spec, ctx.dtype = spec, current.dtype
        return output.clone() if output is membrane else output

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad_output: Tensor) -> tuple[Tensor, Tensor | None, None]:
        membrane, leak = ctx.saved_tensors
        grad, grad_leak = neuron_backward(grad_output, membrane, ctx.spec, leak)
        return grad.folded.unflatten(0, (grad.steps, -1)).to(ctx.dtype), grad_leak, None


def run_layer(
    x: Tensor, weight: Tensor | PreparedWeights, bias: Tensor | None, spec: LayerSpec, leak: Tensor | None = None
) -> Tensor:
    """Run a layer on the engines, differentiably.

    Args:
        x: input (T, B, ...).
        weight: weights of the synapse. With prepared ones, nothing gets a gradient.
        bias: bias current per output channel, or None.
        spec: the layer.
        leak: a learned leak, one number; None uses the leak of the neuron's parameters.

    Returns:
        Spikes, or the membrane of a readout (T, B, ...).
    """
    if isinstance(weight, PreparedWeights):
        bias = _widen_bias(bias)
        if whole_layer.can_run(x, weight.values, spec):
            return whole_layer.run_forward(x, weight.values, bias, spec, weight.rows)[0]
        return _run_parts(x, weight.values, bias, leak, spec, weight.rows)[0]
    output: Tensor = _LayerFunction.apply(x, weight, bias, leak, spec)  # type: ignore[no-untyped-call]
    return output


def run_synapse(x: Tensor, weight: Tensor | PreparedWeights, bias: Tensor | None, spec: LayerSpec) -> Tensor:
    """Run the synapse alone, differentiably. The arguments are as in `run_layer`.

    Returns:
        The synaptic current (T, B, ...).
    """
    if isinstance(weight, PreparedWeights):
        return synapse_forward(x, weight.values, _widen_bias(bias), spec, rows=weight.rows)[0]
    if is_exporting():
        return exporting.compute_current(x, weight, bias, spec)
    current: Tensor = _SynapseFunction.apply(x, weight, bias, spec)  # type: ignore[no-untyped-call]
    return current


def run_neuron(current: Tensor, spec: LayerSpec, leak: Tensor | None = None) -> Tensor:
    """Run the neuron alone, differentiably.

    Args:
        current: synaptic current (T, B, ...).
        spec: the layer.
        leak: a learned leak, one number; None uses the leak of the neuron's parameters.

    Returns:
        Spikes, or the membrane of a readout (T, B, ...).
    """
    if not torch.is_grad_enabled():
        return neuron_forward(current, spec, leak)[0]
    output: Tensor = _NeuronFunction.apply(current, leak, spec)  # type: ignore[no-untyped-call]
    return output
