"""The BP engine: the error of the neuron, then that of the synapse, for t = T..1.

    dI[t] = gain dh[t]                 (`neuro_engine.neuron.fire_backward` computes dh)
    eps_in[t] = W^T * dI[t]            the only operation of the chip with two 16-bit operands

Zeros of dI are skipped. The first layer of a network has no layer below that needs eps_in, so it computes only the
neuron's part. Gradient and error are stored.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import torch
from torch import Tensor

from neuro_engine.engines import dispatch
from neuro_engine.engines.counting import backward_counts
from neuro_engine.engines.forward import LayerSpec, integrates_native, runs_native
from neuro_engine.engines.operand import Operand, is_constant
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.engines.storage import round_steps, to_storage
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.kernels.native import Steps
from neuro_engine.neuron import fire_backward, integrate_backward
from neuro_engine.synapse import count_nonzeros
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount


@dataclass(frozen=True, slots=True)
class CurrentGradient:
    """The gradient of a layer's current, which BP and WG share.

    Attributes:
        folded: the gradient (N, O, ...) as it is stored, with one time step if the current is the same at all steps.
        steps: its time steps.
        counts: number of non-zeros at each position (N, ...) int32, if the neuron's part counted them.
        sums: sum for each output channel (O,), if the neuron's part computed it.
        repeats: True if it is the same at all time steps.
    """

    folded: Tensor
    steps: int
    counts: Tensor | None = None
    sums: Tensor | None = None
    repeats: bool = False

    def by_position(self, groups: int) -> Tensor:
        """Number of non-zeros at each position, by group of channels: (N, G, ...) int32."""
        if self.counts is not None and groups == 1:
            return self.counts.unsqueeze(1)
        return count_nonzeros(self.folded, groups)

    def density(self) -> float:
        """Fraction that is not zero; 0.0 if the gradient is empty, 1.0 on a GPU, which multiplies everything."""
        if not self.folded.is_cpu:
            return 1.0
        elements = self.folded.numel()
        total = self.counts.sum() if self.counts is not None else torch.count_nonzero(self.folded)
        return int(total) / elements if elements else 0.0


def fold_gradient(grad_current: Tensor, spec: LayerSpec, *, constant: bool) -> CurrentGradient:
    """The gradient of a current (T, B, ...) as the engines use it: rounded, and summed over time if it is constant."""
    if constant:
        grad_current = grad_current.sum(0, keepdim=True)
    if grad_current.dtype == torch.float32 and not spec.precision.stochastic:
        grad_current = round_steps(grad_current, spec.precision.storage)
    folded = to_storage(grad_current.flatten(0, 1), spec.precision)
    kernels = kernels_of(folded)
    if kernels is None or folded.dim() not in (2, 4) or folded.dtype == torch.float64:
        return CurrentGradient(folded, grad_current.shape[0])
    return CurrentGradient(folded, grad_current.shape[0], kernels.pack(folded)[1])


def neuron_backward(
    grad_output: Tensor, membrane: Tensor, spec: LayerSpec, leak: Tensor | None = None, *, constant: bool = False
) -> tuple[CurrentGradient, Tensor | None]:
    """The neuron's part of BP.

    Args:
        grad_output: dL/doutput (T, B, ...).
        membrane: h as FP stored it (T, B, ...).
        spec: the layer.
        leak: the learned leak that FP used, or None.
        constant: True if the current was the same at all steps. Its gradient is then summed over them.

    Returns:
        dL/dI, and dL/dleak if the leak is learned.
    """
    steps, batch = membrane.shape[:2]
    if spec.trace is not None:
        count_membrane(membrane, spec)
    kernels = kernels_of(membrane)
    if kernels is not None and runs_native(membrane, spec) and not spec.precision.stochastic:
        folded, sums, counts = kernels.neuron_backward(
            grad_output.flatten(0, 1), membrane.flatten(0, 1), steps, spec.neuron, spec.surrogate, constant=constant
        )
        return CurrentGradient(folded, folded.shape[0] // batch, counts, sums[0].to(torch.float32)), None
    if spec.surrogate is None and integrates_native(grad_output, spec, leak):
        grad_current, grad_leak = native.integrate(grad_output, spec.neuron, backward=True), None
    elif spec.surrogate is None:
        grad_current, grad_leak = integrate_backward(grad_output, membrane, spec.neuron, leak)
    else:
        grad_current, grad_leak = fire_backward(grad_output, membrane, spec.neuron, spec.surrogate, leak)
    repeats = not constant and is_constant(grad_output) and leak is None and _keeps_steps_apart(spec)
    return replace(fold_gradient(grad_current, spec, constant=constant), repeats=repeats), grad_leak


def _keeps_steps_apart(spec: LayerSpec) -> bool:
    """True for a readout without memory, whose equal gradients stay equal when they are stored."""
    remembers = spec.neuron.leak or spec.neuron.synapse_leak
    return spec.surrogate is None and not remembers and not spec.precision.stochastic


def count_membrane(membrane: Tensor, spec: LayerSpec) -> None:
    """Record the neuron's part of BP in the trace."""
    assert spec.trace is not None
    elements = membrane.numel()
    reads = {TensorClass.MEMBRANE: TensorCount.values(elements, elements)}
    spec.trace.record(spec.name, Engine.BP, EngineCount(multiplies=True, neuron_updates=elements, reads=reads))


def synapse_backward(
    grad: CurrentGradient, weight: Tensor, operand: Operand, spec: LayerSpec, *, propagate: bool
) -> Tensor | None:
    """The synapse's part of BP.

    Args:
        grad: dL/dI.
        weight: the weights of the synapse, as they are stored.
        operand: the layer's input.
        spec: the layer.
        propagate: True if the layer below needs its gradient.

    Returns:
        dL/dinput (T, B, ...) or None.
    """
    if spec.trace is not None:
        counts = grad.by_position(1)
        counted = backward_counts(spec.synapse, counts, grad.steps, operand.folded_shape, weight.shape)
        shapes = grad.folded.numel(), weight, operand.without_tensors(), spec
        spec.record_when_known(
            Engine.BP, counted, lambda step_counts: count_synapse_backward(step_counts, *shapes, propagate=propagate)
        )
    if not propagate:
        return None
    folded, shape = grad.folded, operand.folded_shape
    if grad.repeats:  # one step has the error of all
        folded, shape = folded[: operand.shape[1]], operand.shape[1:]
    error = dispatch.input_gradient(folded, grad.density(), weight, shape, spec.synapse, spec.precision)
    return error.expand(operand.shape) if grad.repeats else error.view(operand.shape)


def count_synapse_backward(
    counted: Sequence[Steps], elements: int, weight: Tensor, operand: Operand, spec: LayerSpec, *, propagate: bool
) -> None:
    """Record the synapse's part of BP in the trace.

    Args:
        counted: the non-zero values of the gradient, and their operations, at each time step.
        elements: number of all its values.
        weight: as in `synapse_backward`.
        operand: as in `synapse_backward`.
        spec: the layer.
        propagate: as in `synapse_backward`.
    """
    assert spec.trace is not None
    events, ops = counted
    gradient = TensorCount.sparse(elements, sum(events))
    if not propagate:  # only WG needs the gradient: it stays in the buffer that BP and WG share
        gradient = TensorCount(elements, gradient.nonzeros, bytes=0)
        count = EngineCount(multiplies=True, step_events=events, writes={TensorClass.GRADIENT: gradient})
        spec.trace.record(spec.name, Engine.BP, count)
        return
    weights = TensorCount.values(weight.numel(), weight.numel())
    count = EngineCount(
        dense_ops=plan_synapse(spec.synapse, operand.folded_shape, weight.shape).dense_ops,
        executed_ops=sum(ops),
        step_ops=ops,
        step_events=events,
        multiplies=True,
        reads={TensorClass.WEIGHTS: weights, TensorClass.GRADIENT: gradient},
        writes={TensorClass.GRADIENT: gradient},
    )
    spec.trace.record(spec.name, Engine.BP, count)
