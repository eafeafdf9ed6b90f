"""The connections between the nodes of a NIR graph. Needs neither nir nor torch."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from graphlib import CycleError, TopologicalSorter
from itertools import product
from typing import Any, NamedTuple


class Wiring(NamedTuple):
    """The connections of a graph, by the names of its nodes."""

    order: tuple[str, ...]
    """The nodes in an order in which they can run."""
    before: Mapping[str, list[str]]
    """The nodes that feed each node."""
    after: Mapping[str, list[str]]
    """The nodes that each node feeds."""


def read_wiring(nodes: Mapping[str, Any], edges: Iterable[tuple[str, str]]) -> Wiring:
    """Read the connections of a graph.

    Raises:
        ValueError: if the nodes form a loop, or an edge leads to a node that does not exist.
    """
    before: dict[str, list[str]] = {name: [] for name in nodes}
    after: dict[str, list[str]] = {name: [] for name in nodes}
    for source, target in edges:
        if source not in nodes or target not in nodes:
            raise ValueError(f"an edge leads from {source!r} to {target!r}, but the graph lacks one of these nodes")
        before[target].append(source)
        after[source].append(target)
    try:
        order = tuple(TopologicalSorter(before).static_order())
    except CycleError as error:
        raise ValueError(f"recurrent connections are not supported, got the loop {error.args[1]}") from None
    return Wiring(order, before, after)


Edges = list[tuple[str, str]]


def inline_subgraphs(nodes: Mapping[str, Any], edges: Iterable[tuple[str, str]]) -> tuple[dict[str, Any], Edges]:
    """The nodes and edges of a graph, with those of nested graphs in their place. Their names are GRAPH.NODE."""
    flat: dict[str, Any] = {}
    links: Edges = []
    edges = list(edges)
    if malformed := [edge for edge in edges if isinstance(edge, str) or len(edge) != 2]:
        raise ValueError(f"expected edges that are pairs of names, got {malformed[0]!r}")
    for name, node in nodes.items():
        if not hasattr(node, "nodes"):
            flat[name] = node
            continue
        try:
            inner, between = inline_subgraphs(node.nodes, node.edges)
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from None
        flat |= {f"{name}.{key}": part for key, part in inner.items()}
        links += [(f"{name}.{source}", f"{name}.{target}") for source, target in between]
    links += [
        (_edge_endpoint(source, "Output", nodes, flat), _edge_endpoint(target, "Input", nodes, flat))
        for source, target in edges
    ]
    for name in [name for name, node in flat.items() if name not in nodes and _is_port(node)]:
        ends = [s for s, t in links if t == name], [t for s, t in links if s == name]
        links = [link for link in links if name not in link] + list(product(*ends))
        del flat[name]
    return flat, links


def _is_port(node: Any) -> bool:
    return type(node).__name__ in ("Input", "Output")


def _edge_endpoint(name: str, port: str, nodes: Mapping[str, Any], flat: Mapping[str, Any]) -> str:
    """The node at one end of an edge, which may also lead to a graph, or to `NODE.input` and `NODE.output`."""
    if name in flat:
        return name
    if name in nodes:
        ports = [f"{name}.{key}" for key, node in nodes[name].nodes.items() if type(node).__name__ == port]
        if len(ports) != 1:
            raise ValueError(
                f"{name}: an edge to or from a nested graph needs exactly one {port} in it, but it has {ports}"
            )
        return ports[0]
    owner = name.rpartition(".")[0]
    return owner if owner in flat else name
