"""Neurons with more than a membrane, as one kernel call for each direction.

That is a filtered current, adaptation, a learned leak or threshold, a state that is kept between calls, or a recurrent
synapse. The gradient of its weights is one sum over all time steps.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine.engines.backward import count_membrane, count_synapse_backward, fold_gradient
from neuro_engine.engines.counting import backward_counts
from neuro_engine.engines.forward import LayerSpec, count_neuron, count_synapse
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.operand import Operand, read_operand
from neuro_engine.engines.step_trace import RECURRENT, spec_at_step
from neuro_engine.engines.storage import round_weights
from neuro_engine.engines.weight_gradient import weight_gradient
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.kernels.native import STATE_VARIABLES, SequenceRecord, SequenceTensors
from neuro_engine.trace import Engine


def can_run(current: Tensor, leak: Tensor | None, threshold: Tensor | None, spec: LayerSpec) -> bool:
    """True if the kernel can run these neurons. A learned value must be one number, or one for each channel."""
    by_channel = (current.shape[2], *[1] * (current.dim() - 3))
    return (
        native.supports_sequence(spec.neuron, spec.surrogate)
        and kernels_of(current) is native
        and current.dtype == torch.float32
        and not spec.precision.stochastic
        and all(x is None or x.numel() == 1 or x.shape == by_channel for x in (leak, threshold))
    )


class _SequenceFunction(torch.autograd.Function):
    """Takes the current (T, P, C), and the fields of `SequenceTensors`. Returns spikes, last state and membranes."""

    @staticmethod
    def forward(ctx: Any, current: Tensor, spec: LayerSpec, keep: bool, *tensors: Any) -> tuple[Tensor | None, ...]:
        assert spec.surrogate is not None
        given = SequenceTensors(*tensors)
        if given.recurrent is not None:
            given = given._replace(recurrent=round_weights(given.recurrent, spec.precision).contiguous())
        record, after, fired = native.sequence_forward(
            current, given, spec.neuron, spec.surrogate, spec.precision.storage, keep=keep
        )
        if spec.trace is not None:
            count_neuron(current.numel(), fired, spec)
            if given.recurrent is not None and (operand := _read_recurrent_input(record, given, spec)):
                count_synapse(operand, given.recurrent, describe_recurrent(spec, len(current), operand.steps))
        ctx.save_for_backward(*record, *given)
        ctx.spec = spec
        ctx.set_materialize_grads(False)
        ctx.mark_non_differentiable(record.membrane)
        spikes = record.spikes.clone() if any(ctx.needs_input_grad) else record.spikes  # callers may change them
        return spikes, after, record.membrane

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(
        ctx: Any, grad: Tensor | None, grad_after: Tensor | None, _grad_membranes: None
    ) -> tuple[Tensor | None, ...]:
        saved, spec = ctx.saved_tensors, ctx.spec
        record, given = SequenceRecord(*saved[:3]), SequenceTensors(*saved[3:])
        wanted = dict(zip(given._fields, ctx.needs_input_grad[3:], strict=True))
        grad = torch.zeros_like(record.spikes) if grad is None else grad
        grad_current, grads = native.sequence_backward(grad, grad_after, record, given, spec.neuron, spec.surrogate)
        if spec.trace is not None:
            count_membrane(record.membrane, spec)
        if given.recurrent is not None and (operand := _read_recurrent_input(record, given, spec)):
            steps, weight = len(grad), given.recurrent
            synapse = describe_recurrent(spec, steps, operand.steps)
            stored = fold_gradient(grad_current[steps - operand.steps :], spec, constant=False)
            if spec.trace is not None:
                # No error goes back to spikes that were detached
                detached = given.spikes is not None and not wanted["spikes"]
                _count_recurrent_backward(stored.by_position(1), weight, operand, spec, steps, int(detached))
            grad_weight, _ = weight_gradient(
                stored, operand, weight.shape, synapse, wanted=(wanted["recurrent"], False)
            )
            grads = grads._replace(recurrent=grad_weight)
        return grad_current, None, None, *grads


def _read_recurrent_input(record: SequenceRecord, given: SequenceTensors, spec: LayerSpec) -> Operand | None:
    """The spikes that the recurrent synapse has read; None if there was no step before."""
    spikes = record.spikes[:-1] if given.spikes is None else torch.cat([given.spikes[None], record.spikes[:-1]])
    return read_operand(spikes, spec.precision) if len(spikes) else None


def describe_recurrent(spec: LayerSpec, steps: int, last_steps: int) -> LayerSpec:
    """The recurrent synapse of a layer, at the last of its time steps."""
    first = steps - last_steps
    shifted = spec_at_step(spec, first, steps, set())
    most = spec.neuron.max_spikes
    return replace(shifted, name=spec.name + RECURRENT, analog_input=most > 1, input_spikes=most)


def _count_recurrent_backward(
    counts: Tensor, weight: Tensor, operand: Operand, spec: LayerSpec, steps: int, silent_steps: int
) -> None:
    """Record the recurrent synapse's part of BP. At its first `silent_steps`, it passes no error on."""
    batch, channels = operand.shape[1:]
    for begin, end, propagate in ((0, silent_steps, False), (silent_steps, operand.steps, True)):
        if begin < end:
            shape = torch.Size(((end - begin) * batch, channels))
            counted = backward_counts(
                spec.synapse, counts[begin * batch : end * batch], end - begin, shape, weight.shape
            )
            synapse = describe_recurrent(spec, steps, operand.steps - begin)
            part = replace(operand, folded_shape=shape)
            record = partial(
                count_synapse_backward,
                elements=shape.numel(),
                weight=weight,
                operand=part,
                spec=synapse,
                propagate=propagate,
            )
            synapse.record_when_known(Engine.BP, counted, record)


def run_sequence(
    current: Tensor,
    leak: Tensor | None,
    threshold: Tensor | None,
    recurrent: Tensor | None,
    state: dict[str, Tensor] | None,
    spec: LayerSpec,
    keep_membranes: Callable[[Tensor], None] | None = None,
) -> Tensor:
    """Run neurons on the engines, differentiably. Check `can_run` first.

    Args:
        current: synaptic current (T, B, C, ...).
        leak: a learned leak, or None.
        threshold: a learned threshold, or None.
        recurrent: weights (C, C) from the spikes to the next current, or None.
        state: variables (B, C, ...) before the first step, which this updates; None if no state is kept.
        spec: the layer.
        keep_membranes: gets the membranes before the reset (T, B, C, ...), as float32 without a gradient.

    Returns:
        Spikes (T, B, C, ...).
    """
    channels_last = current.movedim(2, -1)
    shape, neuron = channels_last.shape, spec.neuron
    steps, channels = shape[0], shape[-1]
    learned = (None if x is None else x.float().reshape(-1).expand(channels).contiguous() for x in (leak, threshold))
    before = spikes_before = None
    if state:
        zeros = current.new_zeros(()).expand(current.shape[1:])
        variables = [state.get(name, zeros).movedim(1, -1) for name in STATE_VARIABLES]
        before = torch.stack(variables).float().reshape(len(variables), -1, channels).contiguous()
        if recurrent is not None:
            spikes_before = state["spikes"].to(spec.precision.storage).contiguous()
    flat, after, membranes = _SequenceFunction.apply(  # type: ignore[no-untyped-call]
        channels_last.reshape(steps, -1, channels), spec, state is not None, *learned, recurrent, before, spikes_before
    )
    spikes: Tensor = flat.view(shape).movedim(-1, 2)
    if keep_membranes:
        keep_membranes(membranes.float().view(shape).movedim(-1, 2))
    if state is not None:
        used = True, neuron.synapse_leak, neuron.adaptation, neuron.reset_after_leak
        variables = after.view(-1, *shape[1:]).movedim(-1, 2).unbind()
        state.update({name: x for name, x, is_used in zip(STATE_VARIABLES, variables, used, strict=True) if is_used})
        if recurrent is not None:
            state["spikes"] = spikes[-1].clone()
    return spikes
