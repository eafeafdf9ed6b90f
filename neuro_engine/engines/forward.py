"""FP engine: synaptic current, then the neuron, for t = 1..T.

    I[t] = W * s_in[t] + b
    h[t] = leak v[t-1] + gain I[t];  s[t] = 1(h[t] >= threshold);  v[t] = reset(h[t], s[t])

If the input is spikes, a synaptic operation selects a weight and adds it, without a multiplication. The analog input of
a first layer needs multiplications. Input, weights, membrane and spikes are stored. The current is not stored: it stays
in the accumulators, in binary32.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial

import torch
from torch import Tensor

from neuro_engine.engines import dispatch
from neuro_engine.engines.counting import StepCounts, forward_counts, read_counts
from neuro_engine.engines.deferred import DeferredReads
from neuro_engine.engines.operand import Operand, is_constant, read_operand
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.geometry import Geometry
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import as_on_gpu, kernels_of
from neuro_engine.kernels.native import Steps
from neuro_engine.neuron import LIF, fire, integrate
from neuro_engine.precision import FP32, Precision
from neuro_engine.surrogate import Surrogate
from neuro_engine.synapse import ConvTransposeSynapse, Synapse
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace


@dataclass(frozen=True, slots=True)
class LayerSpec:
    """Parameters of a layer for the engines, without its tensors.

    Attributes:
        name: the layer's name in the trace.
        synapse: the linear map.
        neuron: the neuron.
        surrogate: the surrogate gradient of the spike. None makes the layer a readout, whose output is the membrane.
        analog_input: True if the input is not spikes.
        trace: the trace to count into, or None.
        precision: the number format of stored values.
        deferred: where numbers on a GPU wait until the end of the training step. None: the host reads each at once.
        input_spikes: most spikes of an input in a step; 1 also for values.
    """

    name: str
    synapse: Synapse
    neuron: LIF
    surrogate: Surrogate | None
    analog_input: bool = False
    trace: Trace | None = None
    precision: Precision = FP32
    deferred: DeferredReads | None = None
    input_spikes: int = 1

    def record_when_known(
        self, engine: Engine, numbers: Sequence[StepCounts], record: Callable[[Sequence[Steps]], None]
    ) -> None:
        """Call `record` with the numbers that an engine counted, at once or when the host reads `deferred`."""
        if known := [steps for steps in numbers if not isinstance(steps, Tensor)]:
            record(known)
            return
        assert self.trace is not None
        self.trace.record(self.name, engine, EngineCount())  # keeps the order in which the layers ran
        deferred = self.deferred or DeferredReads()
        deferred.add([steps for steps in numbers if isinstance(steps, Tensor)], record)
        if self.deferred is None:
            deferred.read()


def synapse_forward(
    x: Tensor,
    weight: Tensor,
    bias: Tensor | None,
    spec: LayerSpec,
    dtype: torch.dtype = torch.float32,
    rows: Tensor | None = None,
) -> tuple[Tensor, Operand]:
    """The synapse's part of FP.

    Args:
        x: input spikes or values (T, B, ...). If it is expanded over T, the current is computed once.
        weight: the weights of the synapse, as they are stored.
        bias: a current that is added at each step, one value per output channel.
        spec: the layer.
        dtype: type of the current; float64 weights give float64.
        rows: the weights as the event-driven kernels read them, if they are prepared.

    Returns:
        The synaptic current (T, B, ...), and the input as BP and WG need it.
    """
    operand = read_operand(x, spec.precision)
    folded = dispatch.current(operand, weight, bias, spec.synapse, spec.precision, dtype, rows)
    if spec.trace is not None:
        count_synapse(operand, weight, spec)
    return unfold_current(folded, operand), operand


def unfold_current(folded: Tensor, operand: Operand) -> Tensor:
    """The current (T, B, ...) of all time steps, from that of a stored input (N, ...)."""
    current = folded.view(operand.steps, operand.shape[1], *folded.shape[1:])
    return current.expand(operand.shape[0], *current.shape[1:]) if operand.constant else current


def neuron_forward(
    current: Tensor, spec: LayerSpec, leak: Tensor | None = None, bias: Tensor | None = None
) -> tuple[Tensor, Tensor]:
    """The neuron's part of FP.

    Args:
        current: synaptic current (T, B, ...).
        spec: the layer.
        leak: a learned leak, one number; None uses the leak of the neuron's parameters.
        bias: added to each channel of the current. Only the kernels for GPUs do this; see `adds_bias`.

    Returns:
        The output (T, B, ...) and the membrane before the reset, which BP needs, both as they are stored. The output of
        a readout is not rounded, because it leaves the chip.
    """
    if spec.surrogate is None:
        is_native = integrates_native(current, spec, leak)
        output = native.integrate(current, spec.neuron) if is_native else integrate(current, spec.neuron, leak)
        if spec.trace is not None:
            count_readout(output.numel(), spec)
        return output, output
    output, membrane, fired = _fire(current, spec, spec.surrogate, leak, bias)
    if spec.trace is not None:
        elements = output.numel()
        spec.record_when_known(
            Engine.FP, [read_counts(fired)], lambda step_counts: count_neuron(elements, step_counts[0], spec)
        )
    return output, membrane


def runs_native(x: Tensor, spec: LayerSpec) -> bool:
    """True if kernels can run the neuron's part of a layer, for tensors shaped like `x`."""
    return (
        kernels_of(x) is not None
        and native.supports(spec.neuron, spec.surrogate, gpu=as_on_gpu(x))
        and x.dtype != torch.float64
        and x.dim() in (3, 5)
    )


def integrates_native(x: Tensor, spec: LayerSpec, leak: Tensor | None) -> bool:
    """True if a kernel can run the neurons of a readout, for tensors like `x`."""
    plain = leak is None and not spec.neuron.synapse_leak and not spec.neuron.decay_input
    return plain and x.dtype == torch.float32 and x.dim() == 3 and kernels_of(x) is native


def adds_bias(x: Tensor, weight: Tensor, spec: LayerSpec) -> bool:
    """True if the neurons' kernel adds the bias. On a GPU, the synapse would need another pass over the current."""
    return as_on_gpu(x) and weight.dtype == spec.precision.storage and runs_native(x, spec)


def _fire(
    current: Tensor, spec: LayerSpec, surrogate: Surrogate, leak: Tensor | None, bias: Tensor | None
) -> tuple[Tensor, Tensor, Tensor]:
    """Spikes, membrane, and the number of neurons that fired at each step."""
    steps, batch = current.shape[:2]
    kernels = kernels_of(current)
    if kernels is not None and runs_native(current, spec):
        constant = is_constant(current)
        folded = (current[:1] if constant else current).flatten(0, 1)
        spikes, membrane, fired = kernels.neuron_forward(
            folded, steps, spec.neuron, surrogate, spec.precision.storage, constant=constant, shift=bias
        )
        return spikes.unflatten(0, (steps, batch)), membrane.unflatten(0, (steps, batch)), fired
    storage = current.dtype if current.dtype == torch.float64 else spec.precision.storage
    spikes, membrane = fire(current, spec.neuron, leak, storage)
    fired = spikes != 0 if spec.neuron.max_spikes > 1 else spikes
    return spikes, membrane, fired.flatten(1).sum(1, dtype=torch.float64).to(torch.int64)


def input_count(operand: Operand, nonzeros: int, spec: LayerSpec) -> dict[TensorClass, TensorCount]:
    """Size of the layer's input, as FP and WG read it."""
    elements = operand.folded_shape.numel()
    if spec.analog_input:
        return {TensorClass.INPUT: TensorCount.values(elements, nonzeros)}
    return {TensorClass.SPIKES: TensorCount.bitmap(elements, nonzeros)}


def count_synapse(
    operand: Operand, weight: Tensor, spec: LayerSpec, step_counts: Sequence[Steps] | None = None
) -> None:
    """Record the synapse's part of FP in the trace, from the events and operations at each step if they are known."""
    assert spec.trace is not None
    if spec.analog_input and operand.values is not None:
        is_integer = spec.input_spikes > 1
        spec.trace.inspect_input(spec.name, operand.values, is_constant=operand.constant, has_integer_spikes=is_integer)
    if step_counts is None:
        numbers = forward_counts(spec.synapse, operand, weight.shape)
        spec.record_when_known(Engine.FP, numbers, partial(count_synapse, operand.without_tensors(), weight, spec))
        return
    events, ops = step_counts
    weights = TensorCount.values(weight.numel(), weight.numel())
    count = EngineCount(
        dense_ops=plan_synapse(spec.synapse, operand.folded_shape, weight.shape).dense_ops,
        executed_ops=sum(ops),
        step_ops=ops,
        multiplies=spec.analog_input,
        reads={**input_count(operand, sum(events), spec), TensorClass.WEIGHTS: weights},
    )
    spec.trace.record(spec.name, Engine.FP, count)
    spikes = spec.input_spikes, spec.neuron.max_spikes
    spec.trace.describe(spec.name, _geometry(spec.synapse, operand.shape, operand.constant, weight.shape, spikes))


@lru_cache(maxsize=1024)
def _geometry(
    synapse: Synapse, input_shape: torch.Size, constant: bool, weight_shape: torch.Size, spikes: tuple[int, int]
) -> Geometry:
    """The layer's shape for the cost model, from that of its input (T, B, ...)."""
    shape = input_shape[1:]
    out = synapse.output_shape(shape, weight_shape)
    return Geometry(
        in_channels=shape[1],
        out_channels=out[1],
        in_size=_map_size(shape),
        out_size=_map_size(out),
        kernel=(weight_shape[2], weight_shape[3]) if len(weight_shape) == 4 else (1, 1),
        groups=synapse.groups,
        steps=input_shape[0],
        transposed=isinstance(synapse, ConvTransposeSynapse),
        static=constant,
        input_spikes=spikes[0],
        output_spikes=spikes[1],
    )


def _map_size(shape: torch.Size) -> tuple[int, int]:
    return (shape[2], shape[3]) if len(shape) == 4 else (1, 1)


def count_neuron(elements: int, fired: Steps, spec: LayerSpec) -> None:
    """Record the neuron's part of FP in the trace, from its numbers of outputs and of those that fired, by step."""
    assert spec.trace is not None
    stored = TensorCount.values if spec.neuron.max_spikes > 1 else TensorCount.bitmap
    writes = {
        TensorClass.MEMBRANE: TensorCount.values(elements, elements),
        TensorClass.SPIKES: stored(elements, sum(fired)),
    }
    spec.trace.record(spec.name, Engine.FP, EngineCount(neuron_updates=elements, step_events=fired, writes=writes))


def count_readout(elements: int, spec: LayerSpec) -> None:
    """Record the neuron's part of FP for a readout with so many outputs."""
    assert spec.trace is not None
    writes = {TensorClass.MEMBRANE: TensorCount.values(elements, elements)}
    spec.trace.record(spec.name, Engine.FP, EngineCount(neuron_updates=elements, writes=writes))
