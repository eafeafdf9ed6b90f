"""The kernels of a training step on a GPU, and what each reads from and writes to DRAM.

For one layer and batch, in FP16, the model uses these sizes: x bytes of input, y of current, a of outputs of the
neurons and w of weights. Usually a = y. If the input is the same in all T steps, the current is computed once and a = T
y.

A kernel finds a part of what the kernel before it wrote in a cache of C bytes. It reads the rest of a tensor of S bytes
from DRAM, the fraction

    miss(S) = min(max((S - C) / C, 0), 1)

All writes go to DRAM. What the backward pass needs of the forward pass is read from DRAM. If the network runs step by
step, S is the size of one step. Weights, their gradients and membranes are then read again in each step, unless
everything that a step uses is in the cache.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from neuro_engine.cost.networks import NetworkShape

VALUE_BYTES = 2
"""FP16."""
POSITION_BYTES = 8
"""Size of the position of a maximum in a pool: torch stores int64 (quoted: torch.nn.functional.max_pool2d)."""


class MemoryPasses(NamedTuple):
    """Passes over all neurons of a time step."""

    reads: int
    writes: int
    kept: int
    """Reads or writes that always reach DRAM: the forward pass writes them and the backward pass reads them."""
    launches: int
    """Kernels per time step."""


EAGER_FORWARD = MemoryPasses(reads=16, writes=12, kept=3, launches=12)
EAGER_BACKWARD = MemoryPasses(reads=15, writes=11, kept=2, launches=10)
"""Counted by `python -m benchmarks.gpu_traffic`, not measured on a GPU: operands and results of torch's operations in
SpikingJelly 2.0.0's LIFNode (multi-step, torch backend, hard reset, detached) at T = 4. Forward 15.5 and 11.75 passes,
backward 15.25 and 11.0. Two of them are kept, and the spikes."""


class Variant(StrEnum):
    """How well the kernels are written."""

    EAGER = "eager"
    """Neurons as element-wise kernels, one operation and one time step at a time, as without a compiler."""
    FUSED = "fused"
    """All time steps of a layer's neurons in one kernel, as in the libraries' own kernels. The rest as in eager."""
    IDEAL = "ideal"
    """Only the reads and writes that the convolutions need from each other. Spikes have 8 bits."""


class GpuTensor(StrEnum):
    """What a tensor in the GPU's memory holds, in FP16 unless stated otherwise. Names are those of `TensorClass`."""

    INPUT = "input"
    """The network's input."""
    SPIKES = "spikes"
    """Spikes, their sums, and the positions of the maxima in pools."""
    CURRENT = "current"
    """Synaptic current, before and after the norm."""
    MEMBRANE = "membrane"
    """What neurons store for the backward pass. With eager kernels also the results of their single operations."""
    GRADIENT = "gradient"
    """Gradients of spikes and currents."""
    WEIGHTS = "weights"
    """Weights."""
    WEIGHT_GRADIENT = "weight_gradient"
    """Gradients of the weights."""
    OPTIMIZER = "optimizer"
    """The optimizer's 32-bit copy of the weights, and its moments, 32 bits per value."""


@dataclass(frozen=True, slots=True)
class Kernel:
    """A kernel of a training step.

    Attributes:
        layer: the layer for which it runs.
        name: what it does.
        reads: bytes read from DRAM by tensor.
        writes: bytes written to DRAM by tensor.
        operations: operations of its matrix product. A multiplication and an addition count as two.
        launches: number of launches; 0 if another kernel does this work as well.
    """

    layer: str
    name: str
    reads: Mapping[GpuTensor, float]
    writes: Mapping[GpuTensor, float]
    operations: float = 0.0
    launches: int = 1

    @property
    def bytes(self) -> float:
        """Bytes moved to and from DRAM."""
        return sum(self.reads.values()) + sum(self.writes.values())


@dataclass(frozen=True, slots=True)
class GpuStep:
    """A training step.

    Attributes:
        shape: the network.
        batch: number of examples in the step.
        variant: how the kernels are written.
        folded: True if time is part of the batch, False if the network runs step by step.
        moments: numbers that the optimizer keeps for each weight.
        cache_bytes: bytes that the cache keeps from one kernel to the next.
    """

    shape: NetworkShape
    batch: int
    variant: Variant
    folded: bool
    moments: int
    cache_bytes: float

    def kernels(self) -> Iterator[Kernel]:
        """The kernels, layer by layer."""
        bound = set()
        touched = sum(_LayerKernels(self, name, 0.0).touched for name in self.shape.layers)
        for name in self.shape.layers:
            layer = _LayerKernels(self, name, self.miss_fraction(touched))
            if layer.sources and (layer.sources, layer.x) not in bound:  # layers that read the same sum share it
                yield from layer.kernels_between()
                bound.add((layer.sources, layer.x))
            yield from layer.forward()
            yield from layer.backward()

    def miss_fraction(self, size: float) -> float:
        """Fraction of `size` bytes that is no longer in the cache."""
        return min(max(size / self.cache_bytes - 1.0, 0.0), 1.0)


_T = GpuTensor


class _LayerKernels:
    """The kernels of one layer. `lost` is the fraction of a step's data that has left the cache by the next step."""

    def __init__(self, step: GpuStep, name: str, lost: float) -> None:
        shape, self.name, self.step, self.lost = step.shape, name, step, lost
        geometry = self.geometry = shape.layers[name]
        self.sources = shape.sources(name)
        self.ideal, self.eager = step.variant is Variant.IDEAL, step.variant is Variant.EAGER
        self.steps, self.computed = geometry.steps, 1 if geometry.static else geometry.steps
        values = step.batch * VALUE_BYTES
        self.x = values * self.computed * geometry.inputs
        self.y = values * self.computed * geometry.neurons
        self.a = values * self.steps * geometry.neurons
        self.w = VALUE_BYTES * geometry.weights
        self.normalised = shape.normalised_by_batch and name not in shape.readouts
        self.input = _T.SPIKES if self.sources else _T.INPUT
        self.stored_x = self.x / 2 if self.ideal and self.sources else self.x  # ideal: 8-bit spikes
        self.operations = 2.0 * step.batch * self.computed * geometry.synapses
        self.launches = 1 if step.folded else self.computed
        self.passes = 1.0 if step.folded else 1.0 + (self.computed - 1) * lost  # over the weights

    @property
    def touched(self) -> float:
        """Bytes that one time step of the forward pass uses."""
        return self.w + (self.x + self.y) / self.computed

    def miss_fraction(self, size: float) -> float:
        """Fraction of the previous kernel's output that is read from DRAM."""
        return self.step.miss_fraction(size if self.step.folded else size / self.steps)

    def kernel(
        self,
        name: str,
        reads: Mapping[GpuTensor, float],
        writes: Mapping[GpuTensor, float],
        operations: float = 0.0,
        launches: int | None = None,
    ) -> Kernel:
        return Kernel(self.name, name, reads, writes, operations, self.launches if launches is None else launches)

    def forward(self) -> Iterator[Kernel]:
        x, y, a = self.stored_x, self.y, self.a
        in_registers = self.ideal and not self.normalised  # the neurons use the current where it was computed
        reads = {self.input: x * self.miss_fraction(x), _T.WEIGHTS: self.w * self.passes}
        yield self.kernel("synapse forward", reads, {} if in_registers else {_T.CURRENT: y}, self.operations)
        if self.normalised and not self.ideal:
            yield self.kernel("norm forward", {_T.CURRENT: 2 * y * self.miss_fraction(y)}, {_T.CURRENT: y})
        if self.computed < self.steps and not self.ideal:
            yield self.kernel("repeat", {_T.CURRENT: y * self.miss_fraction(y)}, {_T.CURRENT: a})
        yield self.neuron_forward(in_registers)

    def neuron_forward(self, in_registers: bool) -> Kernel:
        a, carried = self.a, self.carried
        if self.eager:
            reads = {
                _T.CURRENT: a * self.miss_fraction(a),
                _T.SPIKES: a * self.miss_fraction(a),
            }  # the spikes of the steps are joined
            reads[_T.MEMBRANE] = a * ((EAGER_FORWARD.reads - 2) * self.between_operations + carried)
            written = EAGER_FORWARD.writes - EAGER_FORWARD.kept
            writes = {
                _T.MEMBRANE: a * (EAGER_FORWARD.kept - 1 + written * self.between_operations + carried),
                _T.SPIKES: a,
            }
            return self.kernel("neuron forward", reads, writes, launches=EAGER_FORWARD.launches * self.steps)
        if not self.ideal:
            reads = {_T.CURRENT: a * self.miss_fraction(a), _T.MEMBRANE: a * carried}
            return self.kernel("neuron forward", reads, {_T.MEMBRANE: a * (1 + carried), _T.SPIKES: a})
        if in_registers:
            writes = {_T.MEMBRANE: a * (1 + carried), _T.SPIKES: a / 2}
            return self.kernel("neuron forward", {_T.MEMBRANE: a * carried}, writes, launches=0)
        reads = {_T.CURRENT: self.y * self.miss_fraction(self.y), _T.MEMBRANE: a * carried}
        return self.kernel("neuron forward", reads, {_T.MEMBRANE: a * carried, _T.SPIKES: a / 2})

    @property
    def between_operations(self) -> float:
        """Fraction of the data between two operations of eager neurons that goes through DRAM: three tensors a step."""
        return self.step.miss_fraction(3 * self.a / self.steps)

    @property
    def carried(self) -> float:
        """Passes over membranes or their gradients between time steps. Eager kernels already count some of them."""
        if self.step.folded:
            return 0.0
        return self.lost * (1.0 - self.between_operations) if self.eager else self.lost

    def backward(self) -> Iterator[Kernel]:
        y, a = self.y, self.a
        yield self.neuron_backward()
        if self.computed < self.steps and not self.ideal:
            yield self.kernel("sum over time", {_T.GRADIENT: a * self.miss_fraction(a)}, {_T.GRADIENT: y})
        if self.normalised and not self.ideal:  # first sums over the batch, then the gradient
            reread_fraction = self.miss_fraction(2 * y)
            reads = {_T.GRADIENT: y * (self.miss_fraction(y) + reread_fraction), _T.CURRENT: y * (1 + reread_fraction)}
            yield self.kernel("norm backward", reads, {_T.GRADIENT: y})
        gradient = {_T.GRADIENT: y * self.miss_fraction(y)}
        if self.sources:
            reads = {**gradient, _T.WEIGHTS: self.w * self.passes}
            yield self.kernel("synapse backward", reads, {_T.GRADIENT: self.x}, self.operations)
        summed = {_T.WEIGHT_GRADIENT: self.w * (self.passes - 1)}
        writes = {_T.WEIGHT_GRADIENT: self.w * self.passes}
        yield self.kernel("weight gradient", {**gradient, **summed, self.input: self.stored_x}, writes, self.operations)
        yield self.update()

    def neuron_backward(self) -> Kernel:
        a, y, carried = self.a, self.y, self.carried
        error = a * self.miss_fraction(a)
        if self.eager:
            passed_on = EAGER_BACKWARD.reads - EAGER_BACKWARD.kept - 1
            reads = {_T.GRADIENT: error}
            reads[_T.MEMBRANE] = a * (EAGER_BACKWARD.kept + passed_on * self.between_operations + carried)
            rest = a * ((EAGER_BACKWARD.writes - 1) * self.between_operations + carried)
            writes, launches = {_T.GRADIENT: a, _T.MEMBRANE: rest}, EAGER_BACKWARD.launches * self.steps
            return self.kernel("neuron backward", reads, writes, launches=launches)
        if self.ideal and self.normalised:  # recomputes the membranes twice: for the sums, then for the gradient
            reread_fraction = self.miss_fraction(a + y)
            reads = {
                _T.GRADIENT: error + a * reread_fraction,
                _T.CURRENT: y * (1 + reread_fraction),
                _T.MEMBRANE: a * carried,
            }
            return self.kernel("neuron backward", reads, {_T.GRADIENT: y, _T.MEMBRANE: a * carried})
        reads = {_T.GRADIENT: error, _T.MEMBRANE: a * (1 + carried)}
        writes = {_T.GRADIENT: y if self.ideal else a, _T.MEMBRANE: a * carried}
        return self.kernel("neuron backward", reads, writes)

    def update(self) -> Kernel:
        """FP16 weights and gradients, FP32 copy of the weights and moments (Micikevicius et al., ICLR 2018)."""
        parameters = self.step.shape.parameters(self.name)
        master = 4.0 * parameters * (1 + self.step.moments)
        reads = {_T.WEIGHT_GRADIENT: float(VALUE_BYTES * parameters), _T.OPTIMIZER: master}
        writes = {_T.OPTIMIZER: master, _T.WEIGHTS: float(VALUE_BYTES * parameters)}
        return self.kernel("update", reads, writes, launches=1)

    def kernels_between(self) -> Iterator[Kernel]:
        """The kernels between this layer and its sources: they add branches, add gradients, and pool."""
        shape = self.step.shape
        source = shape.layers[self.sources[0]]
        size = float(VALUE_BYTES * self.step.batch * self.steps * source.neurons)
        if len(self.sources) > 1:
            branches = size / 2 if self.ideal else size * (1 + self.miss_fraction(size))
            yield self.kernel("add", {_T.SPIKES: branches}, {} if self.ideal else {_T.SPIKES: size})
        extra_readers = self.count_readers() - 1
        if extra_readers:
            reads = extra_readers * (size if self.ideal else size * (1 + self.miss_fraction(size)))
            yield self.kernel(
                "add gradients", {_T.GRADIENT: reads}, {} if self.ideal else {_T.GRADIENT: extra_readers * size}
            )
        if source.neurons > self.geometry.inputs and not self.ideal:
            positions = 0.0 if self.name in shape.values else POSITION_BYTES / VALUE_BYTES * self.x
            yield self.kernel("pool", {_T.SPIKES: size * self.miss_fraction(size)}, {_T.SPIKES: self.x + positions})
            reads_back = {_T.GRADIENT: self.x * self.miss_fraction(self.x), _T.SPIKES: positions}
            yield self.kernel("pool backward", reads_back, {_T.GRADIENT: size})

    def count_readers(self) -> int:
        """Number of readers of the sum of this layer's sources: layers, and longer sums that contain it."""
        shape = self.step.shape
        read = [shape.sources(name) for name in shape.layers]
        return read.count(self.sources) + any(set(self.sources) < set(other) for other in read)
