"""Plans the kernels of a chain's training step from the settings of its modules, and makes its counts."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple

import torch
from torch import Tensor

from neuro_engine.chain_modules import RowPool
from neuro_engine.engines.backward import count_membrane, count_synapse_backward
from neuro_engine.engines.forward import LayerSpec, count_neuron, count_readout, count_synapse
from neuro_engine.engines.operand import Operand
from neuro_engine.engines.prediction_plan import GlobalPoolSettings
from neuro_engine.engines.sequence import describe_recurrent
from neuro_engine.engines.weight_gradient import count_weights
from neuro_engine.engines.whole_layer import find_layer
from neuro_engine.kernels import native
from neuro_engine.kernels.crossover import SCATTER, find_limit
from neuro_engine.kernels.native import training
from neuro_engine.kernels.native.chain import StageKind
from neuro_engine.kernels.native.sequence import sequence_struct
from neuro_engine.kernels.native.training import LEARNED, MASK, NO_MAP, SynapseCounts, TrainingChain, TrainingStage
from neuro_engine.layers.current import count_current
from neuro_engine.layers.norms import EPSILON
from neuro_engine.neuron import LIF
from neuro_engine.precision import FP16, FP32
from neuro_engine.synapse import ConvSynapse
from neuro_engine.trace import Trace, batch_norm_passes

MAX_VALUES, MAX_WEIGHTS = 1 << 23, 1 << 23
"""Of all outputs, and all weights. In a larger step Python hardly counts, and the layers need less memory. Outputs that
a pool takes do not count, because the chain keeps them as bits at most."""


class NormSettings(NamedTuple):
    """The kind of a norm, and the rest of a batch norm."""

    kind: int = training.NO_NORM
    factor: float = 1.0
    momentum: float = 0.0
    each_step: bool = False
    averages_steps: bool = False


class LayerSettings(NamedTuple):
    """A layer with weights."""

    spec: LayerSpec
    axes: int
    norm: NormSettings
    shapes: tuple[torch.Size | None, ...]
    """Of `training.TENSORS`."""


class BlockSettings(NamedTuple):
    """A binary residual block. Its tensors have the order in which it runs: the shortcut before the last layer."""

    body: tuple[LayerSettings, ...]
    shortcut: LayerSettings | None


class Reshaping(NamedTuple):
    """A pool with the side of its window, or a module that only moves or drops values."""

    kind: StageKind
    window: int = 0


class ForkSettings(NamedTuple):
    """Two branches that read the same map, and whose features are concatenated in this order."""

    main: tuple[Settings, ...]
    side: tuple[Settings, ...]


Settings = LayerSettings | BlockSettings | ForkSettings | Reshaping | RowPool | GlobalPoolSettings


class _CountedLayer(NamedTuple):
    """A layer, with tensors that have only shapes."""

    stage: int
    settings: LayerSettings
    operand: Operand
    weight: Tensor
    membrane: Tensor
    """Its shape is also that of the current."""
    recurrent: tuple[Operand, Tensor] | None
    propagates: bool
    feeds: str | None
    """For a shortcut, the layer whose neurons get its current."""


class TrainingPlan:
    """The kernels of a chain for inputs of one shape, and the counts that follow from their numbers.

    Attributes:
        kernels: take the learned tensors, the running statistics, and then the factors of each dropout.
        dropped_shapes: of the input (T, B, ...) of each dropout.
    """

    def __init__(
        self,
        kernels: TrainingChain,
        counted: list[_CountedLayer],
        owners: list[native.Layer],
        dropped: list[torch.Size],
    ) -> None:
        self.kernels, self._counted, self.dropped_shapes = kernels, counted, dropped
        self._owners = owners  # the stages have addresses in them

    def count_forward(self, trace: Trace, numbers: Sequence[int]) -> None:
        """Record FP."""
        for stage, settings, operand, weight, membrane, recurrent, _, feeds in self._counted:
            spec, found = replace(settings.spec, trace=trace), self.kernels.read_counts(numbers, stage)
            has_batch_norm = settings.norm.kind == training.BATCH_NORM
            if has_batch_norm:
                for engine, count in batch_norm_passes(membrane[: operand.steps].numel()).items():
                    trace.record(spec.name, engine, count)
            count_synapse(operand, weight, spec, (found.events, found.forward_ops))
            if spec.surrogate is None:
                count_readout(membrane.numel(), spec)
            elif feeds is None:
                count_neuron(membrane.numel(), found.fired, spec)
            elif not has_batch_norm:  # a batch norm has counted the stored current
                current = membrane.detach().requires_grad_()
                count_current(trace, spec.name, current, read=False)
                count_current(trace, feeds, current, read=True)
            if recurrent:
                found = self.kernels.read_counts(numbers, stage, recurrent=True)
                loop = describe_recurrent(spec, len(membrane), len(membrane) - 1)
                count_synapse(*recurrent, loop, (found.events, found.forward_ops))

    def count_backward(self, trace: Trace, numbers: Sequence[int]) -> None:
        """Record BP and WG."""
        for stage, settings, operand, weight, membrane, recurrent, propagates, feeds in reversed(self._counted):
            spec = replace(settings.spec, trace=trace)
            if feeds is None:
                count_membrane(membrane, spec)
            if recurrent:
                loop = describe_recurrent(spec, len(membrane), len(membrane) - 1)
                count_learning(self.kernels.read_counts(numbers, stage, recurrent=True), *recurrent, loop, membrane)
            found = self.kernels.read_counts(numbers, stage)
            count_learning(found, operand, weight, spec, membrane, propagate=propagates)


def count_learning(
    found: SynapseCounts, operand: Operand, weight: Tensor, spec: LayerSpec, membrane: Tensor, *, propagate: bool = True
) -> None:
    """Record the synapse's part of BP, and WG. The tensors need only their shapes."""
    elements = membrane.shape[1:].numel() * operand.steps
    count_synapse_backward((found.gradients, found.backward_ops), elements, weight, operand, spec, propagate=propagate)
    count_weights(found.weight_ops, sum(found.events), operand, weight.shape, spec)


@lru_cache(maxsize=64)
def plan_training(
    settings: tuple[Settings, ...], input_shape: torch.Size, constant: bool, _crossover: str | None
) -> TrainingPlan | None:
    """None if the kernels cannot run these modules, if the input does not fit them, or if the step is large."""
    planner = _Planner(input_shape, constant)
    return planner.finish() if all(map(planner.add, settings)) else None


class _Planner:
    """Adds stages, and follows the shapes of their maps. A method returns False if the kernels cannot run its module.

    Map 0 is the input, and map k + 1 is the output of stage k. The next module reads the map `_source`.
    """

    def __init__(self, input_shape: torch.Size, constant: bool) -> None:
        self._constant = constant
        self._maps = [input_shape]
        self._source = 0
        self._stages: list[TrainingStage] = []
        self._counted: list[_CountedLayer] = []
        self._owners: list[native.Layer] = []

    def add(self, part: Settings) -> bool:
        """Add the stages of a module."""
        if isinstance(part, LayerSettings):
            return self._add_layer(part, self._source)
        if isinstance(part, BlockSettings):
            return self._add_block(part)
        return bool(self._stages) and self._add_after_layer(part)

    def _add_after_layer(self, part: ForkSettings | Reshaping | RowPool | GlobalPoolSettings) -> bool:
        if isinstance(part, RowPool):
            return self._add_pool(StageKind.POOL if part.is_max else StageKind.MEAN_POOL, part.window, sides=1)
        if isinstance(part, ForkSettings):
            return self._add_fork(part)
        if isinstance(part, GlobalPoolSettings):
            return self._add_global_pool(keepdim=part.keepdim)
        if part.kind is StageKind.JOIN_STEPS:
            return self._join_steps()
        if part.kind is StageKind.DROPOUT:
            return self._add_elementwise(part.kind)
        return self._flatten() if part.kind is StageKind.FLATTEN else self._add_pool(part.kind, part.window, sides=2)

    def finish(self) -> TrainingPlan | None:
        """None unless a layer is first, a fully connected one is last, all others fire, and all are fp16 or fp32."""
        stages, counted = self._stages, self._counted
        readouts = [layer.stage for layer in counted if layer.settings.spec.surrogate is None]
        precisions = {layer.settings.spec.precision for layer in counted}
        if len(counted) < 2 or counted[-1].stage != len(stages) - 1 or len(self._maps[-1]) != 3:
            return None
        if readouts not in ([], [len(stages) - 1]) or precisions not in ({FP16}, {FP32}):
            return None
        pooled = {stage.source - 1 for stage in stages if stage.kind in (StageKind.POOL, StageKind.MEAN_POOL)}
        values = sum(x.membrane.numel() for x in counted if x.stage not in pooled)
        if values > MAX_VALUES or sum(x.weight.numel() for x in counted) > MAX_WEIGHTS:
            return None
        if not readouts:
            self._add_elementwise(StageKind.OUTPUT)
        shapes = list[torch.Size]()
        for slots in (range(LEARNED), range(LEARNED, len(training.TENSORS))):
            for layer in counted:
                for slot in slots:
                    if (shape := layer.settings.shapes[slot]) is not None:
                        stages[layer.stage].places[slot] = len(shapes)
                        shapes.append(shape)
        dropped = []
        for stage in stages:
            if stage.kind == StageKind.DROPOUT:
                stage.places[MASK] = len(shapes)
                dropped.append(self._maps[stage.source])
                shapes.append(torch.Size([dropped[-1].numel()]))
        return TrainingPlan(TrainingChain(stages, shapes, precisions.pop().storage), counted, self._owners, dropped)

    def _append(self, stage: TrainingStage, source: int, output: Sequence[int]) -> None:
        stage.source, stage.skip = source, NO_MAP
        stage.places[:] = [-1] * len(stage.places)
        self._stages.append(stage)
        self._maps.append(torch.Size(output))
        self._source = len(self._stages)

    def _add_layer(self, settings: LayerSettings, source: int, feeds: str | None = None) -> bool:
        steps, batch, *features = self._maps[source]
        if settings.axes != len(features):
            return False
        shape = torch.Size((steps, batch, *_as_map(features)))
        layer = _shape_layer(settings, len(self._stages), shape, self._constant and not source, source > 0, feeds)
        if layer is None:
            return False
        output = layer.membrane.shape
        self._counted.append(layer)
        self._append(
            _plan_layer(layer, self._owners), source, (*output[:3], output[4]) if len(features) == 2 else output
        )
        return True

    def _add_block(self, block: BlockSettings) -> bool:
        first = skip = len(self._stages)
        *inner_layers, last = block.body
        if (self._constant and not first) or not all(self._add_layer(x, len(self._stages)) for x in inner_layers):
            return False
        inner = len(self._stages)
        if block.shortcut:
            if not self._add_layer(block.shortcut, first, feeds=last.spec.name):
                return False
            skip = len(self._stages)
        if not self._add_layer(last, inner):
            return False
        self._stages[first].opens_block = True
        self._stages[-1].skip = skip
        return self._maps[skip] == self._maps[-1]

    def _add_fork(self, fork: ForkSettings) -> bool:
        """The kernels keep the forked map only if a layer reads it, and they follow one fork at a time."""
        forked = self._source
        begins_with_layer = isinstance(fork.main[0], LayerSettings | BlockSettings)
        is_nested = any(isinstance(part, ForkSettings) for part in fork.main)
        if not begins_with_layer or is_nested or not all(map(self.add, fork.main)):
            return False
        main, self._source = self._source, forked
        if not all(map(self.add, fork.side)):
            return False
        side_kinds = {stage.kind for stage in self._stages[main:]}
        if not side_kinds or not side_kinds <= {StageKind.MEAN_POOL, StageKind.FLATTEN}:
            return False
        self._stages[main].opens_side_branch = True
        return self._concatenate(main)

    def _concatenate(self, main: int) -> bool:
        first, second = self._maps[main], self._maps[self._source]
        if len(first) != 3 or first[:-1] != second[:-1]:
            return False
        (steps, batch, c), features = second, first[2] + second[2]
        geometry = native.Geometry(steps * batch, 1, 1, c, 1, 1, features)
        self._add_reshaping(StageKind.CONCATENATE, geometry, (steps, batch, features))
        self._stages[-1].skip = main
        return True

    def _add_reshaping(self, kind: StageKind, geometry: native.Geometry, output: Sequence[int]) -> bool:
        stage = TrainingStage(kind)
        stage.layer.forward = geometry
        self._append(stage, self._source, output)
        return True

    def _add_elementwise(self, kind: StageKind) -> bool:
        steps, batch, *features = shape = self._maps[self._source]
        size = math.prod(features)
        self._add_reshaping(kind, native.Geometry(steps * batch, 1, 1, size, 1, 1, size), shape)
        self._stages[-1].layer.steps = steps
        return True

    def _add_pool(self, kind: StageKind, window: int, *, sides: int) -> bool:
        steps, batch, c, *lengths = self._maps[self._source]
        if len(lengths) != sides or window > min(*lengths, native.WIDEST_POOL):
            return False
        (_, h, w), high = _as_map((c, *lengths)), window if sides == 2 else 1
        geometry = native.Geometry(steps * batch, h, w, c, h // high, w // window, c, high, window)
        return self._add_reshaping(kind, geometry, (steps, batch, c, *(length // window for length in lengths)))

    def _add_global_pool(self, *, keepdim: bool) -> bool:
        if len(self._maps[self._source]) != 5:
            return False
        steps, batch, c, h, w = self._maps[self._source]
        output = (steps, batch, c, 1, 1) if keepdim else (steps, batch, c)
        return self._add_reshaping(StageKind.MEAN_POOL, native.Geometry(steps * batch, h, w, c, 1, 1, c, h, w), output)

    def _flatten(self) -> bool:
        steps, batch, *features = self._maps[self._source]
        if len(features) == 1:
            return True
        c, h, w = _as_map(features)
        geometry = native.Geometry(steps * batch, h, w, c, h, w, c)
        return self._add_reshaping(StageKind.FLATTEN, geometry, (steps, batch, c * h * w))

    def _join_steps(self) -> bool:
        if len(self._maps[self._source]) != 3:
            return False
        steps, batch, c = self._maps[self._source]
        geometry = native.Geometry(batch, steps, 1, c, steps, 1, c)
        return self._add_reshaping(StageKind.JOIN_STEPS, geometry, (1, batch, steps * c))


def _as_map(features: Sequence[int]) -> Sequence[int]:
    """The kernels take a sequence (C, L) as an image of one row."""
    return (features[0], 1, features[1]) if len(features) == 2 else features


def _shape_layer(
    layer: LayerSettings, stage: int, shape: torch.Size, constant: bool, propagates: bool, feeds: str | None
) -> _CountedLayer | None:
    """None if the kernels cannot run the layer on an input (T, B, ...) of this shape."""
    weight, gain, bias, leak, threshold, recurrent, *statistics = layer.shapes
    spec, norm = layer.spec, layer.norm.kind
    neuron = spec.neuron if feeds is None else LIF()  # a shortcut's neurons are not used
    folded = torch.Size(((1 if constant else shape[0]) * shape[1], *shape[2:]))
    if weight is None or not spec.synapse.plain or len(folded) != len(weight) or folded[1] != weight[1]:
        return None
    output, channels = spec.synapse.output_shape(folded, weight), weight[:1]
    groups = shape[0] if layer.norm.each_step and not constant else 1
    fits = (
        min(output) >= 1
        and (bias, gain) == (channels, None if norm == training.NO_NORM else channels)
        and (norm != training.BATCH_NORM or (statistics == [channels] * 2 and output.numel() > groups * output[1]))
        and (leak is not None, threshold is not None) == (neuron.learn_leak, neuron.learn_threshold)
        and (leak is None or leak.numel() == 1 or leak == (*channels, *[1] * (len(output) - 2)))
        and (threshold is None or threshold.numel() == 1)
        and (recurrent is None or (recurrent == channels * 2 and shape[0] > 1 and len(output) == 2))
    )
    is_readout = spec.surrogate is None and neuron == LIF(neuron.leak, neuron.gain, reset="none")
    if not fits or not (is_readout or native.supports_sequence(spec.neuron, spec.surrogate)):
        return None
    membrane, loop = torch.empty(*shape[:2], *output[1:], device="meta"), None
    if recurrent is not None:
        before = torch.Size((shape[0] - 1, shape[1], *channels))
        operand = Operand(before, torch.Size((math.prod(before[:2]), *channels)), 0, False)
        loop = operand, torch.empty(recurrent, device="meta")
    shapes = Operand(shape, folded, 0, constant), torch.empty(weight, device="meta"), membrane
    return _CountedLayer(stage, layer, *shapes, loop, propagates, feeds)


def _plan_layer(layer: _CountedLayer, owners: list[native.Layer]) -> TrainingStage:
    """The stage, but for its maps and the places of its tensors. The kernels' layers are added to `owners`."""
    spec, _, norm, shapes = layer.settings
    leak = shapes[training.TENSORS.index("leak")]
    stage = TrainingStage(StageKind.LAYER if spec.surrogate else StageKind.READOUT, norm.kind)
    stage.factor, stage.momentum, stage.each_step, stage.averages_steps = norm[1:]
    stage.epsilon, stage.leaks = EPSILON, math.prod(leak or ())
    synapses = {"layer": (layer.operand, layer.weight), **({"loop": layer.recurrent} if layer.recurrent else {})}
    for n, (name, (operand, weight)) in enumerate(synapses.items()):
        owners.append(found := find_layer(spec, operand.shape, weight.shape, operand.constant))
        setattr(stage, name, found.struct)
        for graded in (False, True):
            stage.scatter_limits[2 * n + graded] = find_limit(SCATTER, found.geometry, values=graded)
    if isinstance(spec.synapse, ConvSynapse) and spec.synapse.native_backward and stage.layer.gradient_limit > 0:
        stage.layer.gradient_limit = math.inf
    neuron, surrogate = spec.neuron, spec.surrogate
    if layer.feeds is not None:
        stage.kind = StageKind.SHORTCUT
    elif surrogate and (layer.recurrent or neuron.learn_threshold or not native.supports(neuron, surrogate)):
        steps, _, channels = layer.membrane.shape[:3]
        shape = steps, layer.membrane.numel() // (steps * channels), channels
        stage.has_state, stage.sequence = True, sequence_struct(neuron, surrogate, spec.precision.storage, shape)
    return stage
