"""Notices the calls of other modules than the metered one, such as a teacher or a copy of the global model.

Torch's global hooks would not do: they come after torch has looked up the forward method, and with them NeuroFed's own
layers take a slower path in all threads. So a function stands in for torch's call while any thread watches.

`teacher.forward(x)` does not go through torch's call. Such a call shows when the method looks up a parameter or a
layer. From then on, a function stands in for the forward method of that class too. A `SpikingNetwork` looks nothing up,
so it asks `bypasses_meter`.
"""

from __future__ import annotations

import functools
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakSet, WeakValueDictionary

import torch
from torch import nn

from neuro_engine.meter.listing import list_modules, list_parameters
from neuro_engine.meter.module_calls import has_idle_stand_in
from neuro_engine.meter.neurons import is_named_like_neurons, is_neuron_layer

_call_in_torch: Callable[..., Any] = nn.Module._call_impl
_get_in_torch: Callable[..., Any] = nn.Module.__getattr__
_called_directly = WeakSet[type]()
"""The classes whose forward methods were called without torch's call."""
_replaced: dict[type, Callable[..., Any]] = {}
"""Their own forward methods, while any thread watches."""
_lock = threading.Lock()
_watches: dict[int, list[_Watch]] = {}
"""By thread."""


class _Watch:
    def __init__(self, module: nn.Module, is_busy: Callable[[], bool], on_call: Callable[[nn.Module], None]) -> None:
        # The attributes identify a module, because a user's original borrows those of the copy that trains
        self._own = {id(vars(part)) for part in list_modules(module).values()}
        self._is_busy, self._on_call = is_busy, on_call
        self._seen = WeakValueDictionary[int, nn.Module]()

    def is_new(self, module: nn.Module) -> bool:
        return not (id(vars(module)) in self._own or id(module) in self._seen or self._is_busy())

    def notice(self, module: nn.Module) -> None:
        if not self.is_new(module):
            return
        self._seen[id(module)] = module
        parts = list_modules(module).values()
        if any(id(vars(part)) in self._own for part in parts):  # a wrapper, whose other parts are noticed when they run
            return
        if list_parameters(module) or any(is_neuron_layer(part) or is_named_like_neurons(part) for part in parts):
            self._seen.update((id(part), part) for part in parts)
            self._on_call(module)


def _list_watches() -> tuple[_Watch, ...]:
    return () if torch.compiler.is_compiling() else tuple(_watches.get(threading.get_ident(), ()))


def bypasses_meter(module: nn.Module) -> bool:
    """Notices a module whose forward method is running. True if a recorder wants this call, and has not got it."""
    watches = _list_watches()
    for watch in watches:
        watch.notice(module)
    return bool(watches) and has_idle_stand_in(module)


def _call_and_notice(module: nn.Module, /, *args: Any, **kwargs: Any) -> Any:
    for watch in _list_watches():
        watch.notice(module)
    return _call_in_torch(module, *args, **kwargs)


def _get_and_notice(module: nn.Module, name: str) -> Any:
    for watch in _list_watches():
        caller = sys._getframe(1)
        if caller.f_code.co_name == "forward" and watch.is_new(module) and caller.f_locals.get("self") is module:
            with _lock:
                _called_directly.add(next(kind for kind in type(module).__mro__ if "forward" in vars(kind)))
            watch.notice(module)
    return _get_in_torch(module, name)


def _stand_in_for_forward(kind: type) -> None:
    forward = _replaced[kind] = vars(kind)["forward"]

    @functools.wraps(forward)
    def notice_and_run(module: nn.Module, /, *args: Any, **kwargs: Any) -> Any:
        before = vars(module).get("forward")
        if type(module).forward is notice_and_run:  # otherwise the method of a subclass is running
            for watch in _list_watches():
                watch.notice(module)
        if vars(module).get("forward") is not before:  # a recorder has begun to intercept its calls
            return module.forward(*args, **kwargs)
        return forward(module, *args, **kwargs)

    kind.forward = notice_and_run  # type: ignore[attr-defined]


@contextmanager
def watch_other_modules(
    module: nn.Module, on_call: Callable[[nn.Module], None], is_busy: Callable[[], bool] = lambda: False
) -> Iterator[None]:
    """Context manager: `on_call` gets each other module with parameters or neurons, before this thread first calls it.

    Args:
        module: the metered module.
        on_call: does not get the parts of a module that it has got.
        is_busy: whether the running call is within a module whose functions are counted, whoever calls them.
    """
    watch, thread = _Watch(module, is_busy, on_call), threading.get_ident()
    with _lock:
        _watches.setdefault(thread, []).append(watch)
        nn.Module._call_impl = _call_and_notice  # type: ignore[method-assign, assignment]
        nn.Module.__getattr__ = _get_and_notice  # type: ignore[method-assign]
        for kind in set(_called_directly) - _replaced.keys():
            _stand_in_for_forward(kind)
    try:
        yield
    finally:
        with _lock:
            _watches[thread].remove(watch)
            if not _watches[thread]:
                del _watches[thread]
            if not _watches:
                nn.Module._call_impl = _call_in_torch  # type: ignore[method-assign]
                nn.Module.__getattr__ = _get_in_torch  # type: ignore[method-assign]
                while _replaced:
                    kind, forward = _replaced.popitem()
                    kind.forward = forward  # type: ignore[attr-defined]
