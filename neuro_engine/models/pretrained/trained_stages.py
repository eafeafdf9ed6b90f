"""Trains the stages of a converted ResNet with one kernel call for each direction, and one node of autograd.

The equations and the counts are those of the layers. The last bits of the gradients differ, because those of a map's
users are added in another order.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable

from neuro_engine.engines.backward import count_membrane
from neuro_engine.engines.forward import LayerSpec, count_neuron, count_synapse
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.operand import Operand
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.engines.prepared import forget_weights
from neuro_engine.engines.whole_layer import find_layer
from neuro_engine.kernels import native
from neuro_engine.kernels.native.integer import Step
from neuro_engine.kernels.native.residual import ConvTensors, ResidualNetwork, ResidualPass, ResidualStep
from neuro_engine.kernels.native.weights import put_outputs_last
from neuro_engine.layers.current import count_current
from neuro_engine.models.pretrained.convolution import ConvertedConv2d
from neuro_engine.models.pretrained.spiking_resnet import round_input
from neuro_engine.models.pretrained.stages import NeedsLayersError, Wiring, suits_one_call
from neuro_engine.precision import FP16
from neuro_engine.spike_units import rounding_neuron
from neuro_engine.surrogate import rectangle
from neuro_engine.synapse import ConvSynapse
from neuro_engine.trace import Trace
from neuro_engine.trained_chain import count_learning


class _ConvSettings(NamedTuple):
    spec: LayerSpec
    bias_unit: float
    learns: bool


def compute_place_moments(maps: Tensor) -> Tensor:
    """(..., 2 C): the means of maps (..., C, H, W) under a ramp from about -1 to 1, across and then down."""
    rows, columns = int(maps.shape[-2]), int(maps.shape[-1])
    moments = []
    for other_axis, length in ((-2, columns), (-1, rows)):
        ramp = torch.arange(1 - length, length, 2, device=maps.device).float()  # whole numbers: exact in any order
        moments.append((maps.sum(other_axis, dtype=torch.float32) * ramp).sum(-1) / (rows * columns * length))
    return torch.cat(moments, -1)


def train_stages_at_once(stages: Sequence[nn.Module], x: Tensor, *, moments: bool = False) -> Tensor | None:
    """The means of `run_stages` side by side (1, B, F), differentiable; None if the layers must run one by one.

    With `moments`, they are followed by `compute_place_moments` of the first stage's output.
    """
    if not torch.is_grad_enabled() or not suits_one_call(x):
        return None
    wiring = _TrainingWiring()
    try:
        _, blocks = wiring.add_stages(stages)
        (trace,) = wiring.traces
        plan = _make_plan(tuple(wiring.steps), tuple(wiring.settings), tuple(map(tuple, blocks)), x.shape[1:], moments)
        done = plan.kernels.forward(round_input(x[0]) if wiring.rounding else x[0], wiring.tensors)
    except (NeedsLayersError, ValueError):  # the layers say better what is wrong
        return None
    if done is None:
        return None
    if trace is not None:
        trace.record_later(plan.count_forward, done.numbers)
    sums: Tensor = _StagesFunction.apply((plan, done, wiring.tensors, trace), *wiring.learned)  # type: ignore[no-untyped-call]
    return sums[None] / plan.summands


class _TrainingWiring(Wiring):
    """Collects steps with trainable convolutions."""

    def __init__(self) -> None:
        super().__init__()
        self.settings: list[_ConvSettings] = []
        self.tensors: list[ConvTensors] = []
        self.learned: list[Tensor] = []
        self.traces: set[Trace | None] = set()

    def sum_windows(self, source: int, divisor: int) -> int:
        raise NeedsLayersError

    def convolve(
        self, layer: Any, source: int, skip: int | None = None, factors: Tensor | None = None, *, fires: bool = True
    ) -> int:
        self.check(layer)
        if type(layer) is not ConvertedConv2d or layer._watched or layer._mask is not None or layer.observe_input:
            raise NeedsLayersError
        weight, bias, row_scale = layer.weight, layer.bias, layer.row_scale
        if bias is None or row_scale is None or bias.requires_grad != weight.requires_grad:
            raise NeedsLayersError
        spec = layer.describe()
        if (spec.precision, spec.neuron, spec.surrogate) != (
            FP16,
            rounding_neuron(spec.neuron.max_spikes),
            rectangle(),
        ):
            raise NeedsLayersError
        forget_weights(layer)
        self.settings.append(_ConvSettings(spec, layer.bias_unit, weight.requires_grad))
        self.tensors.append(ConvTensors(put_outputs_last(weight), row_scale, bias, factors))
        self.traces.add(layer.trace)
        if weight.requires_grad:
            self.learned += [weight, bias]
        window = weight.shape[2], layer.synapse.stride, layer.synapse.padding
        max_spikes = spec.neuron.max_spikes if fires else 0
        return self._append(Step(source, *window, len(weight), max_spikes=max_spikes, skip=skip), None)


class _StagesFunction(torch.autograd.Function):
    """Connects the result of a forward pass with the parameters."""

    @staticmethod
    def forward(ctx: Any, step: tuple[_Plan, ResidualPass, list[ConvTensors], Trace | None], *_: Tensor) -> Tensor:
        ctx.plan, done, ctx.tensors, ctx.trace = step
        ctx.numbers = done.numbers
        ctx.save_for_backward(done.input, done.record)
        return done.sums

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        x, record = ctx.saved_tensors
        grads, numbers = ctx.plan.kernels.backward(grad, ResidualPass(grad, x, record, ctx.numbers), ctx.tensors)
        if ctx.trace is not None:
            ctx.trace.record_later(ctx.plan.count_backward, numbers)
        return None, *grads


class _CountedConv(NamedTuple):
    """A convolution. Its tensors have only shapes. It keeps the kernels' layer, in which a step has addresses."""

    number: int
    step: Step
    spec: LayerSpec
    operand: Operand
    weight: Tensor
    layer: native.Layer


class _Plan:
    """The kernels of stages for inputs of one shape, and the counts that follow from their numbers.

    Attributes:
        summands: (F,) the number of values in each sum.
    """

    def __init__(
        self,
        steps: Sequence[Step],
        settings: Sequence[_ConvSettings],
        blocks: Sequence[Sequence[int]],
        input_shape: torch.Size,
        moments: bool,
    ) -> None:
        self._maps = [torch.empty(1, *input_shape, device="meta")]
        self._convs: list[_CountedConv] = []
        upcoming = iter(settings)
        described = [self._add_step(step, next(upcoming) if step.channels else None) for step in steps]
        summands: list[int] = []
        for numbers in blocks:
            for number in numbers:
                described[number - 1].feature = len(summands)
            channels, rows, columns = self._maps[numbers[-1]].shape[2:]
            summands += [len(numbers) * rows * columns] * channels
        if moments:
            described[blocks[0][-1] - 1].moments = len(summands)
            channels, rows, columns = self._maps[blocks[0][-1]].shape[2:]
            for length in (columns, rows):
                summands += [rows * columns * length] * channels
        self.summands = torch.tensor(summands, dtype=torch.float32, device="cpu")
        self.kernels = ResidualNetwork(described)

    def _add_step(self, step: Step, conv: _ConvSettings | None) -> ResidualStep:
        source = self._maps[step.source]
        inputs = source.shape[2]
        weight = torch.empty(step.channels or inputs, inputs, step.side, step.side, device="meta")
        shapes = plan_synapse(ConvSynapse(step.stride, step.padding), source.shape[1:], weight.shape)
        skip = -1 if step.skip is None else step.skip
        described = ResidualStep(source=step.source, skip=skip, max_spikes=step.max_spikes, feature=-1)
        if conv is None:
            described.is_pool = True
            described.layer.forward = shapes.forward
            described.learns = source.requires_grad
        else:
            layer = find_layer(conv.spec, source.shape, weight.shape, constant=False)
            described.layer = layer.struct
            described.learns = conv.learns
            described.bias_unit = conv.bias_unit
            operand = Operand(source.shape, source.shape[1:], 0, constant=False)
            self._convs.append(_CountedConv(len(self._maps) - 1, step, conv.spec, operand, weight, layer))
        self._maps.append(torch.empty(1, *shapes.output_shape, device="meta", requires_grad=bool(described.learns)))
        return described

    def count_forward(self, trace: Trace, numbers: Sequence[int]) -> None:
        """Record FP."""
        for conv in self._convs:
            spec = replace(conv.spec, trace=trace)
            found = self.kernels.read_counts(numbers, conv.number)
            output = self._maps[conv.number + 1]
            if conv.step.skip is not None:
                count_current(trace, spec.name, self._maps[conv.step.skip], read=True)
            count_synapse(conv.operand, conv.weight, spec, (found.events, found.forward_ops))
            if conv.step.max_spikes:
                count_neuron(output.numel(), found.fired, spec)
            else:
                count_current(trace, spec.name, output, read=False)

    def count_backward(self, trace: Trace, numbers: Sequence[int]) -> None:
        """Record BP and WG."""
        for conv in reversed(self._convs):
            output = self._maps[conv.number + 1]
            if not output.requires_grad:
                continue
            spec = replace(conv.spec, trace=trace)
            if conv.step.max_spikes:
                count_membrane(output, spec)
            found = self.kernels.read_counts(numbers, conv.number)
            propagate = self._maps[conv.step.source].requires_grad
            count_learning(found, conv.operand, conv.weight, spec, output, propagate=propagate)


_make_plan = lru_cache(maxsize=16)(_Plan)
