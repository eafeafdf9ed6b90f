"""The shape of a network: everything that the cost model needs to know of it."""

from __future__ import annotations

import difflib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType

from neuro_engine.cost.networks.window import Window, count_unpadded_synapses
from neuro_engine.geometry import Geometry
from neuro_engine.trace import Engine, TensorClass, Trace

PARAMETERS_PER_CHANNEL: Mapping[str, int] = MappingProxyType(
    {"weight": 2, "batch": 2, "threshold": 2, "affine": 0, "none": 1}
)
"""Number of trained parameters per output channel besides the weights, by the name of the norm. They are gain and bias
for "weight", gamma and beta for "batch" and "threshold", and a bias for "none". "affine" has none, because its scale
and shift are fixed."""
BATCH_NORMS = ("batch", "threshold")
"""Norms that use the statistics of the batch. Their gradient is dense."""


@dataclass(frozen=True, slots=True)
class NetworkShape:
    """A network, described by the shapes of its layers in the order in which they run.

    Attributes:
        name: the network's name.
        layers: the shape of each layer's synapses. `sources` has the layers that it reads.
        norm: the norm between weights and neurons, see `neuro_engine.layers.norms`. Readouts have a bias instead.
        values: layers whose input is values, not spikes: analog input, sums of branches, means.
        readouts: layers that integrate and never fire.
        windows: stride and padding of layers whose sizes allow more than one (`Window.of`).
        description: one line for readers.
        source: where the shapes come from.
        frozen: layers that are not trained, and only run FP.
        passes: how often a layer runs for one sample, if not once; such as for each frame of a video.

    Raises:
        ValueError: if the norm is unknown, a name is not that of a layer, or a layer reads one that comes later.
    """

    name: str
    layers: Mapping[str, Geometry]
    norm: str = "weight"
    values: frozenset[str] = frozenset()
    readouts: frozenset[str] = frozenset()
    windows: Mapping[str, Window] = field(default_factory=dict)
    description: str = ""
    source: str = ""
    frozen: frozenset[str] = frozenset()
    passes: Mapping[str, float] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if not self.layers:
            raise ValueError(f"network {self.name!r} has no layers; add at least one layer")
        if self.norm not in PARAMETERS_PER_CHANNEL:
            known = sorted(PARAMETERS_PER_CHANNEL)
            raise ValueError(f"network {self.name!r}: no norm named {self.norm!r}; choose one of {known}")
        for name in (*self.values, *self.readouts, *self.windows, *self.frozen, *self.passes):
            if name not in self.layers:
                raise ValueError(f"network {self.name!r}: no layer named {name!r}{suggest_names(name, self.layers)}")
        earlier: set[str] = set()
        for name, geometry in self.layers.items():
            for source in geometry.sources:
                if source not in earlier:
                    raise ValueError(
                        f"network {self.name!r}: layer {name!r} reads {source!r}, which must come before it"
                    )
            earlier.add(name)

    @classmethod
    def of_trace(cls, trace: Trace, name: str = "traced", norm: str = "weight") -> NetworkShape:
        """The network that filled a trace. Give its norm, which a trace does not contain.

        Raises:
            ValueError: if the trace has no shape for a layer, or for the reasons that the class has.
        """
        for layer in trace.layers:
            if layer not in trace.geometry:
                raise ValueError(f"network {name!r}: the trace has no shape of layer {layer!r}: call Trace.describe")
        forward = {layer: trace.count(layer, Engine.FP) for layer in trace.layers}
        values = frozenset(layer for layer, count in forward.items() if count.multiplies)
        readouts = frozenset(layer for layer, count in forward.items() if TensorClass.SPIKES not in count.writes)
        trained = {layer for layer in trace.layers if trace.count(layer, Engine.WG).dense_ops}
        untrained = (
            layer for layer in trace.layers if layer not in trained and not trace.count(layer, Engine.BP).writes
        )
        passes = {}
        for layer, shape in trace.geometry.items():
            once = trace.samples * shape.synapses * (1 if shape.static else shape.steps)
            if once and forward[layer].dense_ops not in (0, once):
                passes[layer] = forward[layer].dense_ops / once
        return cls(
            name, dict(trace.geometry), norm, values, readouts, source="measured: the geometry of a trace",
            frozen=frozenset(untrained if trained else ()), passes=passes,
        )  # fmt: skip

    @property
    def normalised_by_batch(self) -> bool:
        """True if a batch norm is applied to the current, so that the gradient is dense."""
        return self.norm in BATCH_NORMS

    def sources(self, layer: str) -> tuple[str, ...]:
        """The layers whose outputs a layer reads. Several outputs are added. Empty for the network's input.

        If the geometry has no sources, this is the layer before.
        """
        if self.layers[layer].sources:
            return self.layers[layer].sources
        names = tuple(self.layers)
        index = names.index(layer)
        return names[index - 1 : index] if index else ()

    @property
    def weights(self) -> int:
        """Number of weights of all layers."""
        return sum(geometry.weights for geometry in self.layers.values())

    def parameters(self, layer: str) -> int:
        """Number of trained parameters of a layer: weights and parameters of the norm, without a learned leak."""
        geometry = self.layers[layer]
        if geometry.per_sample:  # a product of two outputs
            return 0
        per_channel = PARAMETERS_PER_CHANNEL["none" if layer in self.readouts else self.norm]
        return geometry.weights + per_channel * geometry.out_channels

    def inside(self, layer: str) -> int:
        """Synaptic operations of one sample in one time step, without padding."""
        return count_unpadded_synapses(self.layers[layer], self.windows.get(layer))


def suggest_names(name: str, names: Iterable[str]) -> str:
    """End of an error message: suggest similar names, or list all names."""
    names = tuple(names)
    similar = difflib.get_close_matches(name, names, n=3)
    return f"; did you mean {' or '.join(map(repr, similar))}?" if similar else f"; choose one of {', '.join(names)}"
