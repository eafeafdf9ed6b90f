"""Stores what a frozen backbone does for a clip beside its features, so that later runs need not count it again."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

import numpy as np

from neuro_engine.geometry import Geometry
from neuro_engine.nesting import parse_json
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace
from neurofed.errors import DataError
from workloads.data.private.cached_reading import read_feature_input
from workloads.data.private.disk_cache import Array, DiskCache
from workloads.data.private.examples import Decode


def read_counts(path: Path, features_key: str, decode: Decode, count: Callable[[Array], Trace]) -> Trace | None:
    """`count(decode(path))`, from the cache if it is there. None if the file cannot be read; training names it."""
    cache = DiskCache.from_environment()

    def compute(path: Path) -> Array:
        return _encode_trace(count(read_feature_input(cache, path, decode)))

    try:
        return _decode_trace(cache.read(path, f"counts of {features_key}", compute))
    except (DataError, OSError):
        return None


def _encode_trace(trace: Trace) -> Array:
    shapes = {layer: asdict(geometry) for layer, geometry in trace.geometry.items()}
    counts = [(layer, engine, asdict(count)) for layer, engine, count in trace]
    return np.frombuffer(json.dumps([trace.steps, trace.samples, shapes, counts], default=int).encode(), np.uint8)


def _decode_trace(content: Array) -> Trace:
    trace = Trace()
    trace.steps, trace.samples, shapes, counts = parse_json(content.tobytes())
    for layer, fields in shapes.items():
        trace.describe(layer, Geometry(**_restore_types(fields)))
    for layer, engine, fields in counts:
        trace.record(layer, Engine(engine), EngineCount(**_restore_types(fields)))
    return trace


def _restore_types(fields: Mapping[str, Any]) -> dict[str, Any]:
    restored = dict(fields)
    for name, value in fields.items():
        if isinstance(value, list):
            restored[name] = tuple(value)
        elif isinstance(value, dict):
            restored[name] = {TensorClass(kind): TensorCount(**count) for kind, count in value.items()}
    return restored
