"""The work of a network's layers on a chip, as plain numbers. Mapping and schedule need nothing else."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple, TypeVar

from neuro_engine.geometry import Geometry
from neuro_engine.trace import Engine


class PerEngine(NamedTuple):
    """One number per engine, in the order of `Engine`."""

    fp: float = 0.0
    bp: float = 0.0
    wg: float = 0.0
    update: float = 0.0


class ExchangedBytes(NamedTuple):
    """Bytes that a layer exchanges.

    Attributes:
        spikes: bytes of its spikes, sent to each layer that reads them, for one micro-batch.
        gradients: bytes of their gradient, which comes back from each of those layers, for one micro-batch.
        weight_gradients: bytes of its weight gradients, summed once per batch over the cores that share its weights.
    """

    spikes: float = 0.0
    gradients: float = 0.0
    weight_gradients: float = 0.0

    @classmethod
    def of(cls, geometry: Geometry) -> ExchangedBytes:
        """Bytes of one sample without compression: bitmaps, 16-bit gradients, 32-bit weight gradients."""
        outputs = geometry.neurons * geometry.steps
        return cls(outputs / 8, outputs * 2.0, geometry.weights * 4.0)


_Values = TypeVar("_Values", PerEngine, ExchangedBytes)


class ResidentWeights(NamedTuple):
    """A layer's weights and weight gradients, which stay in the buffers of its cores if they fit.

    Attributes:
        bytes: their size, for the whole layer.
        refetched: DRAM bytes of each engine for one micro-batch if nothing fits, for the whole layer.
    """

    bytes: float = 0.0
    refetched: PerEngine = PerEngine()

    @classmethod
    def of(cls, geometry: Geometry) -> ResidentWeights:
        """16-bit weights, which FP and BP read, and 32-bit gradients, which WG reads and writes."""
        weights = float(geometry.weights)
        return cls(6 * weights, PerEngine(2 * weights, 2 * weights, 8 * weights))

    @classmethod
    def of_frozen(cls, geometry: Geometry) -> ResidentWeights:
        """16-bit weights, which only FP reads."""
        return cls(2.0 * geometry.weights, PerEngine(2.0 * geometry.weights))


class Activations(NamedTuple):
    """What a layer holds in the state buffers of its cores.

    Attributes:
        inputs: bytes of one sample's input.
        state: bytes of one sample's membranes, currents and gradient.
        streamed: bytes of the gradient that needs room while the layer works, if its activations go through DRAM.
            They are spread over all cores of a replica.
        samples: number of samples in a micro-batch. Room is needed for whole ones.
        is_saved: True if the bytes stay until WG ends, False if only until FP ends.
        lead: how many layers earlier its first source is. The room is taken when FP of that layer starts.
    """

    inputs: float = 0.0
    state: float = 0.0
    streamed: float = 0.0
    samples: float = 1.0
    is_saved: bool = False
    lead: int = 0

    @property
    def is_kept(self) -> bool:
        """Whether the layer keeps anything."""
        return bool(self.inputs or self.state)


_NO_ACTIVATIONS = Activations()


@dataclass(frozen=True, slots=True)
class LayerWork:
    """The work of one layer for one micro-batch, and of its update for one batch.

    Attributes:
        name: the layer's name.
        cycles: cycles of each engine on one core.
        geometry: its shape. The numbers of channels and rows limit how it can be split.
        exchanged: bytes that it exchanges with other layers, and between the cores that share its weights.
        resident: its weights and their gradients.
        dram_bytes: other bytes that each engine reads from and writes to DRAM.
        inputs: positions in the network of the layers that it reads; its own position if it is recurrent.
        grain: number of output channels that a core computes at the same time. A layer is split in groups of this size.
        activations: what it holds in the state buffers.
    """

    name: str
    cycles: PerEngine
    geometry: Geometry
    exchanged: ExchangedBytes
    resident: ResidentWeights
    dram_bytes: PerEngine
    inputs: tuple[int, ...] = ()
    grain: int = 1
    activations: Activations = _NO_ACTIVATIONS

    @property
    def load(self) -> float:
        """Cycles of its slowest engine for one micro-batch. The engines of a core work at the same time."""
        return max(self.cycles[:3])


def layer_work(
    loads: Mapping[str, Mapping[Engine, float]],
    geometry: Mapping[str, Geometry],
    exchanged: Mapping[str, ExchangedBytes] | None = None,
    dram_bytes: Mapping[str, Mapping[Engine, float]] | None = None,
    samples: int = 1,
    grain: int = 1,
) -> tuple[LayerWork, ...]:
    """Collect the work of a network's layers.

    Args:
        loads: cycles of each engine on one core for one sample (UPDATE: for one batch), by layer, in the order of the
            network.
        geometry: the shape of each layer.
        exchanged: bytes exchanged for one sample. The default for a layer is `Exchanged.of`.
        dram_bytes: DRAM bytes of each engine for one sample (UPDATE: for one batch). The default for a layer is none.
            Mapping and schedule add the bytes of weights that do not fit the buffers.
        samples: number of samples in a micro-batch.
        grain: number of output channels that a core computes at the same time, such as the rows of its FP array.

    Raises:
        ValueError: if a layer has no geometry, a number is negative or not finite, `samples` or `grain` is below 1, or
        a
            layer reads one that comes later.
    """
    if min(samples, grain) < 1:
        raise ValueError(f"expected samples and grain of at least 1, got samples={samples} and grain={grain}")
    places = {layer: place for place, layer in enumerate(loads)}
    work = []
    for layer, cycles in loads.items():
        if layer not in geometry:
            raise ValueError(f"layer {layer!r}: it has a load but no geometry: add it to geometry")
        shape = geometry[layer]
        for source in shape.sources:
            if places.get(source, len(places)) > places[layer]:
                raise ValueError(f"layer {layer!r}: it reads {source!r}, which must come before it")
        moved = _check_values(layer, (exchanged or {}).get(layer, ExchangedBytes.of(shape)))
        work.append(
            LayerWork(
                layer,
                _per_engine(layer, cycles, samples),
                shape,
                ExchangedBytes(moved.spikes * samples, moved.gradients * samples, moved.weight_gradients),
                ResidentWeights.of(shape),
                _per_engine(layer, (dram_bytes or {}).get(layer, {}), samples),
                tuple(places[source] for source in shape.sources),
                grain,
            )
        )
    return tuple(work)


def _per_engine(layer: str, values: Mapping[Engine, float], samples: int) -> PerEngine:
    fp, bp, wg, update = _check_values(layer, PerEngine(*(float(values.get(engine, 0.0)) for engine in Engine)))
    return PerEngine(fp * samples, bp * samples, wg * samples, update)


def _check_values(layer: str, values: _Values) -> _Values:
    for value in values:
        if not (value >= 0 and math.isfinite(value)):
            raise ValueError(f"layer {layer!r}: expected finite numbers of at least 0, got {value}")
    return values
