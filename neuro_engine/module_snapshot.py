"""Keeps what was read of a network's modules until one of them changes.

Reading the modules in each step would take a small network as long as its kernels. Comparing their attributes with a
snapshot, by identity, is much faster.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain, compress
from operator import is_
from typing import Any, TypeVar

from torch import nn

M = TypeVar("M", bound=nn.Module)
T = TypeVar("T")

_TABLES = (
    *("_modules", "_parameters", "_buffers"),
    *("_forward_hooks", "_forward_pre_hooks", "_backward_hooks", "_backward_pre_hooks"),
)
_OF_ONE_STEP = frozenset(("trace", "_deferred", "_replay"))
"""Attributes that each step sets anew."""
_SNAPSHOT = "_snapshot"


class _Snapshot:
    """The attributes, tensors and hooks of all modules inside a container, and what was read of them."""

    def __init__(self, container: nn.Module) -> None:
        self.results: dict[Callable[[Any], Any], Any] = {}
        self._children = container._modules
        # Without the container's own attributes, which hold this object: a cycle would keep the weights in memory
        inner = [vars(module) for module in container.modules() if module is not container]
        tables = [self._children, *inner, *(attributes[name] for attributes in inner for name in _TABLES)]
        self._tables = [table for table in tables if table]
        self._empty_tables = [table for table in tables if not table]
        self._is_compared = [key not in _OF_ONE_STEP and key != _SNAPSHOT for key in chain(*self._tables)]
        self._values = list(compress(self._list_values(), self._is_compared))

    def _list_values(self) -> list[Any]:
        return list(chain.from_iterable(map(dict.values, self._tables)))

    def matches(self, container: nn.Module) -> bool:
        """Whether nothing was set, added or removed since."""
        values = self._list_values()
        if container._modules is not self._children or len(values) != len(self._is_compared):
            return False
        return not any(self._empty_tables) and all(map(is_, compress(values, self._is_compared), self._values))

    def __reduce__(self) -> tuple[Any, ...]:
        return type(None), ()  # a copy or a file of the network has no snapshot


def read_once(container: M, read: Callable[[M], T]) -> T:
    """`read(container)`, or its earlier result if no module inside the container has changed.

    The result must not depend on the container's own attributes, nor on a layer's trace. A change inside an attribute,
    such as that of a tensor's values or shape, is not seen.
    """
    snapshot = vars(container).get(_SNAPSHOT)
    if snapshot is None or not snapshot.matches(container):
        snapshot = vars(container)[_SNAPSHOT] = _Snapshot(container)
    if read not in snapshot.results:
        snapshot.results[read] = read(container)
    result: T = snapshot.results[read]
    return result
