"""Notices the calls of other modules than the metered one, such as a teacher or a copy of the global model.

Torch's global hooks would not do: they come after torch has looked up the forward method, and with them NeuroFed's own
layers take a slower path in all threads. So a function stands in for torch's call while any thread watches.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakValueDictionary

import torch
from torch import nn

from neuro_engine.meter.listing import list_modules, list_parameters
from neuro_engine.meter.neurons import is_named_like_neurons, is_neuron_layer

_call_in_torch: Callable[..., Any] = nn.Module._call_impl
_lock = threading.Lock()
_watches: dict[int, list[_Watch]] = {}
"""By thread."""


class _Watch:
    def __init__(self, module: nn.Module, is_busy: Callable[[], bool], on_call: Callable[[nn.Module], None]) -> None:
        # The attributes identify a module, because a user's original borrows those of the copy that trains
        self._own = {id(vars(part)) for part in list_modules(module).values()}
        self._is_busy, self._on_call = is_busy, on_call
        self._seen = WeakValueDictionary[int, nn.Module]()

    def notice(self, module: nn.Module) -> None:
        if id(vars(module)) in self._own or id(module) in self._seen or self._is_busy():
            return
        self._seen[id(module)] = module
        parts = list_modules(module).values()
        if any(id(vars(part)) in self._own for part in parts):  # a wrapper, whose other parts are noticed when they run
            return
        if list_parameters(module) or any(is_neuron_layer(part) or is_named_like_neurons(part) for part in parts):
            self._seen.update((id(part), part) for part in parts)
            self._on_call(module)


def _call_and_notice(module: nn.Module, /, *args: Any, **kwargs: Any) -> Any:
    if not torch.compiler.is_compiling() and (watches := _watches.get(threading.get_ident())):
        for watch in tuple(watches):
            watch.notice(module)
    return _call_in_torch(module, *args, **kwargs)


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
    try:
        yield
    finally:
        with _lock:
            _watches[thread].remove(watch)
            if not _watches[thread]:
                del _watches[thread]
            if not _watches:
                nn.Module._call_impl = _call_in_torch  # type: ignore[method-assign]
