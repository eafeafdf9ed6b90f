"""Plans which activations of a trace stay in the state buffers (`policy.activations`).

A layer keeps all its activations or none: its input for WG, its membranes or the outputs of its ReLUs for BP, and the
current of a batch norm. BP writes the gradient over the membranes. A layer without BP holds its input only until its FP
ends. A map between layers avoids the DRAM if the layers at both ends keep theirs. Neurons that a trace lists apart
from their synapses share the room of those, as in one layer.

The sizes are those without zeros, so the plan depends on shapes alone. `neuro_engine.mapping.buffers` counts the room.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from neuro_engine.chip import Chip
from neuro_engine.chip.schema import ActivationPolicy
from neuro_engine.cost.arrays import input_steps
from neuro_engine.geometry import Geometry
from neuro_engine.mapping import MappingSetup, ResidentWeights
from neuro_engine.mapping.buffers import LayerNeeds, choose_kept_layers
from neuro_engine.mapping.plan import count_micro_batches
from neuro_engine.mapping.work import Activations
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace

_MAPS: Final = frozenset({TensorClass.INPUT, TensorClass.SPIKES})
_FORWARD: Final = _MAPS | {TensorClass.CURRENT}
_ALL: Final = _FORWARD | {TensorClass.MEMBRANE, TensorClass.GRADIENT}
_OUTPUTS: Final = (TensorClass.SPIKES, TensorClass.INPUT, TensorClass.MEMBRANE, TensorClass.CURRENT)
"""A layer's output is the first of these that its FP writes."""


class BufferUse(NamedTuple):
    """What one layer keeps on the chip. By default, that is nothing.

    Attributes:
        activations: the room that it takes.
        fp_reads: the tensors that FP reads from a buffer.
        fp_writes: the tensors that FP writes only to a buffer.
        bp: the tensors that BP reads and writes in a buffer.
        wg: the same for WG.
        sent_bytes: bytes of a step's output that the mesh carries in place of the DRAM.
    """

    activations: Activations = Activations()
    fp_reads: frozenset[TensorClass] = frozenset()
    fp_writes: frozenset[TensorClass] = frozenset()
    bp: frozenset[TensorClass] = frozenset()
    wg: frozenset[TensorClass] = frozenset()
    sent_bytes: float = 0.0


BufferPlan = Mapping[str, BufferUse]
"""By layer. It is empty if all activations go through DRAM."""


def plan_buffers(trace: Trace, chip: Chip, micro_batches: int | None = None) -> BufferPlan:
    """What each layer keeps, for batches of one kind. Without `micro_batches`, the plan may choose their number."""
    if chip.policy.activations is ActivationPolicy.STREAM:
        return {}
    if not (trace.layers and trace.geometry and 0 < trace.steps <= trace.samples):
        return {}
    layers = _link_layers(trace)
    needs = tuple(layer.measure_needs(trace, chip) for layer in layers)
    most = count_micro_batches(trace.samples / trace.steps, waits_for_batch=trace.waits_for_batch)
    kept = choose_kept_layers(needs, MappingSetup.of(chip, micro_batches or most), is_fixed=bool(micro_batches))
    if not any(needs[place].activations.is_kept for place in kept):
        return {}
    kept -= {layer.neurons.place for layer in layers if layer.neurons and layer.place not in kept}
    plan = {}
    for layer, need in zip(layers, needs, strict=True):
        if layer.place in kept:
            sent = max((layers[reader].received_bytes for reader in layer.readers if reader in kept), default=0)
            plan[layer.name] = layer.keep(need.activations._replace(streamed=0.0), kept, sent / trace.steps)
        else:
            plan[layer.name] = BufferUse(Activations(streamed=need.activations.streamed))
    return plan


def has_backward(trace: Trace, layer: str) -> bool:
    """Whether a gradient passes a layer, so that BP needs what FP has computed."""
    count = trace.count(layer, Engine.BP)
    return bool(count.reads or count.writes)


def measure_weights(trace: Trace, layer: str, chip: Chip) -> ResidentWeights:
    """The room of a layer's weights and gradients. A chip that streams activations reserves both for any layer."""
    shape = trace.geometry.get(layer)
    if shape is None or shape.per_sample:
        return ResidentWeights()
    if chip.policy.activations is ActivationPolicy.STREAM or trace.count(layer, Engine.BP).writes:
        return ResidentWeights.of(shape)
    return ResidentWeights.of_frozen(shape)


class _Layer:
    """A layer's tensors over the whole trace, and the positions of the layers that it reads and that read it."""

    def __init__(self, trace: Trace, name: str, place: int) -> None:
        self.name, self.place = name, place
        self.shape = trace.geometry.get(name)
        self.sources: list[int] = []
        self.readers: list[int] = []
        self.neurons: _Layer | None = None
        self._shares_room = False
        self._fp, self._bp, self._wg = (trace.count(name, engine) for engine in (Engine.FP, Engine.BP, Engine.WG))
        self._has_backward = has_backward(trace, name)
        self._output = next((tensor for tensor in _OUTPUTS if tensor in self._fp.writes), None)
        # A batch norm writes and reads its current. Any other current is the layer's input or output.
        read, written = (_get_bytes(side, TensorClass.CURRENT) for side in (self._fp.reads, self._fp.writes))
        self._norm_bytes = min(read, written)
        self._current_in = read - self._norm_bytes
        self._current_out = written - self._norm_bytes
        self.received_bytes = self._current_in + sum(_get_bytes(self._fp.reads, tensor) for tensor in _MAPS)

    def can_read(self, before: _Layer) -> bool:
        """Whether its input can be the output of the layer before it. Otherwise it begins another stream."""
        if before._has_backward:
            return bool(self._bp.dense_ops) or self.shape is None
        return before._output is not TensorClass.MEMBRANE

    def join_synapses(self, source: _Layer) -> None:
        """If it has only neurons, and its source has only synapses, put it on the source's cores."""
        if self.shape is None and source.shape and source._output in (None, TensorClass.CURRENT):
            source.neurons = self
            self._shares_room = True
            self.received_bytes = 0

    def _count_stored_bytes(self) -> int:
        """The 16-bit values that FP leaves for BP. Those of its neurons replace its current."""
        stored = [_get_bytes(self._fp.writes, tensor) for tensor in (TensorClass.MEMBRANE, TensorClass.INPUT)]
        return max(self._current_out, *stored, self.neurons._count_stored_bytes() if self.neurons else 0)

    def measure_needs(self, trace: Trace, chip: Chip) -> LayerNeeds:
        """The room that it would take."""
        inputs = self.received_bytes if self.sources or self._has_backward else 0
        state, streamed = float(self._norm_bytes), 0.0
        if self._has_backward:
            gradient = _count_gradient_values(self._bp) * (1 + chip.memory.word_bits) / 8
            state += 0 if self._shares_room else max(gradient, self._count_stored_bytes())
            state += _get_bytes(self._wg.writes, TensorClass.CURRENT)
            streamed = self._measure_streamed(gradient / trace.steps, chip)
        lead = self.place - min(self.sources, default=self.place)
        samples = trace.samples
        room = Activations(inputs / samples, state / samples, streamed, samples / trace.steps, self._has_backward, lead)
        if self.shape is None:
            return LayerNeeds(Geometry(1, chip.cores.count), 1, 0.0, room)
        return LayerNeeds(self.shape, chip.lanes.fp_rows, measure_weights(trace, self.name, chip).bytes, room)

    def _measure_streamed(self, batch_gradient: float, chip: Chip) -> float:
        """The gradient that `dram` expects in the buffers: of one sample, or of the batch for weights in slices."""
        shape, memory = self.shape, chip.memory
        if shape is None:
            return 0.0
        weights = 8 * memory.weight_buffer_bytes / memory.word_bits
        sums = 8 * memory.weight_gradient_buffer_bytes / memory.accumulator_bits
        if shape.weights > chip.cores.count * min(weights, sums):
            return batch_gradient
        return min(batch_gradient, shape.neurons * input_steps(shape) * (1 + memory.word_bits) / 8)

    def keep(self, activations: Activations, kept: frozenset[int], sent_bytes: float) -> BufferUse:
        """Its tensors that avoid the DRAM, if it is one of the layers `kept`."""
        reads = writes = bp = wg = _ALL if self._has_backward else _FORWARD
        if not (self.sources and kept.issuperset(self.sources)):
            reads -= _MAPS
            if self._current_in:
                reads -= {TensorClass.CURRENT}
                bp -= {TensorClass.CURRENT}
        if not (self.readers and kept.issuperset(self.readers)):
            writes -= {self._output}
            if self._current_out:
                bp -= {TensorClass.CURRENT}
        return BufferUse(activations, reads, writes, bp, wg, sent_bytes)


def _link_layers(trace: Trace) -> list[_Layer]:
    """The layers with their sources and readers. A layer whose shape names no source reads the one before it."""
    layers: list[_Layer] = []
    places: dict[str, int] = {}
    for place, name in enumerate(trace.layers):
        layer = _Layer(trace, name, place)
        if layer.shape:
            layer.sources = [places[source] for source in layer.shape.sources if source in places]
        if layers and not layer.sources and layer.can_read(layers[-1]):
            layer.sources = [place - 1]
            layer.join_synapses(layers[-1])
        for source in layer.sources:
            layers[source].readers.append(place)
        places[name] = place
        layers.append(layer)
    return layers


def _get_bytes(tensors: Mapping[TensorClass, TensorCount], tensor: TensorClass) -> int:
    return tensors[tensor].bytes if tensor in tensors else 0


def _count_gradient_values(bp: EngineCount) -> int:
    return bp.writes.get(TensorClass.GRADIENT, TensorCount()).elements
