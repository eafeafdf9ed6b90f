"""Runs the stages of a converted backbone: frozen ones in one call of the integer kernel, others layer by layer.

Both ways give the same spikes and the same counts. A module takes part in the one call if it has the method
`wire(wiring, source)`, which adds its steps and returns the number of its output map.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.nn.modules.module import _global_forward_hooks, _global_forward_pre_hooks

from neuro_engine.chain_modules import is_changed
from neuro_engine.engines.forward import LayerSpec, count_neuron, count_synapse
from neuro_engine.engines.operand import Operand
from neuro_engine.example_traces import ExampleTraces
from neuro_engine.geometry import Geometry
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import is_exporting, kernels_of
from neuro_engine.kernels.integer_check import choose_instructions
from neuro_engine.kernels.native.integer import IntegerNetwork, IntegerResult, MapFormat, Operands, Step
from neuro_engine.layers import Chain, Current, MaxPool2d
from neuro_engine.layers.current import count_current
from neuro_engine.models.pretrained.convolution import ConvertedConv2d, IntegerConv2d
from neuro_engine.precision import FP16, FP32, Precision
from neuro_engine.spike_units import rounding_neuron
from neuro_engine.synapse import ConvSynapse
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace

_plan_network = lru_cache(maxsize=64)(IntegerNetwork)
_CountedLayer = tuple[int, str, bool, int, int]
"""The number of its step; and its `name`, `analog_input`, `input_spikes` and neurons' `max_spikes`."""


class StageOutput(NamedTuple):
    """A stage's spikes (T, B, C, H, W); and if asked for, the mean of each channel over blocks and places (T, B, C)."""

    maps: Tensor
    means: Tensor | None


def run_stages(stages: Sequence[nn.Module], x: Tensor, *, means: bool = False) -> list[StageOutput]:
    """The output of each stage for the input of the first. A stage's blocks are its children `block1`, `block2`, ..."""
    if stages and suits_one_call(x) and choose_instructions() is not None:
        try:
            return _run_at_once(stages, x, means)
        except NeedsLayersError:
            pass
    outputs = []
    for stage in stages:
        outputs.append(_average_blocks(stage, x) if means else StageOutput(stage(x), None))
        x = outputs[-1].maps
    return outputs


def _average_blocks(stage: nn.Module, x: Tensor) -> StageOutput:
    sums = []
    for name, layer in stage.named_children():
        x = layer(x)
        if name.startswith("block"):
            sums.append(x.sum((3, 4), dtype=torch.float32))  # whole numbers: exact in any order
    return StageOutput(x, _average(sums, x))


def _average(sums: list[Tensor], maps: Tensor) -> Tensor:
    return torch.stack(sums).sum(0) / (len(sums) * maps.shape[3] * maps.shape[4])


def suits_one_call(x: Tensor) -> bool:
    """Whether kernels may take this input of the first stage, and pass over the modules."""
    if torch.compiler.is_compiling() or is_exporting() or _global_forward_hooks or _global_forward_pre_hooks:
        return False
    is_one_step = x.dim() == 5 and len(x) == 1 and x.numel() > 0 and x.dtype in (torch.float32, torch.float16)
    learns = x.requires_grad and torch.is_grad_enabled()
    return is_one_step and not learns and kernels_of(x) is native


class NeedsLayersError(Exception):
    """One kernel call would not do what the layers do. Nothing has been computed or counted."""


class Wiring:
    """Collects the steps of the integer kernel. A map is known by its number, and 0 is the input."""

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self.operands: list[Operands | None] = []
        self.counted: dict[Trace, list[_CountedLayer]] = {}
        self.rounding: tuple[float, float] | None = None
        self.precision: Precision | None = None

    def check(self, module: nn.Module) -> None:
        """Give up if hooks expect that the module is called."""
        if is_changed(module):
            raise NeedsLayersError

    def add(self, module: Any, source: int) -> int:
        """Add the steps of any module."""
        kind = type(module)
        if kind in (IntegerConv2d, ConvertedConv2d):
            return self.convolve(module, source)
        self.check(module)
        if kind is Chain:
            for layer in module.values():
                source = self.add(layer, source)
            return source
        if kind is Current:
            return self.convolve(module.layer, source, fires=False)
        if kind is MaxPool2d:
            return self._append(Step(source, module.kernel_size, module.stride, module.padding), None)
        if "wire" not in vars(kind):
            raise NeedsLayersError
        return module.wire(self, source)  # type: ignore[no-any-return]

    def add_stages(self, stages: Sequence[nn.Module]) -> tuple[list[int], list[list[int]]]:
        """Add all steps. Returns the output of each stage, and those of its blocks."""
        last = 0
        ends = []
        blocks: list[list[int]] = []
        for stage in stages:
            self.check(stage)
            if type(stage) is not Chain:
                raise NeedsLayersError
            blocks.append([])
            for name, layer in stage.items():
                last = self.add(layer, last)
                if name.startswith("block"):
                    blocks[-1].append(last)
            ends.append(last)
        return ends, blocks

    def round_input(self, source: int, unit: float, limit: float) -> int:
        """Round the network's input to multiples of `unit`, a power of two, of at most the magnitude `limit`."""
        if self.steps or self.rounding:
            raise NeedsLayersError
        self.rounding = unit, limit
        return source

    def sum_windows(self, source: int, divisor: int) -> int:
        """Add the sums of 2x2 windows, divided and rounded."""
        return self._append(Step(source, 2, 2, 0, divisor=divisor), None)

    def convolve(
        self, layer: Any, source: int, skip: int | None = None, factors: Tensor | None = None, *, fires: bool = True
    ) -> int:
        """Add a layer. Its current also gets the map `skip`: a current, or spikes times `factors`."""
        self.check(layer)
        if type(layer) is not IntegerConv2d or (weights := layer.integers) is None or layer._watched:
            raise NeedsLayersError
        bias, neuron, synapse = layer._parameters["bias"], layer.neuron, layer.synapse
        self.precision = self.precision or layer.precision
        if layer._mask is not None or bias is None or (bias.requires_grad and torch.is_grad_enabled()):
            raise NeedsLayersError
        if (layer.precision, neuron) != (self.precision, rounding_neuron(neuron.max_spikes)):
            raise NeedsLayersError
        channels, _, side, _ = weights.shape
        max_spikes = neuron.max_spikes if fires else 0
        if layer.trace is not None:
            counted = len(self.steps), layer.name, layer.analog_input, layer.input_spikes, neuron.max_spikes
            self.counted.setdefault(layer.trace, []).append(counted)
        step = Step(source, side, synapse.stride, synapse.padding, channels, weights.is_wide, max_spikes, skip)
        return self._append(step, Operands(weights, bias, factors))

    def _append(self, step: Step, operands: Operands | None) -> int:
        self.steps.append(step)
        self.operands.append(operands)
        return len(self.steps)


def _run_at_once(stages: Sequence[nn.Module], x: Tensor, means: bool) -> list[StageOutput]:
    wiring = Wiring()
    ends, blocks = wiring.add_stages(stages)
    if wiring.precision is None or wiring.precision not in (FP16, FP32):
        raise NeedsLayersError
    whole, limit, unit = _read_input(wiring, x[0].detach())
    counts = bool(wiring.counted)
    try:
        network = _plan_network(tuple(wiring.steps), MapFormat(tuple(whole.shape), limit), unit)  # type: ignore[arg-type]
        summed = [n for stage in blocks for n in stage] if means else []
        result = network.run(whole, wiring.operands, wiring.precision.storage, ends, summed, counts=counts)
    except ValueError:  # the layers say better what is wrong
        raise NeedsLayersError from None
    for trace, layers in wiring.counted.items():
        _record_counts(trace, network, tuple(layers), result)
    return [
        StageOutput(result.maps[end], _average([result.sums[n] for n in numbers], result.maps[end]) if means else None)
        for end, numbers in zip(ends, blocks, strict=True)
    ]


def _record_counts(
    trace: Trace, network: IntegerNetwork, layers: tuple[_CountedLayer, ...], result: IntegerResult
) -> None:
    parts = [(trace, result.counts)]
    if isinstance(trace, ExampleTraces):
        (_, *shape), limit = network.formats[0]
        network = _plan_network(network.steps, MapFormat((1, *shape), limit), network.unit)  # type: ignore[arg-type]
        parts = list(zip(trace.examples, result.image_counts, strict=True))
    for own, counts in parts:
        own.record_later(StepRecorder(network, layers), [number for layer in layers for number in counts[layer[0]]])


def _read_input(wiring: Wiring, x: Tensor) -> tuple[Tensor, int, float]:
    """The input as whole numbers, their limit, and the value of 1."""
    if wiring.rounding:
        unit, largest = wiring.rounding
        whole, limit = x.float().clamp(-largest, largest).div_(unit).round_(), round(largest / unit)
        fits = not math.isnan(whole.sum())
    else:
        unit, limit = 1.0, next(filter(None, wiring.operands)).weights.limit
        whole = x.clamp(0, limit).round_()
        fits = torch.equal(whole, x)
    if not fits:
        raise NeedsLayersError
    return whole, limit, unit


@dataclass(frozen=True, slots=True)
class StepRecorder:
    """Records layers from the kernel's three counts for each. It is equal for equal calls, so a trace can add those."""

    network: IntegerNetwork
    layers: tuple[_CountedLayer, ...]

    def __call__(self, trace: Trace, numbers: Sequence[int]) -> None:
        for n, layer in enumerate(self.layers):
            _count_layer(trace, self.network, layer, *numbers[3 * n : 3 * n + 3])


def _count_layer(
    trace: Trace, network: IntegerNetwork, layer: _CountedLayer, events: int, connections: int, fired: int
) -> None:
    """Record what the float engines record for this layer, as one count. Adding its parts takes longer."""
    n, name, analog_input, input_spikes, max_spikes = layer
    fixed, geometry = _count_shapes(network, n, analog_input, input_spikes, max_spikes)
    ops, fires = connections * geometry.out_channels, bool(fixed.neuron_updates)
    count = EngineCount(
        fixed.dense_ops, ops, fixed.multiplies, fixed.neuron_updates,
        _set_nonzeros(fixed.reads, TensorClass.INPUT if analog_input else TensorClass.SPIKES, events),
        _set_nonzeros(fixed.writes, TensorClass.SPIKES, fired) if fires else fixed.writes,
        (ops,), (fired,) if fires else (),
    )  # fmt: skip
    trace.record(name, Engine.FP, count)
    trace.describe(name, geometry)


def _set_nonzeros(
    counts: Mapping[TensorClass, TensorCount], kind: TensorClass, nonzeros: int
) -> dict[TensorClass, TensorCount]:
    return {**counts, kind: TensorCount(counts[kind].elements, nonzeros, counts[kind].bytes)}


@lru_cache(maxsize=1024)
def _count_shapes(
    network: IntegerNetwork, n: int, analog_input: bool, input_spikes: int, max_spikes: int
) -> tuple[EngineCount, Geometry]:
    """What the float engines record for a step if all its inputs and outputs are 0."""
    step, trace = network.steps[n], Trace()
    shape, synapse = torch.Size(network.formats[step.source].shape), ConvSynapse(step.stride, step.padding)
    spec = LayerSpec("", synapse, rounding_neuron(max_spikes), None, analog_input, trace, input_spikes=input_spikes)
    weight = torch.empty(step.channels, shape[1], step.side, step.side, device="meta")
    current = torch.empty(1, *network.formats[n + 1].shape, device="meta")
    if step.skip is not None:
        count_current(trace, "", current, read=True)
    count_synapse(Operand(torch.Size((1, *shape)), shape, 0, constant=False), weight, spec, ((0,), (0,)))
    if step.max_spikes:
        count_neuron(current.numel(), (0,), spec)
    else:
        count_current(trace, "", current, read=False)
    return trace.count("", Engine.FP), trace.geometry[""]
