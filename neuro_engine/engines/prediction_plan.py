"""Plans a prediction in one kernel call: the stages for an input's shape, and the counts of their numbers."""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

import torch

from neuro_engine.engines.forward import LayerSpec, count_neuron, count_readout, count_synapse
from neuro_engine.engines.operand import Operand
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.engines.sequence import describe_recurrent
from neuro_engine.kernels import native
from neuro_engine.kernels.native import Steps
from neuro_engine.kernels.native.chain import NUMBERS_PER_STEP, ChainStage, KernelChain, StageKind
from neuro_engine.kernels.native.sequence import sequence_struct
from neuro_engine.neuron import LIF
from neuro_engine.precision import FP16, FP32, Precision
from neuro_engine.surrogate import Surrogate, triangle
from neuro_engine.synapse import Synapse
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace


class LayerSettings(NamedTuple):
    """A layer or the readout. `axes` are those of its input after time and batch; the rest is as in `LayerSpec`."""

    name: str
    synapse: Synapse
    neuron: LIF
    surrogate: Surrogate | None
    analog_input: bool
    precision: Precision
    input_spikes: int
    weight_shape: torch.Size
    axes: int
    is_recurrent: bool


class PoolSettings(NamedTuple):
    """A pool over square windows. It divides their sum by `divisor`; with 0, it takes their maximum.

    With one of `sides`, it pools a sequence.
    """

    side: int
    stride: int
    padding: int
    divisor: int
    sides: int = 2


class GlobalPoolSettings(NamedTuple):
    """The mean over all pixels."""

    keepdim: bool


class FlattenSettings(NamedTuple):
    """All features on one axis."""


Settings = LayerSettings | PoolSettings | GlobalPoolSettings | FlattenSettings
_Planned = tuple[ChainStage, tuple[int, ...]]
"""A stage, and the axes of its output after time and batch."""


class PredictionPlan:
    """The kernels of a chain for inputs of one shape.

    Args:
        kernels: the stages.
        silent: what the layers count if all inputs are 0 and no neuron fires.
        steps: time steps of the input.
    """

    def __init__(self, kernels: KernelChain, silent: Sequence[Trace], steps: int) -> None:
        self.kernels = kernels
        self.neuron_updates = sum(count.neuron_updates for trace in silent for _, _, count in trace)
        self._steps = steps
        self._layers = [[(name, count, trace.geometry[name]) for name, _, count in trace] for trace in silent]

    def record(self, trace: Trace, numbers: Sequence[int]) -> None:
        """Record FP from the numbers of the kernels."""
        steps = self._steps
        for index, ((name, silent, geometry), *recurrent) in enumerate(self._layers):
            start = index * NUMBERS_PER_STEP * steps
            events = sum(numbers[start : start + steps])
            ops = tuple(numbers[start + steps : start + steps + len(silent.step_ops)])
            fired = tuple(numbers[start + 2 * steps : start + 2 * steps + len(silent.step_events)])
            trace.record(name, Engine.FP, _fill_in(silent, events, ops, fired))
            trace.describe(name, geometry)
            for loop, silent_loop, loop_geometry in recurrent:  # it reads the spikes of the step before
                channels = loop_geometry.out_channels
                ops = (0, *[n * channels for n in fired[:-1]])
                trace.record(loop, Engine.FP, _fill_in(silent_loop, sum(fired[:-1]), ops, ()))
                trace.describe(loop, loop_geometry)


def _fill_in(silent: EngineCount, events: int, ops: Steps, fired: Steps) -> EngineCount:
    """The count of a layer with these non-zero inputs, operations and spikes."""
    reads = dict(silent.reads)
    kind = TensorClass.INPUT if silent.multiplies else TensorClass.SPIKES
    reads[kind] = TensorCount(reads[kind].elements, events, reads[kind].bytes)
    writes = dict(silent.writes)
    if spikes := writes.get(TensorClass.SPIKES):
        writes[TensorClass.SPIKES] = TensorCount(spikes.elements, sum(fired), spikes.bytes)
    return EngineCount(silent.dense_ops, sum(ops), silent.multiplies, silent.neuron_updates, reads, writes, ops, fired)


@lru_cache(maxsize=64)
def plan_prediction(settings: tuple[Settings, ...], input_shape: torch.Size, constant: bool) -> PredictionPlan | None:
    """None if the kernels cannot run these modules, or if an input (T, B, ...) of this shape does not fit them."""
    weighted = [part for part in settings if isinstance(part, LayerSettings)]
    if len(weighted) < 2 or weighted[-1] is not settings[-1] or weighted[-1].axes != 1:
        return None
    has_inner_readout = any(part.surrogate is None for part in weighted[:-1])
    if has_inner_readout or {part.precision for part in weighted} not in ({FP16}, {FP32}):
        return None
    steps, batch = input_shape[:2]
    features = tuple(input_shape[2:])
    stages: list[ChainStage] = []
    silent: list[Trace] = []
    for part in settings:
        if isinstance(part, FlattenSettings):
            channels, pixels = features[0], math.prod(features[1:])
            if stages and pixels > 1:  # the input has torch's order already
                geometry = native.Geometry(steps * batch, 1, pixels, channels, 1, pixels, channels)
                stages.append(ChainStage(StageKind.FLATTEN, geometry))
            features = (channels * pixels,)
            continue
        if isinstance(part, LayerSettings):
            silent.append(Trace())
            planned = _plan_layer(part, (steps, batch, *features), constant and not stages, silent[-1])
        elif stages and stages[-1].kind != StageKind.MEAN_POOL:
            planned = _plan_pool(part, steps * batch, features)
        else:  # torch pools these values before they are rounded
            return None
        if planned is None:
            return None
        stage, features = planned
        stages.append(stage)
    return PredictionPlan(KernelChain(stages, weighted[0].precision.storage), silent, steps)


def _plan_pool(pool: PoolSettings | GlobalPoolSettings, images: int, features: tuple[int, ...]) -> _Planned | None:
    sides = pool.sides if isinstance(pool, PoolSettings) else 2
    if len(features) != 1 + sides:
        return None
    c, h, w = features if sides == 2 else (features[0], 1, features[1])
    if isinstance(pool, GlobalPoolSettings):
        stage = ChainStage(StageKind.MEAN_POOL, native.Geometry(images, h, w, c, 1, 1, c, h, w, 1), divisor=h * w)
        return stage, (c, 1, 1) if pool.keepdim else (c,)
    window = pool.side if sides == 2 else 1, pool.side
    oh, ow = ((side + 2 * pool.padding - k) // pool.stride + 1 for side, k in zip((h, w), window, strict=True))
    if min(oh, ow) < 1:
        return None
    geometry = native.Geometry(images, h, w, c, oh, ow, c, *window, pool.stride, pool.padding)
    kind = StageKind.MEAN_POOL if pool.divisor else StageKind.POOL
    return ChainStage(kind, geometry, divisor=pool.divisor), (c, oh, ow) if sides == 2 else (c, ow)


def _plan_layer(layer: LayerSettings, shape: tuple[int, ...], constant: bool, silent: Trace) -> _Planned | None:
    """The stage for an input (T, B, ...). Its counts without events are recorded in `silent`."""
    synapse, neuron, weight_shape = layer.synapse, layer.neuron, layer.weight_shape
    steps, batch, *features = shape
    if len(features) != layer.axes or features[0] != weight_shape[1] * synapse.groups or not _is_supported(layer):
        return None
    if layer.axes == 2:  # a sequence is a map of one row
        features.insert(1, 1)
    repeats = steps if constant else 1
    folded = torch.Size((steps // repeats * batch, *features))
    _, channels, *sides = output = synapse.output_shape(folded, weight_shape)
    if min(output) < 1:
        return None
    plan = plan_synapse(synapse, folded, weight_shape)
    neurons = steps, batch * math.prod(sides), channels
    stage = ChainStage(
        StageKind.LAYER if layer.surrogate else StageKind.READOUT,
        plan.forward,
        sequence_struct(neuron, triangle(), layer.precision.storage, neurons),  # a prediction needs no surrogate
        steps=steps // repeats,
        repeats=repeats,
        is_depthwise=not synapse.plain,
        dilation=getattr(synapse, "dilation", 1),
    )
    stage.set_fan_out(*plan.forward_partners)
    _count_silence(layer, Operand(torch.Size((steps, batch, *features)), folded, 0, constant), neurons, silent)
    return stage, (channels, sides[1]) if layer.axes == 2 else (channels, *sides)


def _is_supported(layer: LayerSettings) -> bool:
    is_depthwise = layer.weight_shape[:2] == (layer.synapse.groups, 1)
    if layer.surrogate is None:
        return layer.neuron == LIF(layer.neuron.leak, layer.neuron.gain, reset="none")
    return (layer.synapse.plain or is_depthwise) and native.supports_sequence(layer.neuron, layer.surrogate)


def _count_silence(layer: LayerSettings, operand: Operand, neurons: tuple[int, int, int], trace: Trace) -> None:
    steps, pixels, channels = neurons
    spec = LayerSpec(*layer[:5], trace=trace, precision=layer.precision, input_spikes=layer.input_spikes)
    count_synapse(operand, torch.empty(layer.weight_shape, device="meta"), spec, [(0,) * operand.steps] * 2)
    if layer.surrogate is None:
        count_readout(math.prod(neurons), spec)
        return
    count_neuron(math.prod(neurons), (0,) * steps, spec)
    if layer.is_recurrent and (before := steps - 1):
        spikes = Operand(torch.Size((before, pixels, channels)), torch.Size((before * pixels, channels)), 0, False)
        weight = torch.empty(channels, channels, device="meta")
        count_synapse(spikes, weight, describe_recurrent(spec, steps, before), [(0,) * before] * 2)
