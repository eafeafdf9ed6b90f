"""Copies a user's module, and lets functions that name the original reach the copy."""

from __future__ import annotations

import copy
import inspect
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Self, TypeVar

from torch import Tensor, nn

M = TypeVar("M", bound=nn.Module)

_MODULE_HOOKS = ("_forward_hooks", "_forward_pre_hooks", "_backward_hooks", "_backward_pre_hooks")
_TENSOR_HOOKS: Mapping[str, Callable[..., object]] = {
    "_backward_hooks": Tensor.register_hook,
    "_post_accumulate_grad_hooks": Tensor.register_post_accumulate_grad_hook,
}
_SWAP_LOCK = threading.RLock()


def copy_module(module: M) -> M:
    """A deep copy with the hooks and attributes of its parameters, also if it holds the results of a training step."""
    held = [x for part in module.modules() for x in (*part.buffers(recurse=False), *vars(part).values())]
    held += [vars(parameter) for parameter in module.parameters()]
    memo: dict[int, Any] = {id(x): x.detach().clone() for x in find_tensors(held) if not x.is_leaf}
    copied = copy.deepcopy(module, memo)
    for parameter in module.parameters():  # torch copies only their values
        for name, value in vars(parameter).items():
            vars(memo[id(parameter)])[name] = _copy_attribute(value, memo)
        for register, hook in list_tensor_hooks(parameter):
            register(memo[id(parameter)], copy.deepcopy(hook, memo))
    return copied


def list_tensor_hooks(parameter: Tensor) -> list[tuple[Callable[..., object], object]]:
    """The hooks of a parameter that trains, each after the function that registers it."""
    hooks = ((register, getattr(parameter, attribute) or {}) for attribute, register in _TENSOR_HOOKS.items())
    return [(register, hook) for register, found in hooks for hook in found.values() if parameter.requires_grad]


def _copy_attribute(value: Any, memo: dict[int, Any]) -> Any:
    try:
        return copy.deepcopy(value, memo)
    except (TypeError, RuntimeError):  # a lock or a process group, which the copy can share
        memo[id(value)] = value
        return value


def find_tensors(value: Any) -> Iterator[Tensor]:
    """The tensors in nested tuples, lists and dictionaries."""
    if isinstance(value, Tensor):
        yield value
    elif isinstance(value, tuple | list | Mapping):
        for part in value.values() if isinstance(value, Mapping) else value:
            yield from find_tensors(part)


def find_hooked(module: nn.Module) -> str | None:
    """The name of a layer or parameter that has a hook. None if there is none."""
    layers = (name for name, part in module.named_modules() if any(getattr(part, key) for key in _MODULE_HOOKS))
    tensors = (name for name, x in module.named_parameters() if any(getattr(x, key) for key in _TENSOR_HOOKS))
    return next((name or type(module).__name__ for names in (layers, tensors) for name in names), None)


@contextmanager
def preserve_hook_lists(module: nn.Module) -> Iterator[None]:
    """Context manager: lists in which a module's hooks collect, as for a penalty, are restored afterwards."""
    hooks = [hook for part in module.modules() for key in _MODULE_HOOKS for hook in getattr(part, key).values()]
    scopes = [inspect.getclosurevars(hook) for hook in hooks if inspect.isfunction(hook)]
    lists = [(x, list(x)) for s in scopes for x in (*s.nonlocals.values(), *s.globals.values()) if type(x) is list]
    try:
        yield
    finally:
        for collected, before in lists:
            collected[:] = before


class OriginalModule:
    """The module of which copies train. Losses, hooks and lambdas still name it, and mean the one that trains.

    Args:
        module: the user's module. With None, nothing names it.
    """

    def __init__(self, module: nn.Module | None = None) -> None:
        self._parts = dict(module.named_modules()) if module is not None else {}

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self

    def __reduce__(self) -> tuple[type[Self], tuple[()]]:
        return type(self), ()

    def list_parameters(self) -> dict[str, nn.Parameter]:
        """The original's own parameters, by name."""
        return dict(self._parts[""].named_parameters()) if self._parts else {}

    def redirect(self, copied: nn.Module) -> AbstractContextManager[None]:
        """Context manager: each layer of the original reads and writes the attributes of its counterpart in a copy."""
        return self._swap({name: vars(part) for name, part in copied.named_modules() if name in self._parts})

    def hide(self) -> AbstractContextManager[None]:
        """Context manager: any use of the original raises an AttributeError."""
        return self._swap({name: {} for name in self._parts})

    @contextmanager
    def _swap(self, attributes: Mapping[str, dict[str, Any]]) -> Iterator[None]:
        with _SWAP_LOCK:
            before = [(self._parts[name], self._parts[name].__dict__) for name in attributes]
            try:
                for name, values in attributes.items():
                    object.__setattr__(self._parts[name], "__dict__", values)
                yield
            finally:
                for part, values in before:
                    object.__setattr__(part, "__dict__", values)


def find_reached_parameters(output: Tensor) -> Iterator[nn.Parameter]:
    """The parameters that get a gradient from a tensor."""
    seen, waiting = {None}, [output.grad_fn]
    while waiting:
        node: Any = waiting.pop()
        if node not in seen:
            seen.add(node)
            waiting += [source for source, _ in node.next_functions]
            if isinstance(leaf := getattr(node, "variable", None), nn.Parameter):
                yield leaf
