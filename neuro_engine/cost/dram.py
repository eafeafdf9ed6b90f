"""DRAM traffic of a trace on a chip: by layer, engine and tensor class.

A trace counts every tensor that an engine reads or writes, layer by layer over the batch, as if it went through DRAM
once. Buffers and policies reduce or repeat that traffic. The decisions depend only on the buffers of all cores and on
shapes, never on measured sparsity, because a compiler would have to decide before the chip runs. Therefore the bytes of
equal batches add up.

- Weights and their gradients stay on the chip if those of the whole network fit (`policy.weights`).
- The activations of the layers that fit stay on the chip (`policy.activations`, `neuro_engine.cost.activations`).
- If the weights of a layer do not fit into their buffer, the layer is computed in parts. Either the weights are split
  into slices, and for each slice FP reads its input again, BP its gradient, and WG both. Or input and gradient are
  split into chunks, and for each chunk the weights are read again, or the weight gradients summed up again. The layer
  uses the way that moves fewer bytes if nothing is skipped.
- FP stores the membranes of a spiking layer for BP as `policy.membrane` says. For a ReLU, BP reads its outputs.
  A frozen layer, which no gradient passes, stores and recomputes none.
- BP and WG share one read of the gradient if the gradient of one sample, with nothing skipped, fits the state buffers.
- The tensor of each sample begins at a new DRAM burst. If its size varies with sparsity, the last burst is half full on
  average.

Tensors without a known shape go through DRAM at most once.
"""

from __future__ import annotations

from typing import NamedTuple

from neuro_engine.chip import Chip
from neuro_engine.chip.schema import MembranePolicy, WeightPolicy
from neuro_engine.cost.activations import BufferPlan, BufferUse, has_backward, plan_buffers
from neuro_engine.cost.arrays import input_steps
from neuro_engine.cost.bit_planes import count_planes
from neuro_engine.cost.dataflow import count_pieces
from neuro_engine.trace import Engine, TensorClass, TensorCount, Trace

Bytes = dict[TensorClass, int]

_INPUTS = (TensorClass.INPUT, TensorClass.SPIKES)
_BY_WEIGHT = (TensorClass.WEIGHTS, TensorClass.WEIGHT_GRADIENT, TensorClass.OPTIMIZER)
"""Tensors that do not depend on samples. Each is contiguous for a whole layer."""
_MEMBRANE_BITS = {
    MembranePolicy.STORE16: 16,
    MembranePolicy.MASK8: 8,
    MembranePolicy.MASK1: 1,
    MembranePolicy.RECOMPUTE: 0,
}


class DramTraffic(NamedTuple):
    """Bytes read from and written to DRAM by tensor class. Classes without traffic are left out."""

    reads: Bytes
    writes: Bytes
    buffered_bytes: int = 0
    """Bytes of activations that are read from or written to the state buffers instead."""

    @property
    def bytes(self) -> int:
        """Bytes in both directions."""
        return sum(self.reads.values()) + sum(self.writes.values())


def dram_traffic(trace: Trace, chip: Chip, buffers: BufferPlan | None = None) -> dict[tuple[str, Engine], DramTraffic]:
    """The DRAM traffic of each layer and engine. The default of `buffers` is the result of `plan_buffers`."""
    if buffers is None:
        buffers = plan_buffers(trace, chip)
    resident = list_resident_tensors(trace, chip)
    result = {}
    for layer in trace.layers:
        use = buffers.get(layer, BufferUse())
        moves = _LayerTraffic(layer, trace, chip, resident if layer in trace.geometry else frozenset(), use)
        for engine in Engine:
            result[layer, engine] = moves.for_engine(engine)
    return result


def fp_runs(trace: Trace, layer: str, chip: Chip) -> int:
    """How often FP runs on a layer: twice if it recomputes the membranes for BP."""
    needs_membranes = _is_spiking(trace, layer) and has_backward(trace, layer)
    return 2 if needs_membranes and chip.policy.membrane is MembranePolicy.RECOMPUTE else 1


def _is_spiking(trace: Trace, layer: str) -> bool:
    """Whether a layer fires. A readout does not: its membrane is the output and leaves the chip."""
    return TensorClass.SPIKES in trace.count(layer, Engine.FP).writes


def list_resident_tensors(trace: Trace, chip: Chip) -> frozenset[TensorClass]:
    """The tensor classes that stay in the buffers for the whole network."""
    if chip.policy.weights is WeightPolicy.STREAM:
        return frozenset()
    weights, memory, cores = sum(shape.weights for shape in trace.geometry.values()), chip.memory, chip.cores.count
    sizes = (
        (TensorClass.WEIGHTS, memory.word_bits, memory.weight_buffer_bytes),
        (TensorClass.WEIGHT_GRADIENT, memory.accumulator_bits, memory.weight_gradient_buffer_bytes),
    )
    return frozenset(tensor for tensor, bits, buffer in sizes if weights * bits <= 8 * buffer * cores)


class _LoopOrder(NamedTuple):
    """How often an engine moves its tensors to compute all products of a batch."""

    streamed: int
    """Moves of the inputs or the gradient."""
    weights: int
    """Moves of the weights or the weight gradients."""


def _choose_loop_order(streamed: float, chunks: int, weights: float, slices: int, moves: int = 1) -> _LoopOrder:
    """Choose the order with fewer bytes: everything else for each slice of weights, or all weights for each chunk.

    Args:
        streamed: bytes of input or gradient, or of both, in a batch.
        chunks: number of chunks in which they go through their buffers.
        weights: bytes of the weights.
        slices: number of slices in which the weights go through their buffer.
        moves: 1 if the weights are only read for each chunk, 2 if they are sums that are written and read again.
    """
    if (slices - 1) * streamed <= moves * (chunks - 1) * weights:
        return _LoopOrder(slices, 1)
    return _LoopOrder(1, chunks)


class _LayerTraffic:
    """The DRAM traffic of one layer. The tensor classes `kept`, and the activations of `use`, stay on the chip."""

    def __init__(self, layer: str, trace: Trace, chip: Chip, kept: frozenset[TensorClass], use: BufferUse) -> None:
        self._use = use
        self._chip, self._kept, self._shape = chip, kept, trace.geometry.get(layer)
        self._counts = {engine: trace.count(layer, engine) for engine in Engine}
        self._spiking, self._fp_runs = _is_spiking(trace, layer), fp_runs(trace, layer, chip)
        self._has_backward = has_backward(trace, layer)
        self._gradient = self._counts[Engine.BP].writes.get(TensorClass.GRADIENT, TensorCount())
        self._orders = self._loop_orders(max(1, trace.steps))

    def for_engine(self, engine: Engine) -> DramTraffic:
        """The traffic of one engine."""
        count = self._counts[engine]
        reads = {
            tensor: self._read_count(engine, tensor) * self._size_bytes(tensor, tensor_count)
            for tensor, tensor_count in count.reads.items()
        }
        writes = {
            tensor: self._size_bytes(tensor, tensor_count, written=True)
            for tensor, tensor_count in count.writes.items()
        }
        if engine is Engine.BP and self._has_backward:
            if self._gradient_reads() and not writes.get(TensorClass.GRADIENT, 1):
                writes[TensorClass.GRADIENT] = self._gradient_bytes()
            if self._spiking and self._chip.policy.membrane is MembranePolicy.MASK1:
                spikes = self._counts[Engine.FP].writes[TensorClass.SPIKES]
                reads[TensorClass.SPIKES] = self._size_bytes(TensorClass.SPIKES, spikes, written=True)
            if values := count.reads.get(TensorClass.INPUT):  # the outputs of ReLUs
                reads[TensorClass.INPUT] = self._size_bytes(TensorClass.INPUT, values, written=True)
        if engine is Engine.WG:
            sums, chunks = writes.get(TensorClass.WEIGHT_GRADIENT, 0), self._orders[Engine.WG].weights
            reads[TensorClass.GRADIENT] = self._gradient_reads() * self._gradient_bytes()
            reads[TensorClass.WEIGHT_GRADIENT] = (chunks - 1) * sums
            writes[TensorClass.WEIGHT_GRADIENT] = chunks * sums
        use = self._use
        backward = use.bp if engine is Engine.BP else use.wg
        kept_reads, kept_writes = (use.fp_reads, use.fp_writes) if engine is Engine.FP else (backward, backward)
        buffered = sum(map(reads.pop, kept_reads.intersection(reads)))
        buffered += sum(map(writes.pop, kept_writes.intersection(writes)))
        reads, writes = ({tensor: size for tensor, size in side.items() if size} for side in (reads, writes))
        return DramTraffic(reads, writes, buffered)

    def _read_count(self, engine: Engine, tensor: TensorClass) -> int:
        """How often an engine reads a tensor."""
        if engine is Engine.UPDATE or tensor in (TensorClass.MEMBRANE, TensorClass.CURRENT):
            return 1
        order = self._orders[engine]
        times = order.weights if tensor is TensorClass.WEIGHTS else order.streamed
        return times * (self._fp_runs if engine is Engine.FP else 1)

    def _loop_orders(self, batches: int) -> dict[Engine, _LoopOrder]:
        shape, memory, cores = self._shape, self._chip.memory, self._chip.cores.count
        if shape is None:
            return dict.fromkeys(Engine, _LoopOrder(1, 1))
        reads = self._counts[Engine.FP].reads
        inputs = sum(reads[tensor].bytes for tensor in _INPUTS if tensor in reads) / batches
        gradient = self._gradient.elements * (1 + memory.word_bits) / 8 / batches
        of_inputs = count_pieces(inputs, cores * memory.spike_in_buffer_bytes)
        of_gradient = count_pieces(gradient, cores * memory.state_buffer_bytes)
        weights, sums = shape.weights * memory.word_bits / 8, shape.weights * memory.accumulator_bits / 8
        slices = count_pieces(weights, cores * memory.weight_buffer_bytes)
        of_sums = count_pieces(sums, cores * memory.weight_gradient_buffer_bytes)
        fp_inputs = 0.0 if TensorClass.SPIKES in self._use.fp_reads else inputs
        if TensorClass.GRADIENT in self._use.bp:  # reading them again takes nothing from DRAM
            inputs = gradient = 0.0
        return {
            Engine.FP: _choose_loop_order(fp_inputs, of_inputs, weights, slices),
            Engine.BP: _choose_loop_order(gradient, of_gradient, weights, slices),
            Engine.WG: _choose_loop_order(inputs + gradient, max(of_inputs, of_gradient), sums, of_sums, moves=2),
        }

    def _size_bytes(self, tensor: TensorClass, count: TensorCount, *, written: bool = False) -> int:
        """Bytes of a tensor under the chip's policy, in whole bursts."""
        if tensor in self._kept:
            return 0
        shape, size = self._shape, count.bytes
        if tensor is TensorClass.MEMBRANE and self._spiking:
            bits = _MEMBRANE_BITS[self._chip.policy.membrane] if self._has_backward else 0
            size = -(-size * bits // 16)  # the trace counts 16 bits per value
        if shape is None or not size or not count.elements or tensor in _BY_WEIGHT or tensor is TensorClass.CURRENT:
            return size
        burst = self._chip.dram.burst_bytes
        if tensor is TensorClass.GRADIENT:
            return size + round(count.elements / (shape.neurons * input_steps(shape))) * (burst // 2)
        read = tensor in _INPUTS and not written
        if tensor in _INPUTS and (
            planes := count_planes(shape.input_spikes if read else shape.output_spikes, Engine.FP, self._chip)
        ):
            size = TensorCount.values(count.elements, count.nonzeros, planes).bytes
        samples = count.elements / (shape.inputs * input_steps(shape) if read else shape.neurons * shape.steps)
        return round(samples * burst * count_pieces(size / samples, burst))

    def _gradient_reads(self) -> int:
        """How often WG reads the gradient from memory, without the read that it shares with BP."""
        shape, memory = self._shape, self._chip.memory
        if shape is None or not self._counts[Engine.WG].dense_ops:
            return 0
        bits = shape.neurons * input_steps(shape) * (1 + memory.word_bits)
        shared = bits <= 8 * memory.state_buffer_bytes * self._chip.cores.count
        return self._orders[Engine.WG].streamed - shared

    def _gradient_bytes(self) -> int:
        """Bytes of the gradient in memory, also if BP alone would keep it on the chip."""
        count = self._gradient
        stored = TensorCount.sparse(count.elements, count.nonzeros, self._chip.memory.word_bits).bytes
        return self._size_bytes(
            TensorClass.GRADIENT, TensorCount(count.elements, count.nonzeros, count.bytes or stored)
        )
