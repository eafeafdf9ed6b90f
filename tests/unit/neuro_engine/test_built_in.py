"""NeuroFed's own modules are known by their mark, and not by the name of their Python module."""

import ast
from pathlib import Path

import pytest
from torch import nn

from neuro_engine.built_in import is_engine_module
from neuro_engine.layers import Flatten, Readout
from neuro_engine.network import SpikingNetwork


@pytest.mark.parametrize("home", ["mine", "workloads.mine", "neuro_engine.layers.mine"])
def test_a_users_layer_is_metered_wherever_its_class_was_made(home):
    layer = type("Dense", (nn.Linear,), {"__module__": home})(4, 4)
    assert SpikingNetwork({"dense": layer, "readout": Readout(4, 2, analog_input=True)}).coverage is not None


def test_a_subclass_does_not_inherit_the_mark():
    assert is_engine_module(Flatten())
    assert not is_engine_module(type("Mine", (Flatten,), {})())


@pytest.mark.slow
def test_each_of_our_modules_has_its_mark():
    root = Path(__file__).parents[3]
    classes = [
        (node, mark)
        for package, mark in (("neuro_engine", "mark_engine_module"), ("workloads", "mark_workload_module"))
        for file in (root / package).rglob("*.py")
        for node in ast.parse(file.read_text()).body
        if isinstance(node, ast.ClassDef)
    ]
    marked = [node for node, mark in classes if mark in map(ast.unparse, node.decorator_list)]
    bases = {"nn.Module", "nn.ModuleDict", "nn.Sequential", *(node.name for node in marked)}
    modules = [node for node, _ in classes if bases & {ast.unparse(base).partition("[")[0] for base in node.bases}]
    assert len(modules) > 100
    assert [node.name for node in modules if node not in marked] == []
