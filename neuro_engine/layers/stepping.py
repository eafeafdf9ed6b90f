"""Neurons that run step by step: for recordings, exports, and what the kernels do not have.

They use plain torch operations with the equations of `neuro_engine.neuron`, so that autograd can go back through time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine.engines import exporting, sequence
from neuro_engine.engines.counting import read_counts
from neuro_engine.engines.forward import LayerSpec, count_neuron
from neuro_engine.engines.function import run_neuron, run_synapse
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.step_trace import RECURRENT, Counted, spec_at_step
from neuro_engine.engines.storage import widen
from neuro_engine.kernels.choice import is_exporting
from neuro_engine.layers.base import EngineLayer, StateVariables, apply_mask
from neuro_engine.neuron import LIF, above_threshold, after_reset, count_spikes
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount


def recurrent_current(before: Tensor, weight: Tensor, spec: LayerSpec) -> Tensor:
    """The current that a layer's output of the step before (B, O) causes."""
    return run_synapse(before[None], weight, None, replace(spec, name=spec.name + RECURRENT))[0]


class _FireFunction(torch.autograd.Function):
    """Rounds the membrane of one step and fires. The backward pass uses the surrogate gradient."""

    @staticmethod
    def forward(ctx: Any, h: Tensor, threshold: Tensor, spec: LayerSpec) -> tuple[Tensor, Tensor]:
        storage = h.dtype if h.dtype == torch.float64 else spec.precision.storage
        membrane = h.to(storage).to(h.dtype)
        spikes = count_spikes(membrane, threshold, spec.neuron).to(storage)
        ctx.save_for_backward(above_threshold(membrane, threshold, spec.neuron))
        ctx.spec = spec
        if spec.trace is not None:
            elements = h.numel()
            fired = read_counts(torch.count_nonzero(spikes).view(1))
            spec.record_when_known(Engine.FP, [fired], lambda step_counts: count_neuron(elements, step_counts[0], spec))
        return spikes, membrane

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad_spikes: Tensor, grad_membrane: Tensor) -> tuple[Tensor, Tensor, None]:
        (above,) = ctx.saved_tensors
        spec = ctx.spec
        if spec.trace is not None:
            elements = above.numel()
            reads = {TensorClass.MEMBRANE: TensorCount.values(elements, elements)}
            count = EngineCount(multiplies=True, neuron_updates=elements, reads=reads)
            spec.trace.record(spec.name, Engine.BP, count)
        through_spikes = widen(grad_spikes) * spec.surrogate.derivative(above)
        return through_spikes + grad_membrane, -through_spikes, None


def fire_once(h: Tensor, threshold: float | Tensor, spec: LayerSpec) -> tuple[Tensor, Tensor]:
    """The spikes for the membrane of one time step, and that membrane as it is stored."""
    if is_exporting():
        return exporting.fire_once(h, threshold, spec)
    if not isinstance(threshold, Tensor):
        threshold = h.new_full((), threshold)
    return _FireFunction.apply(h, threshold.expand_as(h), spec)  # type: ignore[no-untyped-call, no-any-return]


StepFunction = Callable[[Tensor, StateVariables, LayerSpec], tuple[Tensor, Tensor]]
"""Runs one time step: takes the current and the state, updates the state, and returns output and membrane."""


def lif_step(neuron: LIF, learned_leak: Tensor | None, learned_threshold: Tensor | None) -> StepFunction:
    """The time step of the neurons of `neuro_engine.neuron`."""
    leak = neuron.leak if learned_leak is None else learned_leak
    threshold = neuron.threshold if learned_threshold is None else learned_threshold
    drop = threshold if neuron.reset_by is None else neuron.reset_by
    gain = neuron.gain * (1 - leak) if neuron.decay_input else neuron.gain

    def step(current: Tensor, state: StateVariables, spec: LayerSpec) -> tuple[Tensor, Tensor]:
        if neuron.synapse_leak:
            current = state["i"] = current + neuron.synapse_leak * state.get("i", 0.0)
        h = gain * current + leak * state.get("v", 0.0) - state.get("late", 0.0)
        if spec.surrogate is None:  # the engines only count these neurons
            h = state["v"] = h if is_exporting() else run_neuron(h[None], replace(spec, neuron=LIF(reset="none")))[0]
            return h, h
        spikes, h = fire_once(h, threshold + neuron.adaptation * state.get("a", 0.0), spec)
        s = widen(spikes).detach() if neuron.detach_reset else widen(spikes)
        if neuron.adaptation:
            state["a"] = neuron.adaptation_leak * state.get("a", 0.0) + s
        if neuron.reset_after_leak:
            state.update(v=h, late=drop * s)
        else:
            state["v"] = h - s * drop if neuron.reset == "soft" else after_reset(h, s, neuron)
        return spikes, h

    return step


def run_steps(layer: EngineLayer, current: Tensor, step: StepFunction, *, membranes: bool = False) -> Tensor:
    """Run a layer's neurons step by step on their current (T, B, ...). Returns their output, or their membranes."""
    state, spec = layer._variables(current), layer.spec
    counted = Counted()
    frames = enumerate(apply_mask(current, layer._mask))
    outputs, potentials = zip(
        *(step(x, state, spec_at_step(spec, t, len(current), counted)) for t, x in frames), strict=True
    )
    if layer._membranes is not None:
        layer._record(torch.stack(potentials))
    return apply_mask(torch.stack(potentials if membranes else outputs), layer._mask)


def run_lif(
    layer: EngineLayer, current: Tensor, leak: Tensor | None, threshold: Tensor | None, recurrent: Tensor | None = None
) -> Tensor:
    """Run a layer's neurons on their current (T, B, ...): all steps at once if they allow it.

    Args:
        layer: the layer.
        current: the synaptic current.
        leak: a learned leak; None uses the leak of the neuron's parameters.
        threshold: a learned threshold; None uses that of the neuron's parameters.
        recurrent: weights (O, O) from the neurons' spikes to their next current.
    """
    spec, mask, stepwise = layer.spec, layer._mask, layer._stepwise or recurrent is not None
    records = layer._membranes is not None
    if not (records and torch.is_grad_enabled()) and not is_exporting():  # the kernels' membranes have no gradient
        state = None if layer._kept is None else layer._variables(current)
        if (stepwise or layer._has_more_state) and sequence.can_run(current, leak, threshold, spec):
            keep = layer._record if records else None
            spikes = sequence.run_sequence(apply_mask(current, mask), leak, threshold, recurrent, state, spec, keep)
            return apply_mask(spikes, mask)
        is_readout = spec.neuron == LIF(spec.neuron.leak, reset="none") and spec.surrogate is None
        if state is not None and is_readout and not records:
            return apply_mask(_continue_readout(apply_mask(current, mask), state, spec), mask)
    if not stepwise:
        return apply_mask(run_neuron(apply_mask(current, mask), spec, leak), mask)
    step = lif_step(layer.neuron, leak, threshold)
    return run_steps(layer, current, step if recurrent is None else _add_recurrence(step, recurrent))


def _continue_readout(current: Tensor, state: StateVariables, spec: LayerSpec) -> Tensor:
    """What is left of the last membrane is a part of the first current."""
    if state:
        current = torch.cat([current[:1] + spec.neuron.leak * state["v"], current[1:]])
    membrane = run_neuron(current, spec)
    state["v"] = membrane[-1].clone()  # the caller may change the output in place
    return membrane


def _add_recurrence(fire: StepFunction, weight: Tensor) -> StepFunction:
    def step(current: Tensor, state: StateVariables, spec: LayerSpec) -> tuple[Tensor, Tensor]:
        if "spikes" in state:
            synapse = replace(spec, analog_input=spec.neuron.max_spikes > 1, input_spikes=spec.neuron.max_spikes)
            current = current + recurrent_current(state["spikes"], weight, synapse)
        state["spikes"], membrane = fire(current, state, spec)
        return state["spikes"], membrane

    return step
