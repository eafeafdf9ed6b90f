"""The trace: counts of what the engines did, as integers.

A trace is passive: the engines write to it while they compute and never read it, so results do not depend on it.
It does not depend on a chip. `neuro_engine.cost` computes cycles, joules and bytes from a trace and a chip.
Traces can be added: the trace of a round is the sum of the traces of its steps. A sum also keeps its batches apart by
their kind, because a chip uses its buffers differently for each size and length.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import lru_cache
from itertools import zip_longest
from operator import add
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

from neuro_engine.geometry import Geometry

if TYPE_CHECKING:
    from torch import Tensor

OTHER_MODULE = "other#"
"""What the names of layers begin with that run in a step, but are no part of the network, such as a teacher's."""


class Engine(StrEnum):
    """A unit of a core."""

    FP = "fp"
    """Feedforward propagation: synaptic current and neuron dynamics."""
    BP = "bp"
    """Back-propagation: neuron and synaptic error."""
    WG = "wg"
    """Weight gradient."""
    UPDATE = "update"
    """Optimizer step, once per batch."""


class TensorClass(StrEnum):
    """What the values of a tensor in memory are."""

    INPUT = "input"
    """Analog values, such as pixels or the outputs of ReLUs, 16 bits per value."""
    SPIKES = "spikes"
    """Spikes as bitmaps, 1 bit per neuron and time step."""
    CURRENT = "current"
    """Synaptic current and its gradient where they go through memory, as for a batch norm; 16 bits per value."""
    MEMBRANE = "membrane"
    """Membrane potential before the reset, kept for BP, 16 bits per value."""
    GRADIENT = "gradient"
    """Gradient of the synaptic current: a bitmap, and 16 bits for each non-zero value."""
    WEIGHTS = "weights"
    """Weights, 16 bits per value."""
    WEIGHT_GRADIENT = "weight_gradient"
    """Weight gradients, 32 bits per value."""
    OPTIMIZER = "optimizer"
    """The optimizer's 32-bit copy of the weights, and its moments, 32 bits per value."""


@dataclass(frozen=True, slots=True)
class TensorCount:
    """Size of a tensor, or of a sum of tensors, that an engine reads or writes."""

    elements: int = 0
    nonzeros: int = 0
    bytes: int = 0

    def __add__(self, other: TensorCount) -> TensorCount:
        return TensorCount(self.elements + other.elements, self.nonzeros + other.nonzeros, self.bytes + other.bytes)

    @classmethod
    def bitmap(cls, elements: int, nonzeros: int) -> TensorCount:
        """A tensor of spikes: one bit per element."""
        return cls(elements, nonzeros, -(-elements // 8))

    @classmethod
    @lru_cache(maxsize=1024)  # most counts are the same in each step
    def values(cls, elements: int, nonzeros: int, bits: int = 16) -> TensorCount:
        """A dense tensor: `bits` bits per element."""
        return cls(elements, nonzeros, -(-elements * bits // 8))

    @classmethod
    def sparse(cls, elements: int, nonzeros: int, bits: int = 16) -> TensorCount:
        """A sparse tensor: a bitmap, and `bits` bits for each non-zero element."""
        return cls(elements, nonzeros, -(-elements // 8) + -(-nonzeros * bits // 8))


def _merge_counts(
    a: Mapping[TensorClass, TensorCount], b: Mapping[TensorClass, TensorCount]
) -> Mapping[TensorClass, TensorCount]:
    if not (a and b):
        return a or b
    return {**a, **{k: a[k] + count if k in a else count for k, count in b.items()}}


def _add_steps(a: tuple[int, ...], b: tuple[int, ...]) -> tuple[int, ...]:
    return tuple([x + y for x, y in zip_longest(a, b, fillvalue=0)]) if a and b else a or b


@dataclass(frozen=True, slots=True)
class PaperOps:
    """Operations of FP in the two conventions of papers, see `neuro_engine.cost.operation_energy`.

    Attributes:
        dense: the dense operations of the calls that the other numbers describe.
        additions: if only single spikes add.
        multiply_adds: the others.
        rate_additions: if each spike adds, also within a sum, a mean or a bin.
        rate_multiply_adds: the others.
    """

    dense: int
    additions: float = 0
    multiply_adds: float = 0
    rate_additions: float = 0
    rate_multiply_adds: float = 0

    def __add__(self, other: PaperOps) -> PaperOps:
        return PaperOps(
            self.dense + other.dense,
            self.additions + other.additions,
            self.multiply_adds + other.multiply_adds,
            self.rate_additions + other.rate_additions,
            self.rate_multiply_adds + other.rate_multiply_adds,
        )

    def scale_to(self, dense: int) -> PaperOps:
        """The operations of similar calls that have so many dense ones."""
        if dense == self.dense or not self.dense:
            return self
        numbers = self.additions, self.multiply_adds, self.rate_additions, self.rate_multiply_adds
        return PaperOps(dense, *(number * dense / self.dense for number in numbers))


@dataclass(frozen=True, slots=True)
class EngineCount:
    """What one engine did for one layer.

    Attributes:
        dense_ops: synaptic operations if nothing were skipped, padding included.
        executed_ops: synaptic operations that the chip does not skip, padding left out. It skips zeros among spikes,
            inputs and gradients. It does not skip a weight that is 0, so pruning changes no count.
        multiplies: True if an operation multiplies and adds. False if the operand is a spike, so that it only adds.
        neuron_updates: neurons times time steps whose membrane (FP) or membrane gradient (BP) was computed; for
            UPDATE, the number of weights.
        reads: tensors that the engine read, by class.
        writes: tensors that the engine wrote, by class.
        step_ops: executed operations at each time step; empty if there are no time steps.
        step_events: non-zero values produced at each time step: spikes in FP, gradients in BP.
        waits_for_batch: True if no result is ready before the whole batch is computed, as with a batch norm.
        value_ops: the executed operations that multiply although `multiplies` is False, because some calls had values.
        spikes: number of the spikes in FP, of which a neuron may send several in a step; 0 if it was not counted.
        paper_ops: None unless the values of the inputs were inspected, as a meter does in FP.
    """

    dense_ops: int = 0
    executed_ops: int = 0
    multiplies: bool = False
    neuron_updates: int = 0
    reads: Mapping[TensorClass, TensorCount] = field(default_factory=dict)
    writes: Mapping[TensorClass, TensorCount] = field(default_factory=dict)
    step_ops: tuple[int, ...] = ()
    step_events: tuple[int, ...] = ()
    waits_for_batch: bool = False
    value_ops: int = 0
    spikes: int = 0
    paper_ops: PaperOps | None = None

    def __add__(self, other: EngineCount) -> EngineCount:
        return EngineCount(
            self.dense_ops + other.dense_ops,
            self.executed_ops + other.executed_ops,
            self.multiplies or other.multiplies,
            self.neuron_updates + other.neuron_updates,
            _merge_counts(self.reads, other.reads),
            _merge_counts(self.writes, other.writes),
            _add_steps(self.step_ops, other.step_ops),
            _add_steps(self.step_events, other.step_events),
            self.waits_for_batch or other.waits_for_batch,
            self.value_ops + other.value_ops,
            self.spikes + other.spikes,
            self.paper_ops + other.paper_ops
            if self.paper_ops and other.paper_ops
            else self.paper_ops or other.paper_ops,
        )

    @property
    def multiplications(self) -> int:
        """The executed operations that multiply."""
        return self.executed_ops if self.multiplies else self.value_ops


Recorder = Callable[["Trace", Sequence[int]], None]
"""Records counts in a trace. Each count is a constant plus multiples of the numbers."""
BatchKind = Hashable
"""What batches share that can be costed together: their size, their layers' shapes, and each engine's dense work."""
_MOST_POSTPONED = 16


class Trace:
    """Counts by layer and engine, in the order in which the layers first ran.

    Count each batch in a trace of its own, and add these with `+=`. Batches that are recorded directly into one trace
    cost as much as their mean. What is recorded into a sum belongs to the batch that was added last.

    Attributes:
        steps: number of batches counted.
        samples: number of examples counted, over all batches.
        is_prediction: whether its cost leaves out what FP stores for a backward pass. Adding a trace does not set it.
    """

    is_prediction = False

    def __init__(self) -> None:
        self.steps = 0
        self.samples = 0
        self._counts: dict[str, dict[Engine, EngineCount]] = {}
        self._geometry: dict[str, Geometry] = {}
        self._recorders: list[Recorder] = []
        self._numbers: list[Sequence[int]] = []
        self._times = 1
        """The recorders stand for so many traces, and their numbers are the sums over these."""
        self._by_kind: dict[BatchKind, Trace] = {}
        """Empty while all batches are of one kind."""
        self._kind: BatchKind = None
        """That of the newest batch. None until a second batch needs it."""
        self._newest: tuple[float, list[Recorder]] | None = None
        """The size and the recorders of the newest batch, if it has nothing else. Equal ones mean the same kind."""

    def record_later(self, recorder: Recorder, numbers: Sequence[int] = ()) -> None:
        """Act as if `recorder` were called now, but call it only when the trace is read.

        In a small network, making the counts takes longer than the kernels. Traces with equal recorders are added by
        adding their numbers, so the counts of a round are made once. So are those of one recorder that repeats.
        """
        if self._by_kind:
            recorder(self, numbers)
        elif self._recorders == [recorder]:
            self._numbers, self._times = [list(map(add, self._numbers[0], numbers))], self._times + 1
        elif self._counts or self._times > 1 or len(self._recorders) >= _MOST_POSTPONED or type(self) is not Trace:
            recorder(self, numbers)
        else:
            self._recorders.append(recorder)
            self._numbers.append(numbers)

    def _catch_up(self) -> None:
        """Call the recorders that wait."""
        if not self._recorders:
            return
        waiting, left = list(zip(self._recorders, self._numbers, strict=True)), self._times - 1
        self._recorders, self._numbers, self._times = [], [], 1
        # The recorder of an update reads the counts of its own step
        first = Trace() if self._counts or self._by_kind else self
        constants = Trace()
        for recorder, numbers in waiting:
            recorder(first, numbers)
            if left:
                recorder(constants, [0] * len(numbers))
        if first is not self:
            self._add_counts(first)
        for bit in range(left.bit_length()):
            if bit:
                constants._add_counts(constants)
            if left >> bit & 1:
                self._add_counts(constants)

    def __getstate__(self) -> dict[str, Any]:
        self._catch_up()
        return {**vars(self), "_newest": None}  # recorders refer to kernels

    def describe(self, layer: str, geometry: Geometry) -> None:
        """Store the shape of a layer's synapses.

        Batches may differ in size and length. A sum has the shapes of its first batch, and `split_by_kind` has all.
        """
        self._store_shape(layer, geometry)
        if self._by_kind:
            self._by_kind[self._kind].describe(layer, geometry)

    def _store_shape(self, layer: str, geometry: Geometry) -> None:
        self._catch_up()
        self._geometry.setdefault(layer, geometry)

    @property
    def geometry(self) -> Mapping[str, Geometry]:
        """The shape of each layer's synapses."""
        self._catch_up()
        return MappingProxyType(self._geometry)

    def copy_shapes(self) -> Trace:
        """A new trace with the same batches, examples and shapes, and no counts."""
        empty = Trace()
        empty.steps, empty.samples = self.steps, self.samples
        for layer, shape in self.geometry.items():
            empty.describe(layer, shape)
        return empty

    def record(self, layer: str, engine: Engine, count: EngineCount) -> None:
        """Add a count of what `engine` did for `layer`."""
        self._store_count(layer, engine, count)
        if self._by_kind:
            self._by_kind[self._kind].record(layer, engine, count)

    def _store_count(self, layer: str, engine: Engine, count: EngineCount) -> None:
        self._catch_up()
        counts = self._counts.setdefault(layer, {})
        counts[engine] = counts[engine] + count if engine in counts else count

    def inspect_input(self, layer: str, x: Tensor, *, is_constant: bool, has_integer_spikes: bool) -> None:
        """The engines show an input that multiplies, before they record its FP. Only a meter's trace looks at it."""

    def count(self, layer: str, engine: Engine) -> EngineCount:
        """What `engine` did for `layer`; all zeros if it did nothing."""
        self._catch_up()
        return self._counts.get(layer, {}).get(engine, EngineCount())

    @property
    def layers(self) -> tuple[str, ...]:
        """The layers, in the order in which they first ran."""
        self._catch_up()
        return tuple(self._counts)

    def __iter__(self) -> Iterator[tuple[str, Engine, EngineCount]]:
        self._catch_up()
        for layer, counts in self._counts.items():
            for engine, count in counts.items():
                yield layer, engine, count

    def __iadd__(self, other: Trace) -> Trace:
        for batches in other.split_by_kind():
            if batches.steps:
                self._follow_kind(batches)
            self._add_to_totals(batches)
            if self._by_kind:
                self._by_kind[self._kind]._add_to_totals(batches)
        return self

    def split_by_kind(self) -> list[Trace]:
        """The batches of each kind, to be read only. Their sum is this trace."""
        parts = list(self._by_kind.values())
        if not parts or (sum(x.steps for x in parts), sum(x.samples for x in parts)) != (self.steps, self.samples):
            return [self]  # also if the caller has declared other batches than it has added
        for part in parts:
            part.is_prediction = self.is_prediction
        return parts

    def find_newest_kind(self) -> BatchKind:
        """The kind of the batch that was added last. The trace must have a batch."""
        if self._kind is None:
            self._kind = self._describe_kind()
        return self._kind

    def continue_kind(self, kind: BatchKind) -> None:
        """Let further counts belong to an earlier batch, for which `find_newest_kind` has returned `kind`."""
        self._kind, self._newest = kind, None

    def _follow_kind(self, added: Trace) -> None:
        newest = (added.samples / added.steps, list(added._recorders)) if added._has_only_recorders else None
        if self.steps and (newest is None or newest != self._newest):
            before, self._kind = self.find_newest_kind(), added._describe_kind()
            if not self._by_kind and self._kind != before:
                self._by_kind = {before: self._copy_totals()}
            if self._by_kind and self._kind not in self._by_kind:
                self._by_kind[self._kind] = Trace()
        self._newest = newest

    def _describe_kind(self) -> BatchKind:
        trace = self._copy_totals() if self._recorders else self  # reading it would end the quick way of adding
        work = frozenset(
            (layer, engine, count.multiplies, count.dense_ops / self.steps, count.neuron_updates / self.steps)
            for layer, engine, count in trace
            if engine is not Engine.UPDATE and (count.dense_ops or count.neuron_updates)
        )
        return self.samples / self.steps, frozenset(trace.geometry.items()), work

    @property
    def _has_only_recorders(self) -> bool:
        return bool(self._recorders) and not (self._counts or self._geometry)

    def _copy_totals(self) -> Trace:
        copied = Trace()
        copied._add_to_totals(self)
        return copied

    def _add_to_totals(self, other: Trace) -> None:
        self.steps += other.steps
        self.samples += other.samples
        if not other._has_only_recorders or type(self) is not Trace:
            self._add_counts(other)
        elif self._recorders == other._recorders:
            self._numbers = [list(map(add, *pair)) for pair in zip(self._numbers, other._numbers, strict=True)]
            self._times += other._times
        else:
            self._catch_up()
            self._recorders, self._numbers, self._times = list(other._recorders), list(other._numbers), other._times

    def _add_counts(self, other: Trace) -> None:
        describe, record = (self._store_shape, self._store_count) if self._by_kind else (self.describe, self.record)
        for layer, shape in other.geometry.items():
            describe(layer, shape)
        for layer, engine, count in other:
            record(layer, engine, count)

    @property
    def waits_for_batch(self) -> bool:
        """Whether a layer needs the whole batch before it has any result."""
        return any(count.waits_for_batch for _, _, count in self)

    def spike_rate(self, layer: str) -> float:
        """Fraction of the layer's neurons and time steps that fired; 0.0 for a layer without spikes."""
        spikes = self.count(layer, Engine.FP).writes.get(TensorClass.SPIKES, TensorCount())
        return spikes.nonzeros / spikes.elements if spikes.elements else 0.0

    def mean_spikes(self, layer: str) -> float | None:
        """Mean number of spikes of a neuron in a time step. None without spikes, or if only the rate was counted."""
        count = self.count(layer, Engine.FP)
        written = count.writes.get(TensorClass.SPIKES, TensorCount())
        if not written.elements:
            return None
        if count.spikes or not written.nonzeros:
            return count.spikes / written.elements
        shape = self.geometry.get(layer)
        is_binary = written.bytes < 2 * written.elements and (shape is None or shape.output_spikes == 1)
        return self.spike_rate(layer) if is_binary else None

    def mean_spike_rate(self) -> float | None:
        """The firing rate over all layers of the network; None if no layer has spikes."""
        layers = [layer for layer in self.layers if not layer.startswith(OTHER_MODULE)]
        written = [self.count(layer, Engine.FP).writes.get(TensorClass.SPIKES, TensorCount()) for layer in layers]
        spikes = sum(written, TensorCount())
        return spikes.nonzeros / spikes.elements if spikes.elements else None

    def gradient_density(self, layer: str) -> float:
        """Fraction of the gradients of the layer's synaptic current that are not zero."""
        gradient = self.count(layer, Engine.BP).writes.get(TensorClass.GRADIENT, TensorCount())
        return gradient.nonzeros / gradient.elements if gradient.elements else 0.0


def batch_norm_passes(elements: int, *, has_backward: bool = True) -> dict[Engine, EngineCount]:
    """What a batch norm adds to FP and BP: it stores the current in memory and reads it again.

    The statistics need the whole batch before the first value can be normalised. FP therefore writes the current and
    reads it again. BP first sums over the gradient and over its product with the current, then needs both once more: it
    reads the current twice, writes the gradient and reads it again.

    Args:
        elements: number of values of the current, over batch and time.
        has_backward: False for a pass without gradients.
    """
    once = TensorCount.values(elements, elements)
    current = {TensorClass.CURRENT: once}
    passes = {Engine.FP: EngineCount(reads=current, writes=current, waits_for_batch=True)}
    if has_backward:
        passes[Engine.BP] = EngineCount(reads={TensorClass.CURRENT: once + once + once}, writes=current)
    return passes


def values_written(elements: int) -> EngineCount:
    """What FP adds for a layer with ReLUs: it writes their outputs. They have no state, so they count as no neurons."""
    return EngineCount(writes={TensorClass.INPUT: TensorCount.values(elements, elements)})


def gradients_written(parameters: int) -> EngineCount:
    """What WG writes for the optimizer: one FP32 sum per parameter.

    Args:
        parameters: number of parameters: weights, gains, shifts and biases.
    """
    return EngineCount(writes={TensorClass.WEIGHT_GRADIENT: TensorCount.values(parameters, parameters, bits=32)})


def weights_updated(parameters: int, moments: int) -> EngineCount:
    """What the optimizer does in one step.

    Args:
        parameters: number of parameters: weights, gains, shifts and biases.
        moments: numbers that the optimizer keeps for all parameters together.
    """
    master = TensorCount.values(parameters + moments, parameters + moments, bits=32)
    gradient = TensorCount.values(parameters, parameters, bits=32)
    return EngineCount(
        dense_ops=parameters,
        executed_ops=parameters,
        multiplies=True,
        neuron_updates=parameters,
        reads={TensorClass.OPTIMIZER: master, TensorClass.WEIGHT_GRADIENT: gradient},
        writes={TensorClass.OPTIMIZER: master, TensorClass.WEIGHTS: TensorCount.values(parameters, parameters)},
    )
