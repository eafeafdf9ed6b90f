"""Finds the layers of a network that the host computes, so that a modelled cost can name what it leaves out."""

from __future__ import annotations

from collections.abc import Iterator

from torch import nn

from neuro_engine.built_in import is_engine_module, is_workload_module
from neuro_engine.layers import EngineLayer


def find_uncounted_layers(module: nn.Module) -> list[str]:
    """The dotted names of the layers that have parameters or are of an unknown kind, and do not run on the engines.

    Pools, activations and other layers of torch and NeuroFed without parameters are never counted, and not listed.
    """
    return [name or type(module).__name__ for name in _list_uncounted(module)]


def has_foreign_layers(module: nn.Module) -> bool:
    """Whether a user has put layers into a network that the engines do not count.

    Our workloads name their own. A `replayable` layer without weights is only named too, so that it keeps its graph.
    """
    if any(is_workload_module(part) for part in module.modules()):
        return False
    return any(_needs_meter(module.get_submodule(name)) for name in _list_uncounted(module))


def _needs_meter(layer: nn.Module) -> bool:
    if is_engine_module(layer):
        return False
    return vars(type(layer)).get("replayable") is not True or bool(layer.state_dict())


def _list_uncounted(module: nn.Module) -> list[str]:
    counted = {id(p) for part in module.modules() if isinstance(part, EngineLayer) for p in part.parameters()}
    return list(_find_uncounted(module, "", counted))


def is_library_neuron(module: nn.Module) -> bool:
    """Whether a module is a layer of neurons of snnTorch or SpikingJelly, or derives from one."""
    return any(
        kind.__module__.startswith(("snntorch._neurons.", "spikingjelly."))
        and (kind.__module__.startswith("snntorch.") or {"neuron", "rnn"} & {*kind.__module__.split(".")})
        for kind in type(module).__mro__
    )


def _find_uncounted(module: nn.Module, name: str, counted: set[int]) -> Iterator[str]:
    if isinstance(module, EngineLayer):
        return
    children = [(key, part) for key, part in module.named_children() if "surrogate" not in key]
    has_parameters = any(id(parameter) not in counted for parameter in module.parameters(recurse=False))
    if has_parameters or is_library_neuron(module) or not (children or _is_known(module)):
        yield name
    for key, part in children:
        yield from _find_uncounted(part, f"{name}.{key}" if name else key, counted)


def _is_known(module: nn.Module) -> bool:
    if is_engine_module(module) or is_workload_module(module):
        return True
    packages = [kind.__module__.partition(".")[0] for kind in type(module).__mro__ if kind is not nn.Module]
    return "torch" in packages
