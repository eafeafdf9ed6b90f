"""The sparsity of a network's tensors: assumed, measured from a trace, or read from a file."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Any, NamedTuple

from neuro_engine import text_files
from neuro_engine.cost.networks.shape import NetworkShape, suggest_names
from neuro_engine.trace import Engine, TensorClass, TensorCount, Trace

SPIKE_RATE = 0.15
GRADIENT_DENSITY = 0.4
"""Assumed if nothing was measured: typical values of the literature. Small networks of this project had firing rates of
0.03 to 0.22 and, without batch norm, gradient densities of 0.16 to 0.50 (measured)."""


class Density(NamedTuple):
    """Fractions of a layer's tensors that are not zero."""

    input: float
    spikes: float
    gradient: float
    surrogate: float


@dataclass(frozen=True, slots=True)
class LayerSparsity:
    """The sparsity of one layer. None means that a value is not known.

    Attributes:
        input_density: fraction of its input that is not zero, after pools and sums of branches.
        spike_rate: fraction of its neurons and time steps that fire.
        gradient_density: fraction of the gradient of its current that is not zero, where it reaches the synapse: after
            the norm, and summed over time if the current is the same in every step.
        surrogate_density: fraction of its neurons and time steps that need the error from BP, because their surrogate
            gradient is not zero. A trace does not contain it; `neuro_engine.surrogate_density` measures it.

    Raises:
        ValueError: if a fraction is outside 0..1.
    """

    input_density: float | None = None
    spike_rate: float | None = None
    gradient_density: float | None = None
    surrogate_density: float | None = None

    def __post_init__(self) -> None:
        for entry in fields(self):
            _check_fraction(entry.name, getattr(self, entry.name))


@dataclass(frozen=True, slots=True)
class Sparsity:
    """The sparsity of a network's tensors: values for all layers, and values for single layers.

    If a layer's input was not measured, its density is computed from the firing rates of its sources. A sum of
    branches, a pool or a mean is zero only if all its inputs are zero. The same holds for a gradient that is summed
    over time. The model assumes that these inputs are independent, which overestimates the density: in two small
    trained networks, pooled inputs had 0.84 to 0.91 of the density computed here (measured).

    Attributes:
        spike_rate: fraction of neurons and time steps that fire.
        gradient_density: fraction of the gradients of the currents that is not zero.
        surrogate_density: see `LayerSparsity`. With 1.0 all neurons need the error.
        input_density: fraction of the network's input that is not zero.
        layers: what is known of single layers.
        origin: where the values come from. It begins with "assumed", "measured" or "given".

    Raises:
        ValueError: if a fraction is outside 0..1.
    """

    spike_rate: float = SPIKE_RATE
    gradient_density: float = GRADIENT_DENSITY
    surrogate_density: float = 1.0
    input_density: float = 1.0
    layers: Mapping[str, LayerSparsity] = field(default_factory=dict)
    origin: str = "assumed"

    def __post_init__(self) -> None:
        for name in _NETWORK_KEYS:
            _check_fraction(name, getattr(self, name))

    @classmethod
    def assumed(cls, shape: NetworkShape) -> Sparsity:
        """The values that are used if nothing was measured. With a batch norm, gradients are dense."""
        return cls(gradient_density=1.0 if shape.normalised_by_batch else GRADIENT_DENSITY)

    @classmethod
    def measured(cls, trace: Trace) -> Sparsity:
        """The sparsity of each layer in a trace."""
        return cls(layers={layer: _measure_layer(trace, layer) for layer in trace.layers}, origin="measured: a trace")

    @classmethod
    def load(cls, path: str | Path) -> Sparsity:
        """Read a `.toml` or `.json` file. Its keys are the attributes. Those of a layer are in the table `layers.NAME`.

        Raises:
            ValueError: if the file cannot be read, a key is unknown, or a value is not a fraction.
        """
        path = Path(path)
        try:
            is_json = path.suffix.lower() == ".json"
            table = text_files.read_json(path) if is_json else text_files.read_toml(path)
        except OSError as error:
            raise ValueError(f"cannot read {path}: {error.strerror}") from None
        except ValueError as error:  # neither JSON nor TOML, or no text
            raise ValueError(f"{path}: this is not a {path.suffix.lstrip('.') or 'TOML'} file: {error}") from None
        try:
            return cls.from_table(table, f"given: {path.name}")
        except ValueError as error:
            raise ValueError(f"{path}: {error}") from None

    @classmethod
    def from_table(cls, table: object, origin: str) -> Sparsity:
        """Read what `table` has written. Raises `ValueError` if a key is unknown, or a value is not a fraction."""
        numbers = _check_keys(table, (*_NETWORK_KEYS, "layers"), "sparsity")
        layers = {}
        for name, entry in _check_keys(numbers.pop("layers", {}), None, "layers").items():
            values = _check_keys(entry, _LAYER_KEYS, f"layers.{name}")
            try:
                layers[name] = LayerSparsity(**values)
            except ValueError as error:
                raise ValueError(f"layers.{name}.{error}") from None
        for name, value in numbers.items():
            if value is None:  # JSON's null is allowed for a layer only, where it means that the value is not known
                raise ValueError(f"{name}: expected a fraction from 0 to 1, got null")
        return cls(**numbers, layers=layers, origin=origin)

    def table(self) -> dict[str, Any]:
        """The sparsity as a table for a JSON file that `load` can read."""
        layers = {
            name: {k: v for k, v in asdict(layer).items() if v is not None} for name, layer in self.layers.items()
        }
        return {**{name: getattr(self, name) for name in _NETWORK_KEYS}, "layers": layers}

    def density(self, shape: NetworkShape, layer: str) -> Density:
        """The densities of one layer of a network."""
        known, sources = self.layers.get(layer, LayerSparsity()), shape.sources(layer)
        geometry, silent = shape.layers[layer], 1.0
        for source in sources:
            rate = _or_default(self.layers.get(source, LayerSparsity()).spike_rate, self.spike_rate)
            pooled = shape.layers[source].neurons / geometry.inputs
            silent *= (1.0 - rate) ** max(pooled, 1.0)
        gradient = 1.0 if layer in shape.readouts else self.gradient_density  # a membrane has no surrogate
        if geometry.static:
            gradient = 1.0 - (1.0 - gradient) ** geometry.steps
        return Density(
            _or_default(known.input_density, 1.0 - silent if sources else self.input_density),
            _or_default(known.spike_rate, self.spike_rate),
            _or_default(known.gradient_density, gradient),
            _or_default(known.surrogate_density, self.surrogate_density),
        )


_NETWORK_KEYS = ("spike_rate", "gradient_density", "surrogate_density", "input_density")


def _measure_layer(trace: Trace, layer: str) -> LayerSparsity:
    forward, backward = trace.count(layer, Engine.FP), trace.count(layer, Engine.BP)
    read = forward.reads.get(TensorClass.INPUT) or forward.reads.get(TensorClass.SPIKES)
    return LayerSparsity(
        _nonzero_fraction(read),
        _nonzero_fraction(forward.writes.get(TensorClass.SPIKES)),
        _nonzero_fraction(backward.writes.get(TensorClass.GRADIENT)),
    )


def _nonzero_fraction(count: TensorCount | None) -> float | None:
    return count.nonzeros / count.elements if count and count.elements else None


def _or_default(value: float | None, otherwise: float) -> float:
    return otherwise if value is None else value


def _check_fraction(name: str, value: object) -> None:
    if value is None:
        return
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not 0.0 <= value <= 1.0:
        raise ValueError(f"{name}: expected a fraction from 0 to 1, got {value!r}")


_LAYER_KEYS = tuple(entry.name for entry in fields(LayerSparsity))


def _check_keys(table: object, keys: tuple[str, ...] | None, where: str) -> dict[str, Any]:
    if not isinstance(table, dict):
        raise ValueError(f"{where}: expected a table, got {table!r}")
    for key in table:
        if keys is not None and key not in keys:
            raise ValueError(f"{where}: unknown key {key!r}{suggest_names(key, keys)}")
    return dict(table)
