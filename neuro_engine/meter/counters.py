"""Counts the calls of one synapse, or of one product of two outputs, in a forward pass and its backward passes.

A loop over time makes hundreds of small calls. So a call only keeps its input, and a backward pass its gradient. Their
non-zeros and operations are counted later, for many calls at once. Call the methods with `hide_operations`, or where no
mode of torch is active.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import replace
from typing import NamedTuple

import torch
from torch import Tensor

from neuro_engine.engines import product
from neuro_engine.engines.forward import LayerSpec
from neuro_engine.geometry import Geometry
from neuro_engine.meter.input_kinds import CountedCall, InputKind, InputSource, count_paper_ops, judge_calls
from neuro_engine.meter.nonzeros import MAX_KEPT, count_nonzeros, hide_operations, is_binary
from neuro_engine.meter.origins import Origin
from neuro_engine.meter.products import Axes, Contraction, MatrixPlan, SynapseCall, Wiring
from neuro_engine.meter.spike_counts import count_sent_spikes
from neuro_engine.meter.spike_values import ObservedSpikes
from neuro_engine.neuron import LIF
from neuro_engine.precision import Precision
from neuro_engine.synapse import LinearSynapse
from neuro_engine.trace import Engine, EngineCount, PaperOps, TensorClass, TensorCount, Trace, gradients_written

_ZERO_IN_HALF = 2.0**-25
"""The largest magnitude that binary16 rounds to zero."""


class Zeros(NamedTuple):
    """The largest magnitudes that count as zero."""

    value: float = 0.0
    gradient: float = 0.0

    @classmethod
    def of(cls, precision: Precision, missing_scale: float = 1.0) -> Zeros:
        """What a precision rounds to zero, if the chip would scale the loss by a factor that the gradients lack."""
        return cls(_ZERO_IN_HALF, _ZERO_IN_HALF / missing_scale) if precision.storage == torch.float16 else cls()


class _CallKind(NamedTuple):
    """What calls share whose gradients are counted together."""

    rows: int
    propagates: bool
    trains: bool
    output_axes: Axes | None


class SynapseCounter:
    """The calls of a layer with weights. They are its time steps, so its weights move once.

    Attributes:
        wiring: the layer's connections.
        shape: the same for the cost model, in one time step.
        inputs: the origins of its inputs.
        rows: examples times time steps of all calls.
        nonzeros: non-zero inputs.
        is_analog: whether no call has single spikes as its input. `finish_forward` sets it.
        repeats: time steps with the same input, which is counted once. It is 1 unless all steps are the same.
    """

    def __init__(self, wiring: Wiring, zeros: Zeros) -> None:
        self.wiring, self._zeros = wiring, zeros
        self.inputs: set[Origin] = set()
        self.rows = self.nonzeros = 0
        self.is_analog = False
        self.repeats = 1
        self.shape = wiring.describe()
        self._inputs = self.shape.inputs
        self._kinds: list[_CallKind] = []
        self._kept: list[Tensor] = []
        self._origins: list[Origin] = []  # of each call
        self._sources: dict[str, InputSource] = {}
        self._counted: list[CountedCall] = []
        self._input_kinds: list[InputKind] = []  # of each counted call
        self._is_mixed = False  # whether some calls add, and others multiply
        self._windows: list[Tensor] = []  # of each counted call: the non-zero inputs that reach each output
        self._constant: Tensor | None = None  # the input, while all calls have had the same
        self._constant_version: int | None = None  # of that input, unless it is a copy
        self._constant_order = (1, 1)  # rows before and along the time axis, in a call with all steps
        self._gradients: list[tuple[int, Tensor]] = []
        self._summed_gradient: Tensor | None = None
        self._visits = Counter[int]()
        self._backward = Counter[str]()

    @property
    def calls(self) -> int:
        """Number of calls so far."""
        return len(self._kinds)

    def add(self, call: SynapseCall, origin: Origin) -> int:
        """Add a call. Returns its number, which `add_gradient` takes."""
        given, weight, _, input_axes, output_axes = call
        x = given.detach() if input_axes is None else given.detach().permute(input_axes)
        size, kinds, kept = x.numel(), self._kinds, self._kept
        fields = size // self._inputs, given.requires_grad, weight.requires_grad, output_axes
        kind = kinds[-1] if kinds and kinds[-1] == fields else _CallKind(*fields)
        if kept and kept[0].shape != x.shape:
            self._count_inputs()
        if self._constant is not None or not kinds:
            may_be_constant = origin.is_input and not (origin.is_computed or kind.propagates)
            is_saved = kind.trains and torch.is_grad_enabled() and x.is_contiguous() and not x.is_inference()
            self._follow_constant(x, may_be_constant=may_be_constant, is_saved=is_saved)
        self.inputs.add(origin)
        self._origins.append(origin)
        kinds.append(kind)
        self.rows += kind.rows
        if size * (len(self._kept) + 1) < MAX_KEPT:
            self._kept.append(x.clone(memory_format=torch.contiguous_format))  # the module may change it in place
        else:
            self._kept.append(x)
            self._count_inputs()
        return len(kinds) - 1

    def _follow_constant(self, x: Tensor, *, may_be_constant: bool, is_saved: bool) -> None:
        """An input that autograd has saved needs no copy, because a module that trains must not change it."""
        if not self._kinds and may_be_constant:
            self._constant = x if is_saved else x.clone(memory_format=torch.contiguous_format)
            self._constant_version = x._version if is_saved else None
        elif (constant := self._read_constant()) is None or not (may_be_constant and torch.equal(x, constant)):
            self._constant = None

    def _read_constant(self) -> Tensor | None:
        if self._constant is None or self._constant_version is None:
            return self._constant
        return self._constant if self._constant._version == self._constant_version else None

    def _count_inputs(self) -> None:
        kept, self._kept = self._kept, []
        if not kept:
            return
        shape = self.shape
        with hide_operations():
            counts, graded = count_nonzeros(kept, shape.groups, shape.in_channels, shape.in_pixels, self._zeros.value)
            windows = self.wiring.sum_windows(counts)
            nonzeros, reached = (x.view(len(kept), -1).sum(1).tolist() for x in (counts, windows))
            sources = map(self._find_source, self._origins[len(self._counted) :])
            rows, fan_out = len(counts) // len(kept), shape.out_channels // shape.groups
            calls = [
                CountedCall(source, rows, count, pairs * fan_out, is_graded)
                for source, count, pairs, is_graded in zip(sources, nonzeros, reached, graded, strict=False)
            ]
            self._inspect_values(calls, kept)
            self._counted += calls
            self.nonzeros += sum(nonzeros)
            is_needed = any(kind.trains for kind in self._kinds[-len(kept) :])
            self._windows += windows.chunk(len(kept)) if is_needed else [windows.new_empty(0)] * len(kept)

    def _find_source(self, origin: Origin) -> InputSource:
        name = InputSource.name(origin)
        if name not in self._sources:
            self._sources[name] = InputSource(origin)
        return self._sources[name]

    def _inspect_values(self, calls: list[CountedCall], inputs: list[Tensor]) -> None:
        for source in {call.source for call in calls}:
            own = [(call, x) for call, x in zip(calls, inputs, strict=True) if call.source is source]
            if any(call.is_graded for call, _ in own):
                source.add([x for _, x in own], self.wiring)
            else:
                nonzeros, operations = sum(x.nonzeros for x, _ in own), sum(x.operations for x, _ in own)
                source.add_binary(len(own) * inputs[0].numel(), nonzeros, operations)

    def observe_inputs(self) -> ObservedSpikes:
        """Its inputs from neurons, after `finish_forward`."""
        if (source := self._sources.get("neurons")) is None:
            return ObservedSpikes()
        calls = [call for call in self._counted if call.source is source]
        elements = sum(call.rows for call in calls) * self.shape.inputs
        spikes = round(source.magnitudes) if source.values.is_whole else 0
        return ObservedSpikes(self.inputs, source.values, elements, sum(call.nonzeros for call in calls), spikes)

    @property
    def takes_whole_numbers(self) -> bool:
        """Whether neurons send it whole numbers that are no single spikes, after `finish_forward`."""
        return self.is_analog and "neurons" in self._sources and self._sources["neurons"].values.is_whole

    def finish_forward(self, steps: int, examples: int) -> None:
        """Count what is kept, when the pass has all its calls. An input that never changes is then counted once."""
        self._count_inputs()
        self._count_constant(steps, examples)
        is_gated = any(origin.find_unfired_currents() for origin in self.inputs)  # the weights cannot take a gate
        with hide_operations():
            self._input_kinds = judge_calls(self._counted, by_channel=not is_gated, is_constant=self.repeats > 1)
        self.is_analog = InputKind.SPIKES not in self._input_kinds
        self._is_mixed = not self.is_analog and any(self._input_kinds)

    def _count_constant(self, steps: int, examples: int) -> None:
        constant, self._constant = self._read_constant(), None
        if constant is None:
            return
        if self.calls > 1:
            self._count_once(constant, self.calls)
        elif steps > 1 and self.rows % (steps * examples) == 0:
            for before in (1, examples):  # time first, or batch first
                frames = constant.view(before, steps, -1)
                if torch.equal(frames[:, 0], frames[:, 1]) and torch.equal(frames[:, 1:], frames[:, :-1]):
                    self._constant_order = before, steps
                    self._count_once(frames[:, 0], steps)
                    return

    def _count_once(self, x: Tensor, repeats: int) -> None:
        self.repeats = repeats
        self.rows //= repeats
        self.nonzeros = 0
        self._kept, self._windows, self._counted, self._sources = [x], [], [], {}
        self._count_inputs()

    def add_gradient(self, call: int, gradient: Tensor) -> None:
        """Add the gradient of a call's output, after `finish_forward`."""
        axes = self._kinds[call].output_axes
        gradient = gradient.detach() if gradient.requires_grad else gradient
        gradient = gradient if axes is None else gradient.permute(axes)
        if self.repeats > 1:
            summed = gradient.reshape(*self._constant_order, -1).sum(1)
            self._summed_gradient = summed if self._summed_gradient is None else self._summed_gradient + summed
            return
        if self._gradients and self._kinds[self._gradients[0][0]] != self._kinds[call]:
            self._count_gradients()
        self._gradients.append((call, gradient))
        if gradient.numel() * len(self._gradients) >= MAX_KEPT:
            self._count_gradients()

    def _count_gradients(self) -> None:
        if not self._gradients:
            return
        calls, gradients = zip(*self._gradients, strict=True)
        self._gradients = []
        self._visits.update(calls)
        shape, kind, sums = self.shape, self._kinds[calls[0]], self._backward
        with hide_operations():
            zero = self._zeros.gradient
            counts, _ = count_nonzeros(gradients, shape.groups, shape.out_channels, shape.out_pixels, zero)
            nonzeros = int(counts.sum())
            sums.update(rows=len(counts), nonzeros=nonzeros)
            if kind.propagates:
                inside = self.wiring.sum_windows(counts.new_ones(1, shape.groups, shape.in_pixels))
                operations = int((counts.sum(0) * inside).sum()) * (shape.in_channels // shape.groups)
                sums.update(bp_rows=len(counts), bp_nonzeros=nonzeros, bp_ops=operations)
            if kind.trains:
                windows = torch.cat([self._windows[call] for call in calls])
                by_call = (windows.long() * counts).view(len(calls), -1).sum(1).tolist()
                sums.update(wg_rows=len(counts), wg_ops=sum(by_call))
                if self._is_mixed:
                    sums["wg_value_ops"] += sum(
                        n for call, n in zip(calls, by_call, strict=True) if self._input_kinds[call]
                    )

    def describe(self, steps: int, examples: int) -> Geometry:
        """The layer's shape in a pass of so many time steps. A linear layer takes further axes for pixels."""
        rows, rest = divmod(self.rows * self.repeats, examples)
        fitting = [count for count in (steps, self.calls) if count > 1 and not rest and rows % count == 0]
        own_steps = self.repeats if self.repeats > 1 else next(iter(fitting), 1)
        shape = replace(self.shape, steps=own_steps, static=self.repeats > 1)
        if self.wiring.convolve is None and not rest:
            size = (max(1, rows // own_steps), 1)
            return replace(shape, in_size=size, out_size=size)
        return shape

    def count_outputs(self) -> int:
        """Number of the values of its current."""
        return self.rows * self.shape.neurons

    def count_forward(self, *, has_integer_spikes: bool) -> EngineCount:
        """What FP does for the synapses. `has_integer_spikes` says that its whole numbers come from integer neurons."""
        calls = list(zip(self._counted, self._input_kinds, strict=True))
        return EngineCount(
            self.rows * self.shape.synapses,
            sum(call.operations for call in self._counted),
            self.is_analog,
            reads={**self._read_inputs(self.rows), TensorClass.WEIGHTS: self._move_weights(1)},
            value_ops=sum(call.operations for call, kind in calls if kind) if self._is_mixed else 0,
            paper_ops=count_paper_ops(calls, self.shape.synapses, has_integer_spikes=has_integer_spikes),
        )

    def take_backward(self, *, shares_gradient: bool) -> tuple[int, dict[Engine, EngineCount]]:
        """The number of backward passes since the last call of this method, and what BP and WG did in them.

        Args:
            shares_gradient: whether another synapse of the same neurons has written the gradient.
        """
        if self._summed_gradient is not None:
            self._gradients, self._summed_gradient = [(0, self._summed_gradient)], None
        self._count_gradients()
        passes = max(self._visits.values(), default=0)
        sums, self._backward, self._visits = self._backward, Counter(), Counter()
        if not passes:
            return 0, {}
        shape = self.shape
        sent = TensorCount.sparse(sums["bp_rows"] * shape.neurons, sums["bp_nonzeros"])
        written = TensorCount(sums["rows"] * shape.neurons, sums["nonzeros"], 0 if shares_gradient else sent.bytes)
        reads = {TensorClass.WEIGHTS: self._move_weights(passes), TensorClass.GRADIENT: sent} if sent.elements else {}
        writes = {TensorClass.GRADIENT: written}
        counts = {Engine.BP: EngineCount(sums["bp_rows"] * shape.synapses, sums["bp_ops"], True, 0, reads, writes)}
        if rows := sums["wg_rows"]:
            dense, reads = rows * shape.synapses, self._read_inputs(rows)
            count = EngineCount(dense, sums["wg_ops"], self.is_analog, reads=reads, value_ops=sums["wg_value_ops"])
            counts[Engine.WG] = count + gradients_written(passes * shape.weights)
        return passes, counts

    def _read_inputs(self, rows: int) -> dict[TensorClass, TensorCount]:
        """What FP has read, in proportion to the rows."""
        reads = {}
        for tensor, store in ((TensorClass.INPUT, TensorCount.values), (TensorClass.SPIKES, TensorCount.bitmap)):
            pairs = zip(self._counted, self._input_kinds, strict=True)
            if calls := [call for call, kind in pairs if (kind is InputKind.SPIKES) == (tensor is TensorClass.SPIKES)]:
                elements, nonzeros = sum(x.rows for x in calls) * self.shape.inputs, sum(x.nonzeros for x in calls)
                reads[tensor] = store(elements * rows // self.rows, nonzeros * rows // self.rows)
        return reads

    def _move_weights(self, times: int) -> TensorCount:
        return TensorCount.values(times * self.shape.weights, times * self.shape.weights)


class ProductCounter:
    """The calls of a product of two outputs, as in attention. The engines' own functions count it.

    Attributes:
        inputs: the origins of its operands.
    """

    def __init__(self) -> None:
        self.inputs: set[Origin] = set()
        self._spec = LayerSpec("", LinearSynapse(), LIF(), None, trace=Trace())
        self._calls: list[tuple[MatrixPlan, product.NonzeroCounts, product.NonzeroCounts, tuple[bool, bool]]] = []
        self._visits = Counter[int]()
        self._paper_ops = PaperOps(0)

    def add(self, call: Contraction, origins: tuple[Origin, Origin]) -> int:
        """Add a call. Returns its number, which `add_gradient` takes."""
        plan = call.plan()
        self.inputs.update(origins)
        with hide_operations():
            left = _arrange(call.left, plan.left_axes, plan.groups, plan.inner)
            right = call.right.permute(plan.right_axes).reshape(-1, plan.groups, plan.inner, plan.columns)[:1]
            a, b = (product.NonzeroCounts.of(x.float(), not is_binary(x)) for x in (left, right))
            product.count_forward(a, b, self._spec)
            self._paper_ops += _count_product_ops((left, right), (a, b), origins)
        self._calls.append((plan, a, b, (call.left.requires_grad, call.right.requires_grad)))
        return len(self._calls) - 1

    def finish_forward(self, steps: int, examples: int) -> None:
        """Each call is counted at once, so nothing is left to do."""

    def add_gradient(self, call: int, gradient: Tensor) -> None:
        """Add the gradient of a call's output."""
        plan, a, b, wanted = self._calls[call]
        self._visits[call] += 1
        with hide_operations():
            arranged = _arrange(gradient, plan.output_axes, plan.groups, plan.columns).float()
            product.count_backward(product.NonzeroCounts.of(arranged, True), a, b, self._spec, wanted)

    def describe(self, steps: int, examples: int) -> Geometry:
        """Its shape in a pass of so many time steps. The matrices of one example and step are its heads."""
        plan, a, *_ = self._calls[0]
        matrices = sum(call[0].groups for call in self._calls)
        steps = steps if matrices % (steps * examples) == 0 else 1
        heads = math.ceil(matrices / (steps * examples))
        return product.describe_product(
            torch.Size((steps, examples, heads, a.rows.shape[-1], plan.inner)), plan.columns
        )

    def count_forward(self, *, has_integer_spikes: bool) -> EngineCount:
        """What FP does."""
        assert self._spec.trace is not None
        outputs = sum(a.elements // plan.inner * plan.columns for plan, a, *_ in self._calls)
        written = {TensorClass.CURRENT: TensorCount.values(outputs, outputs)}
        return replace(self._spec.trace.count("", Engine.FP), writes=written, step_ops=(), paper_ops=self._paper_ops)

    def take_backward(self, *, shares_gradient: bool) -> tuple[int, dict[Engine, EngineCount]]:
        """As for a `SynapseCounter`."""
        trace, passes = self._spec.trace, max(self._visits.values(), default=0)
        assert trace is not None
        self._spec, self._visits = replace(self._spec, trace=Trace()), Counter()
        counts = {engine: count for _, engine, count in trace if engine is not Engine.FP}
        return passes, {engine: replace(count, step_ops=(), step_events=()) for engine, count in counts.items()}


def _count_product_ops(
    operands: tuple[Tensor, Tensor], counts: tuple[product.NonzeroCounts, ...], origins: tuple[Origin, Origin]
) -> PaperOps:
    """By the firing rate, the spikes of one operand add, and the zeros of the other are not skipped."""
    a, b = counts
    fan_outs = b.columns.shape[-1], a.rows.shape[-1]
    dense = a.elements * fan_outs[0]
    for side in sorted((0, 1), key=lambda side: not origins[side].spikes):  # a small product may be binary by chance
        if not counts[side].values:
            spikes_ops = int(counts[side].rows.sum()) * fan_outs[side]
            return PaperOps(dense, int((a.columns * b.rows).sum()), 0, spikes_ops, 0)
    for x, origin, fan_out in zip(operands, origins, fan_outs, strict=True):
        if (spikes := count_sent_spikes(x, origin)) is not None:
            return PaperOps(dense, 0, dense, spikes * fan_out, 0)
    return PaperOps(dense, 0, dense, 0, dense)


def _arrange(x: Tensor, axes: Axes, groups: int, columns: int) -> Tensor:
    """The matrices (1, groups, rows, columns) of a left operand or of a result."""
    return x.permute(axes).reshape(1, -1, groups, columns).transpose(1, 2)
