"""A meter's counts and its chip as JSON data. The fields of the dataclasses are the keys."""

from __future__ import annotations

import reprlib
from collections import Counter
from collections.abc import Mapping
from dataclasses import MISSING, dataclass, fields, is_dataclass, replace
from enum import StrEnum
from functools import lru_cache
from types import UnionType
from typing import Any, Final, get_args, get_origin, get_type_hints

from neuro_engine.chip import Chip
from neuro_engine.chip.file import as_table, check_keys
from neuro_engine.geometry import Geometry
from neuro_engine.meter.tally import MeterCounts
from neuro_engine.trace import Engine, EngineCount, Trace

_FORMAT: Final = "neurofed-meter"
_VERSION: Final = 2
_READABLE_VERSIONS: Final = (1, _VERSION)
"""Version 1 has only the sum over all batches."""
_MAX_NUMBER: Final = 2**80
_EXPECTED: Final[Mapping[type, str]] = {
    int: "a count",
    float: "a number of at least 0",
    bool: "true or false",
    str: "a text",
}
_get_field_types = lru_cache(get_type_hints)


@dataclass(frozen=True, slots=True)
class _StoredLayer:
    name: str
    shape: Geometry | None
    engines: Mapping[Engine, EngineCount]


@dataclass(frozen=True, slots=True)
class _StoredTrace:
    batches: int
    examples: int
    layers: tuple[_StoredLayer, ...]
    further_kinds: tuple[_StoredTrace, ...] = ()


def encode_counts(counts: MeterCounts, chip: Chip) -> dict[str, Any]:
    """The data that `decode_counts` reads."""
    return {"format": _FORMAT, "version": _VERSION, "counts": _encode(counts), "chip": chip.to_table()}


def decode_counts(data: object) -> tuple[MeterCounts, Chip]:
    """Check and read the data of a file.

    Raises:
        ValueError: if they are of another kind or version, or a value is missing or wrong.
    """
    if not isinstance(data, Mapping) or data.get("format") != _FORMAT:
        raise ValueError("this is not the result of a meter: write one with `meter.save`")
    if data.get("version") not in _READABLE_VERSIONS:
        raise ValueError(f"expected the format's version {_VERSION}, got {data.get('version')!r}: upgrade NeuroFed")
    counts: MeterCounts = _decode(data.get("counts"), MeterCounts, "counts")
    counts.prediction.trace.is_prediction = True
    return counts, Chip.from_table(as_table(data.get("chip"), "chip"), "chip")


def _encode(value: Any) -> Any:
    if isinstance(value, Trace):
        return _encode(_store_trace(value))
    if is_dataclass(value):
        return {entry.name: _encode(getattr(value, entry.name)) for entry in fields(value)}
    if isinstance(value, Mapping):
        return {str(key): _encode(entry) for key, entry in value.items()}
    if isinstance(value, tuple):
        return list(map(_encode, value))
    return value


def _store_trace(trace: Trace) -> _StoredTrace:
    first, *others = map(_store_equal_batches, trace.split_by_kind())
    return replace(first, further_kinds=tuple(others))


def _store_equal_batches(trace: Trace) -> _StoredTrace:
    engines: dict[str, dict[Engine, EngineCount]] = {}
    for layer, engine, count in trace:
        engines.setdefault(layer, {})[engine] = count
    layers = tuple(_StoredLayer(name, trace.geometry.get(name), counts) for name, counts in engines.items())
    return _StoredTrace(trace.steps, trace.samples, layers)


def _restore_trace(stored: _StoredTrace, where: str) -> Trace:
    if stored.examples < stored.batches:
        raise ValueError(f"{where}: expected an example in each of {stored.batches} batches, got {stored.examples}")
    trace = Trace()
    trace.steps = stored.batches
    trace.samples = stored.examples
    for layer in stored.layers:
        if layer.shape is not None:
            trace.describe(layer.name, layer.shape)
        for engine, count in layer.engines.items():
            trace.record(layer.name, engine, count)
    for further in stored.further_kinds:
        trace += _restore_trace(further, where)
    return trace


def _decode(value: Any, kind: Any, where: str) -> Any:
    """A value of the type `kind`. `where` names it in errors."""
    origin, arguments = get_origin(kind), get_args(kind)
    if kind is Trace:
        return _restore_trace(_decode(value, _StoredTrace, where), where)
    if origin is UnionType:
        return None if value is None else _decode(value, arguments[0], where)
    if origin is tuple:
        return _decode_tuple(value, arguments, where)
    if origin is Counter:
        return Counter(_decode_mapping(value, str, int, where))
    if origin is Mapping:
        return _decode_mapping(value, arguments[0], arguments[1], where)
    return _decode_fields(value, kind, where) if is_dataclass(kind) else _decode_scalar(value, kind, where)


def _decode_tuple(value: object, kinds: tuple[Any, ...], where: str) -> tuple[Any, ...]:
    has_any_length = kinds[-1] is Ellipsis
    if not isinstance(value, list) or not (has_any_length or len(value) == len(kinds)):
        expected = "a list" if has_any_length else f"a list of {len(kinds)} values"
        raise ValueError(f"{where}: expected {expected}, got {reprlib.repr(value)}")
    return tuple(_decode(entry, kinds[0], f"{where}[{index}]") for index, entry in enumerate(value))


def _decode_mapping(value: object, key_kind: Any, kind: Any, where: str) -> dict[Any, Any]:
    table = as_table(value, where)
    if issubclass(key_kind, StrEnum):
        check_keys(table, list(key_kind), where, "", optional=list(key_kind))
    return {key_kind(key): _decode(entry, kind, f"{where}.{key}") for key, entry in table.items()}


def _decode_fields(value: object, kind: Any, where: str) -> Any:
    table, types = as_table(value, where), _get_field_types(kind)
    optional = [entry.name for entry in fields(kind) if entry.default is not MISSING]  # later versions may add some
    check_keys(table, types, where, "", optional)
    return kind(**{name: _decode(entry, types[name], f"{where}.{name}") for name, entry in table.items()})


def _decode_scalar(value: Any, kind: type, where: str) -> Any:
    has_type = type(value) is kind or (kind is float and type(value) is int)
    if not has_type or (kind in (int, float) and not 0 <= value <= _MAX_NUMBER):
        raise ValueError(f"{where}: expected {_EXPECTED[kind]}, got {reprlib.repr(value)}")
    return value
