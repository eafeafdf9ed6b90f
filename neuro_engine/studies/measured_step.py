"""A training step as a run stores it: the shape of the network, and the densities that training had.

It is a flat table of numbers, so that it travels and is averaged like a worker's other metrics. `batch`, `moments` and
`batch-norm` describe the step, and `LAYER/FIELD` a layer. A field with its default value is left out.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from typing import Any, Final

from neuro_engine.chip import Chip
from neuro_engine.cost.networks.shape import NetworkShape
from neuro_engine.cost.sparsity import LayerSparsity, Sparsity
from neuro_engine.geometry import Geometry
from neuro_engine.studies.profile import Profile, profile
from neuro_engine.trace import Engine, TensorClass, TensorCount, Trace
from neuro_engine.trace_scaling import select_usual_batches

MAX_LAYERS: Final = 128
_MAX_NAME_BYTES: Final = 100_000
"""Of all names together. A worker's metrics have a limited size."""
_COUNTS: Final = {
    "in_channels": 2**24,
    "out_channels": 2**24,
    "groups": 2**24,
    "steps": 2**12,
    "input_spikes": 2**16,
    "output_spikes": 2**16,
}
_SIZES: Final = {"in_size": 2**13, "out_size": 2**13, "kernel": 2**6}
"""The largest values. The table comes from the network, and the time to model a layer grows with them."""
_FLAGS: Final = ("transposed", "static", "per_sample")
_ROLES: Final = ("values", "readouts", "frozen")
_DENSITIES: Final = tuple(entry.name for entry in fields(LayerSparsity))
_MAX_BATCH, _MAX_MOMENTS = 2**30, 8


@dataclass(frozen=True, slots=True)
class MeasuredStep:
    """The mean training step of a round.

    Attributes:
        shape: the network.
        sparsity: the densities of its layers.
        batch: number of samples.
        optimizer_moments: numbers that the optimizer keeps for each weight.
    """

    shape: NetworkShape
    sparsity: Sparsity
    batch: int
    optimizer_moments: int

    @classmethod
    def of_trace(cls, trace: Trace, surrogate_densities: Mapping[str, float]) -> MeasuredStep:
        """The mean of a trace's examples, in a batch of the usual size. Layers without synapses are left out.

        Raises:
            ValueError: if no layer has synapses.
        """
        weighted = Trace()
        weighted.steps, weighted.samples = trace.steps, trace.samples
        for layer, engine, count in trace:
            if layer in trace.geometry:
                weighted.describe(layer, replace(trace.geometry[layer], sources=()))
                weighted.record(layer, engine, count)
        shape = NetworkShape.of_trace(weighted, norm="batch" if trace.waits_for_batch else "weight")
        layers = {
            layer: replace(counted, surrogate_density=surrogate_densities.get(layer))
            for layer, counted in Sparsity.measured(weighted).layers.items()
        }
        updates = [count for _, engine, count in trace if engine is Engine.UPDATE]
        kept = sum(count.reads.get(TensorClass.OPTIMIZER, TensorCount()).elements for count in updates)
        moments = round(kept / weights) - 1 if (weights := sum(count.dense_ops for count in updates)) else 0
        usual = select_usual_batches(trace)
        batch = round(usual.samples / usual.steps)
        return cls(shape, Sparsity(layers=layers, origin="measured"), batch, moments)

    @classmethod
    def read(cls, table: Mapping[str, float], name: str, origin: str) -> MeasuredStep:
        """Read the numbers of `table`, which are not trusted.

        Args:
            table: the numbers.
            name: the name of the network.
            origin: says where the densities were measured.

        Raises:
            ValueError: if a number is missing or outside its limits.
        """
        found: dict[str, dict[str, float]] = {}
        for key, value in table.items():
            layer, separator, entry = key.rpartition("/")
            if separator:
                found.setdefault(layer, {})[entry] = value
        if len(found) > MAX_LAYERS:
            raise ValueError(f"expected at most {MAX_LAYERS} layers, got {len(found)}")
        layers = dict(sorted(found.items(), key=lambda item: _read_count(item[1], "place", MAX_LAYERS)))
        roles: dict[str, Any] = {role: frozenset(n for n, own in layers.items() if own.get(role)) for role in _ROLES}
        passes = {layer: own["passes"] for layer, own in layers.items() if "passes" in own}
        if not all(0 < value <= _MAX_BATCH for value in passes.values()):
            raise ValueError(f"passes: expected numbers above 0 and up to {_MAX_BATCH}, got {passes}")
        geometry = {layer: _read_geometry(own) for layer, own in layers.items()}
        shape = NetworkShape(name, geometry, "batch" if table.get("batch-norm") else "weight", passes=passes, **roles)
        densities = {layer: LayerSparsity(*map(own.get, _DENSITIES)) for layer, own in layers.items()}
        batch, moments = _read_count(table, "batch", _MAX_BATCH), _read_count(table, "moments", _MAX_MOMENTS)
        return cls(shape, Sparsity(layers=densities, origin=origin), batch, moments)

    def table(self) -> dict[str, float]:
        """The numbers that `read` reads; none if the network has too many layers."""
        shape = self.shape
        table = {"batch": self.batch, "moments": self.optimizer_moments, "batch-norm": float(shape.normalised_by_batch)}
        for place, (layer, geometry) in enumerate(shape.layers.items(), 1):
            own: dict[str, Any] = {"place": place, **_write_geometry(geometry), "passes": shape.passes.get(layer)}
            own |= {role: 1 for role in _ROLES if layer in getattr(shape, role)}
            own |= {name: getattr(self.sparsity.layers[layer], name) for name in _DENSITIES}
            table |= {f"{layer}/{entry}": float(value) for entry, value in own.items() if value is not None}
        fits = len(shape.layers) <= MAX_LAYERS and len("".join(table).encode()) <= _MAX_NAME_BYTES
        return table if fits else {}

    def profile(self, chip: Chip) -> Profile:
        """Its schedule and cost on a chip. Raises `ValueError` as `neuro_engine.studies.profile.profile` does."""
        return profile(self.shape, chip, self.batch, self.sparsity, optimizer_moments=self.optimizer_moments)


def _write_geometry(geometry: Geometry) -> dict[str, int]:
    """A size has its rows, and `.columns` if they differ."""
    numbers = {name: getattr(geometry, name) for name in _COUNTS if getattr(geometry, name) != 1}
    numbers |= {name: 1 for name in _FLAGS if getattr(geometry, name)}
    for name in _SIZES:
        rows, columns = getattr(geometry, name)
        numbers |= {name: rows} if rows != 1 else {}
        numbers |= {f"{name}.columns": columns} if columns != rows else {}
    return numbers


def _read_geometry(numbers: Mapping[str, float]) -> Geometry:
    values: dict[str, Any] = {name: _read_count(numbers, name, most) for name, most in _COUNTS.items()}
    values |= {name: bool(numbers.get(name)) for name in _FLAGS}
    for name, most in _SIZES.items():
        rows = _read_count(numbers, name, most)
        values[name] = rows, _read_count(numbers, f"{name}.columns", most, rows)
    return Geometry(**values)


def _read_count(numbers: Mapping[str, float], name: str, most: int, default: int = 1) -> int:
    value = numbers.get(name, default)
    if not (math.isfinite(value) and 0 <= round(value) <= most):
        raise ValueError(f"{name}: expected a number from 0 to {most}, got {value}")
    return round(value)
