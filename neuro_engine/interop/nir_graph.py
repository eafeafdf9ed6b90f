"""What a NIR graph may leave open: its inputs and outputs, where its loops close, and whether its shapes fit."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import nn

from neuro_engine.interop.nir_wiring import Edges

_MAX_PROBED = 1 << 22
"""Graphs with more inputs than this are not run to check their shapes."""


@dataclass
class Input:
    """Stands for a node of NIR that a graph left out."""

    output_type: Any


class Output:
    """Stands for a node of NIR that a graph left out."""


def nodes_of_type(nodes: Mapping[str, Any], kind: str) -> list[str]:
    """The names of the nodes of a type, sorted: files do not keep the order of the nodes."""
    return sorted(name for name, node in nodes.items() if type(node).__name__ == kind)


def add_missing_ports(nodes: dict[str, Any], edges: Edges) -> tuple[dict[str, Any], Edges]:
    """A graph without any Input gets one before each node that nothing feeds. The same goes for Output."""
    targets, sources = {target for _, target in edges}, {source for source, _ in edges}
    first = [] if nodes_of_type(nodes, "Input") else [name for name in nodes if name not in targets]
    last = [] if nodes_of_type(nodes, "Output") else [name for name in nodes if name not in sources]
    ports: dict[str, Any] = {f"{name}:input": Input(nodes[name].input_type) for name in first}
    ports |= {f"{name}:output": Output() for name in last}
    links = [(f"{name}:input", name) for name in first] + [(name, f"{name}:output") for name in last]
    return nodes | ports, edges + links


def find_back_edges(nodes: Mapping[str, Any], edges: Edges) -> Edges:
    """The edges that close a loop, on the way from the inputs."""
    targets: dict[str, list[str]] = {}
    for source, target in sorted(edges, reverse=True):
        targets.setdefault(source, []).append(target)
    back_edges = []
    for start in (*nodes_of_type(nodes, "Input"), *nodes):
        path = [start]
        while path:
            if not targets.get(path[-1]):
                path.pop()
            elif (target := targets[path[-1]].pop()) in path:
                back_edges.append((path[-1], target))
            else:
                path.append(target)
    return back_edges


def feature_shape(node: Any) -> tuple[int, ...]:
    """The shape of a node's output; empty if the graph does not have it."""
    shape = next(iter((node.output_type or {}).values()), None)
    return () if shape is None else tuple(int(side) for side in np.atleast_1d(shape))


@torch.no_grad()
def check_shapes(network: nn.Module, layers: Mapping[str, nn.Module], shape: Sequence[int]) -> None:
    """Run the network on zeros. Some libraries write axes for time and batch into an Input, so these may be left out.

    Raises:
        ValueError: if a layer does not fit the output of those before it; the message names it.
    """
    if not shape or not 0 < math.prod(shape) <= _MAX_PROBED:
        return
    failures, done = [], set[str]()
    with ExitStack() as hooks:
        for name, layer in layers.items():
            hooks.enter_context(layer.register_forward_hook(partial(lambda name, *_: done.add(name), name)))
        for first in range(len(shape)):
            done.clear()
            try:
                network(torch.zeros(2, 1, *shape[first:]))
            except (IndexError, RuntimeError, ValueError) as error:
                failures.append((len(done), str(error)))
            else:
                return
    passed, reason = max(failures, key=lambda failure: failure[0])
    name = list(layers)[min(passed, len(layers) - 1)]
    raise ValueError(f"{name}: its shape does not fit the nodes before it ({reason.removeprefix(f'{name}: ')})")
