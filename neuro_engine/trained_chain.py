"""Trains a small chain of layers with one kernel call for each direction, and one node of autograd.

Python's share of each layer would take longer than its kernels. The equations and the counts are those of the layers.
The last bits differ where those would let torch compute.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine import layers
from neuro_engine.engines.backward import count_membrane, count_synapse_backward
from neuro_engine.engines.forward import LayerSpec, count_neuron, count_readout, count_synapse
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.operand import Operand, is_constant
from neuro_engine.engines.prepared import forget_weights
from neuro_engine.engines.sequence import describe_recurrent
from neuro_engine.engines.weight_gradient import count_weights
from neuro_engine.engines.whole_layer import find_layer
from neuro_engine.kernels import native
from neuro_engine.kernels.crossover import SCATTER, find_limit, read_setting
from neuro_engine.kernels.native import training
from neuro_engine.kernels.native.chain import StageKind
from neuro_engine.kernels.native.sequence import sequence_struct
from neuro_engine.kernels.native.training import LEARNED, ForwardPass, SynapseCounts, TrainingChain, TrainingStage
from neuro_engine.layers.norms import EPSILON, BatchNorm, Norm, WeightNorm
from neuro_engine.layers.shaping import JoinSteps
from neuro_engine.neuron import LIF
from neuro_engine.plain_chain import INPUT_AXES, is_changed, list_plain_modules
from neuro_engine.precision import FP16, FP32
from neuro_engine.trace import Trace, batch_norm_passes

MAX_VALUES, MAX_WEIGHTS = 1 << 22, 1 << 23
"""Of all outputs, and all weights. In a larger step Python hardly counts, and the layers need less memory."""
_POOLS = {layers.MaxPool2d: StageKind.POOL, layers.AvgPool2d: StageKind.MEAN_POOL}
_RESHAPINGS = {layers.Flatten: StageKind.FLATTEN, JoinSteps: StageKind.JOIN_STEPS}
_NORMS = {Norm: training.NO_NORM, WeightNorm: training.WEIGHT_NORM, BatchNorm: training.BATCH_NORM}


class _LayerSettings(NamedTuple):
    spec: LayerSpec
    axes: int
    norm: tuple[int, float, float]
    """Its kind, and the factor and momentum of a batch norm."""
    shapes: tuple[torch.Size | None, ...]
    """Of `training.TENSORS`."""


_Settings = _LayerSettings | tuple[StageKind, int]
"""Of a module. The number is the side of a pool's window; 0 flattens."""


def train_at_once(chain: layers.Chain, x: Tensor) -> Tensor | None:
    """The differentiable output for an input (T, B, ...); None if the layers must run one by one."""
    modules = list_plain_modules(chain, x)
    if not modules or x.requires_grad or type(modules[-1]) is not layers.Readout:
        return None
    trace, learned, buffers = modules[-1].trace, list[Tensor](), list[Tensor]()
    settings = tuple([_read_settings(module, trace, learned, buffers) for module in modules])
    if None in settings or not all(p.requires_grad for p in learned):
        return None
    constant = is_constant(x)
    if not all(map(training.is_readable, learned + buffers)):
        return None
    if not (plan := _plan(settings, x.shape, constant, read_setting())):
        return None
    folded = x[0] if constant else x.flatten(0, 1)
    done = plan.kernels.forward(folded.unsqueeze(2) if x.dim() == 4 else folded, learned + buffers)
    if done is None:  # the layer says which weights are not finite
        return None
    for module in modules:
        forget_weights(module)
    if trace is not None:
        trace.record_later(plan.count_forward, done.numbers)
    membrane: Tensor = _ChainFunction.apply((plan, done, trace), *learned)  # type: ignore[no-untyped-call]
    return membrane.mean(0) if modules[-1].mean else membrane


class _ChainFunction(torch.autograd.Function):
    """Connects the result of a forward pass with the parameters."""

    @staticmethod
    def forward(ctx: Any, step: tuple[_Plan, ForwardPass, Trace | None], *learned: Tensor) -> Tensor:
        ctx.plan, done, ctx.trace = step
        ctx.numbers = done.numbers
        ctx.save_for_backward(done.input, done.record, *learned)
        return done.membrane

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        x, record, *learned = ctx.saved_tensors
        done = ForwardPass(grad, x, record, ctx.numbers)
        grads, numbers = ctx.plan.kernels.backward(grad, done, learned, counting=ctx.trace is not None)
        if ctx.trace is not None:
            ctx.trace.record_later(ctx.plan.count_backward, numbers)
        return None, *grads


def _read_settings(module: Any, trace: Trace | None, learned: list[Tensor], buffers: list[Tensor]) -> _Settings | None:
    """None for a module that is not plain; subclasses are not. Its tensors are added to the lists."""
    kind = type(module)
    if kind in _RESHAPINGS:
        return _RESHAPINGS[kind], 0
    if kind in _POOLS:
        side = module.kernel_size
        return (_POOLS[kind], side) if (module.stride, module.padding) == (side, 0) else None
    if kind not in INPUT_AXES or module.trace is not trace or module._watched or module._mask is not None:
        return None
    find, norm = module._parameters.get, module._modules.get("norm")  # a module's attributes are slow
    gain, bias = find("gain"), find("bias")
    statistics: tuple[Any, Any] = None, None
    described = training.NO_NORM, 1.0, 0.0
    if norm is not None:
        if type(norm) not in _NORMS or is_changed(norm):
            return None
        described = _NORMS[type(norm)], 1.0, 0.0
    if type(norm) is BatchNorm:
        if not norm.training or bias is not None:
            return None
        gain, bias, described = norm.weight, norm.bias, (training.BATCH_NORM, norm.factor, norm.momentum)
        buffers += (statistics := (norm.running_mean, norm.running_var))
    leak = None if find("leak_logit") is None else module.leak
    tensors = find("weight"), gain, bias, leak, find("threshold"), find("recurrent_weight")
    learned += [x for x in tensors if x is not None]
    shapes = tuple([None if x is None else x.shape for x in (*tensors, *statistics)])
    return _LayerSettings(module.describe(), INPUT_AXES[kind], described, shapes)


class _CountedLayer(NamedTuple):
    """A layer, with tensors that have only shapes."""

    stage: int
    spec: LayerSpec
    operand: Operand
    weight: Tensor
    membrane: Tensor
    has_batch_norm: bool
    recurrent: tuple[Operand, Tensor] | None


class _Plan:
    """The kernels of a chain for inputs of one shape, and the counts that follow from their numbers."""

    def __init__(self, kernels: TrainingChain, counted: list[_CountedLayer], owners: list[native.Layer]) -> None:
        self.kernels, self._counted = kernels, counted
        self._owners = owners  # the stages have addresses in them

    def count_forward(self, trace: Trace, numbers: Sequence[int]) -> None:
        """Record FP."""
        for stage, plain, operand, weight, membrane, has_batch_norm, recurrent in self._counted:
            spec, found = replace(plain, trace=trace), self.kernels.read_counts(numbers, stage)
            if has_batch_norm:
                for engine, count in batch_norm_passes(membrane[: operand.steps].numel()).items():
                    trace.record(spec.name, engine, count)
            count_synapse(operand, weight, spec, (found.events, found.forward_ops))
            if spec.surrogate is None:
                count_readout(membrane.numel(), spec)
            else:
                count_neuron(membrane.numel(), found.fired, spec)
            if recurrent:
                found = self.kernels.read_counts(numbers, stage, recurrent=True)
                loop = describe_recurrent(spec, len(membrane), len(membrane) - 1)
                count_synapse(*recurrent, loop, (found.events, found.forward_ops))

    def count_backward(self, trace: Trace, numbers: Sequence[int]) -> None:
        """Record BP and WG."""
        for stage, plain, operand, weight, membrane, _, recurrent in reversed(self._counted):
            spec = replace(plain, trace=trace)
            count_membrane(membrane, spec)
            if recurrent:
                loop = describe_recurrent(spec, len(membrane), len(membrane) - 1)
                count_learning(self.kernels.read_counts(numbers, stage, recurrent=True), *recurrent, loop, membrane)
            found = self.kernels.read_counts(numbers, stage)
            count_learning(found, operand, weight, spec, membrane, propagate=stage > 0)


def count_learning(
    found: SynapseCounts, operand: Operand, weight: Tensor, spec: LayerSpec, membrane: Tensor, *, propagate: bool = True
) -> None:
    """Record the synapse's part of BP, and WG. The tensors need only their shapes."""
    elements = membrane.shape[1:].numel() * operand.steps
    count_synapse_backward((found.gradients, found.backward_ops), elements, weight, operand, spec, propagate=propagate)
    count_weights(found.weight_ops, sum(found.events), operand, weight.shape, spec)


@lru_cache(maxsize=64)
def _plan(
    settings: tuple[_Settings, ...], input_shape: torch.Size, constant: bool, _crossover: str | None
) -> _Plan | None:
    """None if the kernels cannot run these modules, if the input does not fit them, or if the step is large."""
    if not (weighted := _list_weighted(settings)):
        return None
    stages, counted, owners = list[TrainingStage](), list[_CountedLayer](), list[native.Layer]()
    (steps, batch), features = input_shape[:2], input_shape[2:]
    for part in settings:
        maps = torch.Size((features[0], 1, features[1])) if len(features) == 2 else features
        if isinstance(part, _LayerSettings):
            shape = torch.Size((steps, batch, *maps))
            if part.axes != len(features) or not (layer := _shape_layer(part, len(stages), shape, constant)):
                return None
            stages.append(_plan_layer(part, layer, owners))
            counted.append(layer)
            features = layer.membrane.shape[2::2] if part.axes == 2 else layer.membrane.shape[2:]
        elif part[0] is StageKind.JOIN_STEPS:
            if len(features) != 1:
                return None
            stages.append(TrainingStage(part[0], places=(-1,) * len(training.TENSORS)))
            stages[-1].layer.forward = native.Geometry(batch, steps, 1, features[0], steps, 1, features[0])
            features = torch.Size((steps * features[0],))
            steps = 1
        elif part[1] or len(features) > 1:
            reshaped = _plan_reshaping(part[1], torch.Size((steps * batch, *maps)))
            if reshaped is None or (part[1] and len(features) != 3):
                return None
            stages.append(TrainingStage(part[0], places=(-1,) * len(training.TENSORS)))
            stages[-1].layer.forward, features = reshaped
    values, weights = (
        sum(x.numel() for x in xs) for xs in zip(*((c.membrane, c.weight) for c in counted), strict=True)
    )
    if values > MAX_VALUES or weights > MAX_WEIGHTS:
        return None
    shapes = list[torch.Size]()
    for slots in (range(LEARNED), range(LEARNED, len(training.TENSORS))):
        for part, layer in zip(weighted, counted, strict=True):
            for slot in slots:
                stages[layer.stage].places[slot] = -1 if (found := part.shapes[slot]) is None else len(shapes)
                shapes += [] if found is None else [found]
    return _Plan(TrainingChain(stages, shapes, weighted[0].spec.precision.storage), counted, owners)


def _list_weighted(settings: Sequence[_Settings]) -> list[_LayerSettings]:
    """The layers with weights. Empty unless one is first, the only readout is last, and all are in fp16 or in fp32."""
    weighted = [part for part in settings if isinstance(part, _LayerSettings)]
    readouts = [part for part in weighted if part.spec.surrogate is None]
    is_chain = len(weighted) > 1 and settings[0] is weighted[0] and readouts == [settings[-1]]
    return weighted if is_chain and {part.spec.precision for part in weighted} in ({FP16}, {FP32}) else []


def _plan_reshaping(window: int, shape: torch.Size) -> tuple[native.Geometry, torch.Size] | None:
    """The geometry of a pool, or with a window of 0 of flattening, and the features of its output."""
    if len(shape) != 4 or window > min(*shape[2:], native.WIDEST_POOL):
        return None
    n, c, h, w = shape
    if not window:
        return native.Geometry(n, h, w, c, h, w, c), torch.Size((c * h * w,))
    geometry = native.Geometry(n, h, w, c, h // window, w // window, c, window, window)
    return geometry, torch.Size((c, geometry.oh, geometry.ow))


def _shape_layer(layer: _LayerSettings, stage: int, shape: torch.Size, constant: bool) -> _CountedLayer | None:
    """None if the kernels cannot run the layer on an input (T, B, ...) of this shape."""
    weight, gain, bias, leak, threshold, recurrent, *statistics = layer.shapes
    spec = layer.spec
    neuron, norm, constant = spec.neuron, layer.norm[0], constant and not stage
    folded = torch.Size(((1 if constant else shape[0]) * shape[1], *shape[2:]))
    if weight is None or not spec.synapse.plain or len(folded) != len(weight) or folded[1] != weight[1]:
        return None
    output, channels = spec.synapse.output_shape(folded, weight), weight[:1]
    fits = (
        min(output) >= 1
        and (bias, gain) == (channels, None if norm == training.NO_NORM else channels)
        and (norm != training.BATCH_NORM or (statistics == [channels] * 2 and output.numel() > output[1]))
        and (leak is not None, threshold is not None) == (neuron.learn_leak, neuron.learn_threshold)
        and (leak is None or leak.numel() == 1 or leak == (*channels, *[1] * (len(output) - 2)))
        and (threshold is None or threshold.numel() == 1)
        and (recurrent is None or (recurrent == channels * 2 and shape[0] > 1 and len(output) == 2))
    )
    is_readout = spec.surrogate is None and neuron == LIF(neuron.leak, reset="none")
    if not fits or not (is_readout or native.supports_sequence(neuron, spec.surrogate)):
        return None
    membrane, loop = torch.empty(*shape[:2], *output[1:], device="meta"), None
    if recurrent is not None:
        before = torch.Size((shape[0] - 1, shape[1], *channels))
        operand = Operand(before, torch.Size((math.prod(before[:2]), *channels)), 0, False)
        loop = operand, torch.empty(recurrent, device="meta")
    shapes = Operand(shape, folded, 0, constant), torch.empty(weight, device="meta"), membrane
    return _CountedLayer(stage, spec, *shapes, norm == training.BATCH_NORM, loop)


def _plan_layer(settings: _LayerSettings, layer: _CountedLayer, owners: list[native.Layer]) -> TrainingStage:
    """The stage, but for the places of its tensors. The kernels' layers are added to `owners`."""
    spec, (norm, factor, momentum), leak = layer.spec, settings.norm, settings.shapes[training.TENSORS.index("leak")]
    stage = TrainingStage(StageKind.LAYER if spec.surrogate else StageKind.READOUT, norm)
    stage.factor, stage.momentum, stage.epsilon, stage.leaks = factor, momentum, EPSILON, math.prod(leak or ())
    synapses = {"layer": (layer.operand, layer.weight), **({"loop": layer.recurrent} if layer.recurrent else {})}
    for n, (name, (operand, weight)) in enumerate(synapses.items()):
        owners.append(found := find_layer(spec, operand.shape, weight.shape, operand.constant))
        setattr(stage, name, found.struct)
        for graded in (False, True):
            stage.scatter_limits[2 * n + graded] = find_limit(SCATTER, found.geometry, values=graded)
    neuron, surrogate = spec.neuron, spec.surrogate
    if surrogate and (layer.recurrent or neuron.learn_threshold or not native.supports(neuron, surrogate)):
        steps, _, channels = layer.membrane.shape[:3]
        shape = steps, layer.membrane.numel() // (steps * channels), channels
        stage.has_state, stage.sequence = True, sequence_struct(neuron, surrogate, spec.precision.storage, shape)
    return stage
