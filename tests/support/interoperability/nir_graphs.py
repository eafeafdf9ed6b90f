"""Reads the graphs of NIR's own tests and of its paper, and compares their outputs with NIR's equations."""

from __future__ import annotations

import copy
import importlib
import io
import sys
from collections.abc import Iterator
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any
from unittest import mock

import nir
import numpy as np
import torch

from neuro_engine.convert import join_inputs
from neuro_engine.nir_io import from_nir
from support.interoperability import nir_paper
from support.interoperability.nir_equations import Simulation

STEPS = 40


def compare_graph(graph: Any, dt: float, *, hard: bool = False, amplitude: float = 1.0) -> dict[str, Any]:
    """Whether the equations can simulate a graph, whether it is read, and the relative difference of the outputs."""
    torch.manual_seed(0)
    try:
        simulation = Simulation(graph, dt, hard=hard)
        inputs = [amplitude * (torch.rand(STEPS, 2, *shape) < 0.3) for shape in simulation.inputs.values()]
        expected = simulation.run(inputs)
    except (RuntimeError, TypeError, ValueError):
        expected = None
    row = {"well_formed": expected is not None, "difference": None, "refused": ""}
    try:
        network = from_nir(graph, dt, reset="hard" if hard else "soft")
    except ValueError as error:
        place = str(error).partition(": ")[0]
        named = any(place == name or place.startswith((f"{name}.", f"{name}_")) for name in graph.nodes)
        return row | {"refused": str(error), "by_node": named}
    if expected is None:
        return row
    got = network(join_inputs(*inputs) if len(inputs) > 1 else inputs[0]).detach()
    difference = got - expected.mean(0) if got.dim() == 2 else got.flatten(2) - expected
    relative = float(difference.abs().max() / expected.abs().max().clamp_min(1))
    return row | {"difference": relative, "nonzero_outputs": int(expected.count_nonzero())}


def paper_rows() -> Iterator[dict[str, Any]]:
    """The paper's networks, after they went through a file."""
    for name, (build, dt, hard) in nir_paper.NETWORKS.items():
        file = io.BytesIO()
        nir.write(file, build())
        yield {"source": "NIR's paper, rebuilt", "network": name, **compare_graph(nir.read(file), dt, hard=hard)}


def rows_of_tests(source: Path) -> Iterator[dict[str, Any]]:
    """Run the tests of an unpacked source archive of the installed nir, and read the graphs that they build."""
    with mock.patch.object(sys, "path", [str(source), *sys.path]):
        modules = [importlib.import_module(f"tests.{path.stem}") for path in sorted(source.glob("tests/test_*.py"))]
    for module in modules:
        for name in filter(lambda name: name.startswith("test_"), vars(module)):
            for n, graph in enumerate(_collect_graphs(getattr(module, name))):
                label = f"{module.__name__.removeprefix('tests.')}.{name} {n + 1}"
                yield {"source": "NIR's tests, real", "network": label, **compare_graph(graph, 0.1, amplitude=37.3)}


def _collect_graphs(test: Any) -> list[Any]:
    """The graphs of a test, without those that are part of another, and without copies that it reads back."""
    built, original = [], nir.NIRGraph.__post_init__

    def keep(graph: Any) -> None:
        original(graph)
        if sys._getframe(2).f_code.co_name in (test.__name__, "from_list"):
            built.append((graph, copy.deepcopy(graph)))

    np.random.seed(0)
    with mock.patch.object(nir.NIRGraph, "__post_init__", keep), redirect_stdout(io.StringIO()):
        test()
    nested = {id(node) for graph, _ in built for node in graph.nodes.values()}
    return [as_built for graph, as_built in built if id(graph) not in nested]
