"""Reads a NIR file for `shape_from_nir`.

The reader of the package nir does not accept files of later versions, whose neurons have more constants. Version 1.0.8
does not accept grouped convolutions either.
"""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple


class NirFile(NamedTuple):
    """Nodes and edges, as in a `nir.NIRGraph`."""

    nodes: Mapping[str, Any]
    edges: list[tuple[str, str]]


def read_nir(path: Path) -> NirFile:
    """Read a graph.

    Raises:
        ImportError: if h5py is not installed.
        Exception: any error of h5py, if the file is not a NIR graph.
    """
    h5py: Any = importlib.import_module("h5py")
    with h5py.File(path, "r") as file:
        return _read_graph(file["node"])


def _read_graph(graph: Any) -> NirFile:
    nodes = {name: _read_node(group) for name, group in graph["nodes"].items()}
    return NirFile(nodes, [(source.decode(), target.decode()) for source, target in graph["edges"][()]])


def _read_node(group: Any) -> Any:
    """A nested graph, or an object whose class has the name of the node's type."""
    if "nodes" in group:
        return _read_graph(group)
    fields = {name: _read_value(item) for name, item in group.items()}
    if "shape" in fields:
        fields["input_type"] = {"input": fields["shape"]}
    return type(fields.pop("type"), (SimpleNamespace,), {})(**fields)


def _read_value(item: Any) -> Any:
    if hasattr(item, "items"):
        return {name: _read_value(inner) for name, inner in item.items()}
    value = item[()]
    return value.decode() if isinstance(value, bytes) else value
