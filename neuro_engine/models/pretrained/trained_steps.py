"""Trains convolutions with integer spikes with one kernel call for each direction, and one node of autograd.

The equations and the counts are those of the layers. The last bits of the gradients differ, because those of a map's
users are added in another order.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine.engines.backward import count_membrane
from neuro_engine.engines.forward import LayerSpec, count_neuron, count_synapse
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.operand import Operand
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.engines.prepared import forget_weights
from neuro_engine.engines.whole_layer import find_layer
from neuro_engine.kernels import native
from neuro_engine.kernels.native import residual
from neuro_engine.kernels.native.integer import Step
from neuro_engine.kernels.native.residual import ConvTensors, ResidualNetwork, ResidualPass, ResidualStep
from neuro_engine.kernels.native.weights import put_outputs_last
from neuro_engine.layers import SpikingConv2d
from neuro_engine.layers.current import count_current
from neuro_engine.models.pretrained.stages import NeedsLayersError
from neuro_engine.neuron import LIF
from neuro_engine.precision import FP16, Precision
from neuro_engine.spike_units import rounding_neuron
from neuro_engine.surrogate import Surrogate, rectangle
from neuro_engine.synapse import ConvSynapse
from neuro_engine.trace import Trace
from neuro_engine.training_plan import count_learning


class _ConvSettings(NamedTuple):
    spec: LayerSpec
    bias_unit: float
    learns: bool


@lru_cache
def _describe_rounding(max_spikes: int) -> tuple[Precision, LIF, Surrogate]:
    """The only settings that the kernels compute."""
    return FP16, rounding_neuron(max_spikes), rectangle()


class TrainedConvs:
    """The convolutions of one pass, in the order of their steps."""

    def __init__(self) -> None:
        self._settings: list[_ConvSettings] = []
        self._tensors: list[ConvTensors] = []
        self._learned: list[Tensor] = []
        self._traces: set[Trace | None] = set()

    def add(self, layer: SpikingConv2d, tensors: ConvTensors, bias_unit: float = 1.0) -> None:
        """Add a layer, whose weights may have any layout. Raises a `NeedsLayersError` if the kernels cannot run it."""
        weight, bias, spec = tensors.weight, tensors.bias, layer.describe()
        if layer._watched or layer._mask is not None or bias.requires_grad != weight.requires_grad:
            raise NeedsLayersError
        if (spec.precision, spec.neuron, spec.surrogate) != _describe_rounding(spec.neuron.max_spikes):
            raise NeedsLayersError
        forget_weights(layer)
        self._settings.append(_ConvSettings(spec, bias_unit, weight.requires_grad))
        ordered = weight.contiguous() if tensors.row_scale is None else put_outputs_last(weight)
        self._tensors.append(tensors._replace(weight=ordered))
        self._traces.add(layer.trace)
        if weight.requires_grad:
            self._learned += [weight, bias]

    def run(
        self, steps: Sequence[Step], x: Tensor, blocks: Sequence[Sequence[int]] = (), *, moments: bool = False
    ) -> Tensor | None:
        """FP of (B, C, H, W), differentiable; None if the layers must run, which say better what is wrong.

        Args:
            steps: all steps.
            x: the input.
            blocks: for each stage, the maps of which the output has the mean spikes by channel (B, F). Without any, the
                output is the last step's current (B, C', H', W').
            moments: whether the means are followed by the place moments of the first stage's last map.
        """
        try:
            (trace,) = self._traces
            plan = _make_plan(tuple(steps), tuple(self._settings), tuple(map(tuple, blocks)), x.shape, moments)
            done = plan.kernels.forward(x, self._tensors)
        except ValueError:
            return None
        if done is None:
            return None
        if trace is not None:
            trace.record_later(plan.count_forward, done.numbers)
        output: Tensor = _StepsFunction.apply((plan, done, self._tensors, trace), *self._learned)  # type: ignore[no-untyped-call]
        return output / plan.summands if blocks else output.movedim(3, 1)


class _StepsFunction(torch.autograd.Function):
    """Connects the result of a forward pass with the weights and biases."""

    @staticmethod
    def forward(
        ctx: Any, step: tuple[_Plan, ResidualPass, list[ConvTensors], Trace | None], *learned: Tensor
    ) -> Tensor:
        ctx.plan, done, ctx.tensors, ctx.trace = step
        ctx.numbers = done.numbers
        ctx.are_contiguous = [x.is_contiguous() for x in learned]
        ctx.save_for_backward(done.input, done.record)
        return done.output

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        x, record = ctx.saved_tensors
        grads, numbers = ctx.plan.kernels.backward(grad, ResidualPass(grad, x, record, ctx.numbers), ctx.tensors)
        if ctx.trace is not None:
            ctx.trace.record_later(ctx.plan.count_backward, numbers)
        pairs = zip(grads, ctx.are_contiguous, strict=True)  # torch is slow with tensors of two layouts
        return None, *(one.contiguous() if is_contiguous else one for one, is_contiguous in pairs)


class _CountedConv(NamedTuple):
    """A convolution. Its tensors have only shapes. It keeps the kernels' layer, in which a step has addresses."""

    number: int
    step: Step
    spec: LayerSpec
    operand: Operand
    weight: Tensor
    layer: native.Layer


class _Plan:
    """The kernels of steps for inputs of one shape, and the counts that follow from their numbers.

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
        described = [
            self._add_join(step) if step.parts else self._add_step(step, next(upcoming) if step.channels else None)
            for step in steps
        ]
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

    def _add_join(self, step: Step) -> ResidualStep:
        if len(step.parts) > residual.MAX_PARTS:
            raise ValueError(f"expected at most {residual.MAX_PARTS} parts, got {len(step.parts)}")
        images, inputs, rows, columns = self._maps[step.source].shape[1:]
        channels = sum(stop - start for _, start, stop in step.parts)
        learns = any(self._maps[source].requires_grad for source, _, _ in step.parts)
        described = ResidualStep(kind=residual.JOIN, source=step.source, skip=-1, feature=-1, learns=learns)
        described.layer.forward = native.Geometry(images, rows, columns, inputs, rows, columns, channels)
        described.part_count = len(step.parts)
        described.parts = step.parts
        self._maps.append(torch.empty(1, images, channels, rows, columns, device="meta", requires_grad=learns))
        return described

    def _add_step(self, step: Step, conv: _ConvSettings | None) -> ResidualStep:
        source = self._maps[step.source]
        inputs = source.shape[2]
        weight = torch.empty(step.channels or inputs, inputs, step.side, step.side, device="meta")
        shapes = plan_synapse(ConvSynapse(step.stride, step.padding), source.shape[1:], weight.shape)
        skip = -1 if step.skip is None else step.skip
        described = ResidualStep(source=step.source, skip=skip, max_spikes=step.max_spikes, feature=-1)
        if conv is None:
            described.kind = residual.POOL
            described.layer.forward = shapes.forward
            described.learns = source.requires_grad
        else:
            layer = find_layer(conv.spec, source.shape, weight.shape, constant=False)
            described.layer = layer.struct
            described.learns = conv.learns
            described.bias_unit = conv.bias_unit
            described.is_signed = step.is_signed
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
