"""A layer with a batch norm between the synapse and the neurons.

    n[t] = gamma (I[t] - mean) / std + beta + skip[t]        mean and std over time, batch and positions

With `each_step`, each time step has its own mean and std.

The neurons can only start when the whole current is known, so the current is stored. The gradient of I is dense for
every surrogate. These are the costs of batch statistics.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine.engines import dispatch
from neuro_engine.engines.backward import CurrentGradient, count_membrane, synapse_backward
from neuro_engine.engines.counting import read_counts
from neuro_engine.engines.forward import LayerSpec, count_neuron, count_synapse, runs_native
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.operand import is_constant, read_operand
from neuro_engine.engines.step_statistics import propagate_steps_, standardise_steps_
from neuro_engine.engines.storage import round_weights
from neuro_engine.engines.weight_gradient import weight_gradient
from neuro_engine.kernels import buffers, native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.kernels.native.checks import check_map
from neuro_engine.neuron import LIF
from neuro_engine.trace import Engine

_Gradients = tuple[Tensor | None, Tensor | None, Tensor, Tensor, None, None, Tensor | None, None, Tensor | None]


class _NormalisedLayer(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any, x: Tensor, weight: Tensor, gamma: Tensor, beta: Tensor, epsilon: float, spec: LayerSpec,
        skip: Tensor | None, each_step: bool, leak: Tensor | None,
    ) -> tuple[Tensor, Tensor, Tensor]:  # fmt: skip
        assert spec.surrogate is not None
        ctx.kernels = kernels_of(x)
        weight, operand = round_weights(weight, spec.precision, spec.deferred), read_operand(x, spec.precision)
        current = dispatch.current(operand, weight, None, spec.synapse, spec.precision, dtype=spec.precision.storage)
        if each_step:
            current = check_map("current", current)
            (mean, variance, inverse), scale, shift = standardise_steps_(current, len(x), epsilon), gamma, beta
        else:
            mean, variance, inverse, scale, shift = ctx.kernels.normalisation(current, gamma, beta, epsilon)
        recompute = ctx.kernels is not native and x.shape[0] <= ctx.kernels.MAX_STEPS
        ctx.neuron = spec.neuron if leak is None else _fix_leak(spec.neuron, leak.item())
        ctx.leak_shape = None if leak is None else leak.shape
        neurons = x.shape[0], ctx.neuron, spec.surrogate, spec.precision.storage
        if skip is None:
            spikes, membrane, fired = ctx.kernels.neuron_forward(
                current, *neurons, constant=operand.constant, scale=scale, shift=shift,
                **({"keep": False} if recompute else {}),
            )  # fmt: skip
        else:
            spikes, membrane, fired = native.neuron_forward(
                current, *neurons, scale=scale, shift=shift, skip=skip.flatten(0, 1)
            )
        if spec.trace is not None:
            count_synapse(operand, weight, spec)
            elements = spikes.numel()
            spec.record_when_known(
                Engine.FP, [read_counts(fired)], lambda step_counts: count_neuron(elements, step_counts[0], spec)
            )
        factors = (scale, shift) if recompute else (None, None)
        ctx.save_for_backward(weight, current, membrane, *factors, gamma, mean, inverse, *operand.tensors())
        ctx.spec, ctx.operand, ctx.steps, ctx.each_step = spec, operand.without_tensors(), x.shape[0], each_step
        statistics = mean.to(torch.float32), variance
        ctx.mark_non_differentiable(*statistics)
        return spikes.unflatten(0, (x.shape[0], -1)), *statistics

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad_output: Tensor, *statistics: Tensor) -> _Gradients:
        weight, current, membrane, scale, shift, gamma, mean, inverse, *saved = ctx.saved_tensors
        spec, operand = ctx.spec, ctx.operand.with_tensors(tuple(saved))
        if spec.trace is not None:
            count_membrane(grad_output, spec)
        grad_spikes, neurons = grad_output.flatten(0, 1), (ctx.steps, ctx.neuron, spec.surrogate)
        if membrane is None:
            folded, sums, _ = ctx.kernels.neuron_backward_again(
                grad_spikes, current, scale, shift, *neurons, constant=operand.constant
            )
        else:
            folded, sums, _ = ctx.kernels.neuron_backward(
                grad_spikes, membrane, *neurons, constant=operand.constant, current=current
            )
        grad_skip = grad_leak = None
        if ctx.needs_input_grad[8]:
            total = native.leak_gradient(folded, membrane, ctx.steps, ctx.neuron, decay_input=spec.neuron.decay_input)
            grad_leak = total.to(gamma.dtype).view(ctx.leak_shape)
        if ctx.needs_input_grad[6]:  # a copy, because the norm's gradient replaces `folded`
            grad_skip = buffers.empty(folded.shape, folded.dtype).copy_(folded).view(grad_output.shape)
        if ctx.each_step:
            grad_beta, grad_gamma = sums
            counts = propagate_steps_(folded, current, gamma, inverse)
        else:
            count = native.pixels(current.shape)
            grad_gamma, grad_beta, factors = ctx.kernels.norm_gradients(sums, gamma, mean, inverse, count)
            counts = ctx.kernels.norm_backward_(folded, current, *factors)
        grad = CurrentGradient(folded, operand.steps, counts)
        grad_x = synapse_backward(grad, weight, operand, spec, propagate=ctx.needs_input_grad[0])
        grad_weight, _ = weight_gradient(grad, operand, weight.shape, spec, wanted=(ctx.needs_input_grad[1], False))
        of_norm = grad_gamma.to(gamma.dtype), grad_beta.to(gamma.dtype)
        return grad_x, grad_weight, *of_norm, None, None, grad_skip, None, grad_leak


def _fix_leak(neuron: LIF, leak: float) -> LIF:
    """The neuron without learned parameters that does the same while its leak has this value."""
    gain = neuron.gain * (1 - leak if neuron.decay_input else 1.0)
    return replace(neuron, leak=leak, gain=gain, learn_leak=False, decay_input=False, leak_by_channel=False)


def can_run(x: Tensor, weight: Tensor, spec: LayerSpec, leak: Tensor | None = None, *, with_skip: bool = False) -> bool:
    """True if kernels can run this layer with the input `x`. A learned leak must be one number, of a convolution."""
    if (with_skip or leak is not None) and (kernels_of(x) is not native or is_constant(x)):
        return False
    if leak is not None:
        neuron = spec.neuron
        if x.dim() != 5 or leak.numel() > 1 or not 0 <= leak <= 1 or neuron.reset_after_leak or neuron.max_spikes > 1:
            return False
        spec = replace(spec, neuron=_fix_leak(neuron, neuron.leak))
    return runs_native(x, spec) and weight.dtype == torch.float32 and not spec.precision.stochastic


def run_normalised_layer(
    x: Tensor, weight: Tensor, gamma: Tensor, beta: Tensor, epsilon: float, spec: LayerSpec, skip: Tensor | None = None,
    *, each_step: bool = False, leak: Tensor | None = None,
) -> tuple[Tensor, Tensor, Tensor]:  # fmt: skip
    """Run a whole layer with batch norm on the engines, differentiably. Check `can_run` first.

    Args:
        x: input (T, B, ...).
        weight: weights of the synapse, float32.
        gamma: factor on the normalised current (O,).
        beta: added to the normalised current (O,).
        epsilon: added to the variance.
        spec: the layer.
        skip: added to the normalised current (T, B, ...), or None.
        each_step: whether each time step has its own statistics. It needs a CPU, and an input that is not constant.
        leak: a learned leak, or None.

    Returns:
        Spikes (T, B, ...), and mean and (biased) variance of the current by channel: (O,), or (T, O) with `each_step`.
    """
    arguments = x, weight, gamma, beta, epsilon, spec, skip, each_step, leak
    result: tuple[Tensor, Tensor, Tensor] = _NormalisedLayer.apply(*arguments)  # type: ignore[no-untyped-call]
    return result
