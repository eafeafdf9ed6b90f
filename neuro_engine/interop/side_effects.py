"""Lists what a user's module can remember from one call to the next. Two such lists show what a call has changed."""

from __future__ import annotations

import argparse
import inspect
import random
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, ModuleType, SimpleNamespace
from typing import Any, TypeAlias

import numpy as np
import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves

from neuro_engine.built_in import is_engine_module

Memory: TypeAlias = dict[str, Any]
"""Values by the names that they have in the user's code."""

_LIBRARIES = sys.stdlib_module_names | {
    *("neuro_engine", "neurofed", "numpy", "torch"),
    *("norse", "sinabs", "snntorch", "spikingjelly"),
}
_OF_EACH_MODULE = frozenset(vars(nn.Module()))
_MAX_DEPTH = 8
_MAX_ITEMS = 1000
"""A longer collection has data, of which only the number is kept."""


def read_memory(module: nn.Module) -> Memory:
    """The global generators, and all that the module's layers reach: attributes, buffers, globals and closures.

    Parameters, the statistics of norms, and the plain attributes of a library's layers are left out.
    """
    reader = _Reader(module)
    for path, part in module.named_modules():
        reader.add_layer(f"{path}." if path else "", part)
    return reader.memory | {
        "the state of Python's generator `random`": random.getstate(),
        "the state of the generator `numpy.random`": _describe_generator(np.random.mtrand._rand),
        "the state of torch's generator of random numbers": torch.get_rng_state(),
    }


def list_changes(before: Memory, after: Memory) -> list[str]:
    """The names whose values differ."""
    return [name for name in before if name not in after or not _are_equal(before[name], after[name])]


def are_identical(a: Tensor, b: Tensor) -> bool:
    """Whether two tensors have the same shape and values. NaN equals NaN."""
    return a.shape == b.shape and (torch.equal(a, b) or bool(((a == b) | (a.isnan() & b.isnan())).all()))


def _are_equal(a: Any, b: Any) -> bool:
    if isinstance(a, Tensor) and isinstance(b, Tensor):
        return are_identical(a, b)
    return type(a) is type(b) and bool(a == b or (isinstance(a, float | np.floating) and np.isnan([a, b]).all()))


class _Reader:
    def __init__(self, module: nn.Module) -> None:
        self.memory: Memory = {}
        self._seen: dict[int, object] = {id(part): part for part in module.modules()}

    def add_layer(self, prefix: str, layer: nn.Module) -> None:
        if is_engine_module(layer):
            return
        for key, value in vars(layer).items():
            if key not in _OF_EACH_MODULE and (_is_users(type(layer)) or callable(value)):
                self._add(prefix + key, value, 0)
        for key, buffer in layer._buffers.items():
            if not key.startswith(("running_", "num_batches_tracked")):
                self._add(prefix + key, buffer, 0)
        self._add(type(layer).__name__, type(layer), 0)

    def _add(self, name: str, value: Any, depth: int) -> None:
        if value is None or isinstance(value, int | float | str | bytes | np.generic):
            self.memory[name] = value
        elif isinstance(value, Tensor):
            if not isinstance(value, nn.Parameter | nn.UninitializedBuffer) and value.layout is torch.strided:
                self.memory[name] = value.detach().clone()
        elif isinstance(value, np.ndarray):
            self.memory[name] = value.tobytes()
        elif isinstance(value, random.Random | np.random.RandomState | np.random.Generator | torch.Generator):
            self.memory[f"the state of the generator `{name}`"] = _describe_generator(value)
        elif isinstance(value, Iterator):
            self.memory[f"the iterator `{name}`"] = object()  # it does not show its place, so it counts as changed
        elif id(value) not in self._seen and depth < _MAX_DEPTH:
            self._seen[id(value)] = value
            if isinstance(value, list | dict | set | deque):
                self.memory[f"the length of `{name}`"] = str(len(value))
            for key, part in _list_parts(name, value):
                self._add(key, part, depth + 1)


def _list_parts(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict | list | tuple | deque):
        items = value.items() if isinstance(value, dict) else enumerate(value)
        yield from ((f"{name}[{key!r}]", x) for key, x in (list(items) if len(value) <= _MAX_ITEMS else ()))
    elif isinstance(value, partial):
        yield from ((f"{name}.{key}", getattr(value, key)) for key in ("func", "args", "keywords"))
    elif isinstance(value, staticmethod | classmethod):
        yield name, value.__func__
    elif inspect.ismethod(value) or inspect.isbuiltin(value):
        yield from ((f"{name}.{key}", getattr(value, key, None)) for key in ("__self__", "__func__"))
    elif inspect.isfunction(value):
        yield from _list_variables(value)
    elif isinstance(value, type):
        for base in filter(_is_users, value.__mro__):
            members = {key: x for key, x in vars(base).items() if key == "__call__" or not key.startswith("__")}
            yield from ((f"{base.__name__}.{key}", x) for key, x in members.items())
    elif isinstance(value, nn.Module):  # it is no layer of this module, but the original of a copy, for example
        return
    elif _is_users(type(value)) or isinstance(value, SimpleNamespace | argparse.Namespace):
        yield from ((f"{name}.{key}", x) for key, x in dict(getattr(value, "__dict__", {})).items())
        yield type(value).__name__, type(value)


def _list_variables(function: Any) -> Iterator[tuple[str, Any]]:
    """The globals, the closure and the attributes of a function. A library's decorator only leads to what it wraps."""
    yield from ((f"{function.__name__}.{key}", x) for key, x in vars(function).items())
    if not _is_users(function):
        return
    names = sorted(_list_names(function.__code__))
    variables = {name: function.__globals__[name] for name in names if name in function.__globals__}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # it has no value yet
            variables[name] = cell.cell_contents
    for name, value in variables.items():
        if not isinstance(value, ModuleType):
            yield name, value
        elif value.__name__.partition(".")[0] not in _LIBRARIES:  # as in `config.step += 1`
            yield from ((f"{name}.{key}", vars(value)[key]) for key in names if key in vars(value))


def _list_names(code: CodeType) -> set[str]:
    inner = (_list_names(constant) for constant in code.co_consts if isinstance(constant, CodeType))
    return set(code.co_names).union(*inner)


def _is_users(definition: Any) -> bool:
    package = str(definition.__module__).partition(".")[0]
    return package == "__main__" or package not in _LIBRARIES


def _describe_generator(generator: Any) -> object:
    if isinstance(generator, torch.Generator):
        return generator.get_state()
    if isinstance(generator, random.Random):
        return object() if isinstance(generator, random.SystemRandom) else generator.getstate()
    state = generator.bit_generator.state if isinstance(generator, np.random.Generator) else generator.get_state(False)
    return [np.asarray(x).tolist() for x in tree_leaves(state)]
