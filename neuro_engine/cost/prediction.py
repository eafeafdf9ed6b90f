"""What a chip does in a prediction: the forward pass of training, without what only BP needs."""

from __future__ import annotations

from collections.abc import Container, Mapping
from dataclasses import replace
from itertools import pairwise
from typing import Final

from neuro_engine.chip import Chip
from neuro_engine.chip.schema import ActivationPolicy, MembranePolicy
from neuro_engine.cost.arrays import input_steps
from neuro_engine.cost.bit_planes import count_planes
from neuro_engine.cost.dram import list_resident_tensors
from neuro_engine.trace import Engine, TensorClass, TensorCount, Trace
from neuro_engine.trace_scaling import change_each_kind

_MAPS: Final = (TensorClass.INPUT, TensorClass.SPIKES, TensorClass.CURRENT)
_Tensors = Mapping[TensorClass, TensorCount]


def resolve_prediction(trace: Trace, chip: Chip) -> tuple[Trace, Chip]:
    """The trace and the chip whose counts and rules apply as they are. Only those of a prediction change."""
    if not trace.is_prediction:
        return trace, chip
    return trim_to_prediction(trace, chip), disable_recomputing(chip)


def trim_to_prediction(trace: Trace, chip: Chip) -> Trace:
    """A forward pass without the bytes that only training moves."""
    forward = drop_membrane_writes(trace, trace.layers)
    if chip.policy.activations is ActivationPolicy.RESIDENT:  # the plan of the buffers decides, as in training
        return forward
    return change_each_kind(forward, lambda batches: _keep_maps_on_chip(batches, chip))


def disable_recomputing(chip: Chip) -> Chip:
    """The chip for passes without BP. With the membrane policy `recompute`, FP would run twice."""
    return replace(chip, policy=replace(chip.policy, membrane=MembranePolicy.STORE16))


def drop_membrane_writes(trace: Trace, layers: Container[str]) -> Trace:
    """A trace in which these layers do not store their membranes, because no BP will read them."""
    return change_each_kind(trace, lambda batches: _drop_membrane_writes(batches, layers))


def _drop_membrane_writes(trace: Trace, layers: Container[str]) -> Trace:
    changed = trace.copy_shapes()
    for layer, engine, count in trace:
        writes = dict(count.writes)
        if layer in layers and TensorClass.SPIKES in writes:  # the membrane of a readout is its output
            writes.pop(TensorClass.MEMBRANE, None)
        changed.record(layer, engine, replace(count, writes=writes))
    return changed


def _keep_maps_on_chip(trace: Trace, chip: Chip) -> Trace:
    """A trace without the bytes of the maps that fit the input buffers. No WG needs them later.

    A trace has no edges, so a layer is taken to read the one before it. The output of a readout leaves the chip.
    """
    buffer_bits = 8 * chip.memory.spike_in_buffer_bytes * chip.cores.count
    has_resident_weights = TensorClass.WEIGHTS in list_resident_tensors(trace, chip)

    def fits(tensors: _Tensors, layer: str, *, is_input: bool) -> bool:
        count = sum((tensors[kind] for kind in _MAPS if kind in tensors), TensorCount())
        if not count.elements:
            return True
        shape = trace.geometry.get(layer)
        if shape is None:
            elements, max_spikes = count.elements // max(1, trace.samples), 1
        elif is_input:
            elements, max_spikes = shape.inputs * input_steps(shape), shape.input_spikes
        else:
            elements, max_spikes = shape.neurons * shape.steps, shape.output_spikes
        if not has_resident_weights:  # they are read once for a batch, so the maps of all its samples wait for them
            elements = count.elements // max(1, trace.steps)
        bits = count_planes(max_spikes, Engine.FP, chip) or 8 * count.bytes / count.elements
        return elements * bits <= buffer_bits

    writers = set()
    readers = set()
    for writer, reader in pairwise(trace.layers):
        writes = trace.count(writer, Engine.FP).writes
        reads = trace.count(reader, Engine.FP).reads
        is_readout = TensorClass.MEMBRANE in writes
        if not is_readout and fits(writes, writer, is_input=False) and fits(reads, reader, is_input=True):
            writers.add(writer)
            readers.add(reader)
    changed = trace.copy_shapes()
    for layer, engine, count in trace:
        reads = _drop_map_bytes(count.reads) if layer in readers else count.reads
        writes = _drop_map_bytes(count.writes) if layer in writers else count.writes
        changed.record(layer, engine, replace(count, reads=reads, writes=writes))
    return changed


def _drop_map_bytes(tensors: _Tensors) -> _Tensors:
    return {kind: replace(count, bytes=0) if kind in _MAPS else count for kind, count in tensors.items()}
