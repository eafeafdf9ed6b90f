"""Tells the calls of a torch function apart by their place in a module's code."""

from __future__ import annotations

import sys
from types import FrameType

from neuro_engine.engines import forward, function, normalised, pool, product, residual, sequence, whole_layer

_ENGINES = (forward, function, normalised, pool, product, residual, sequence, whole_layer)
"""The Python modules through which a forward pass enters the engines. These count their own work."""
_ENGINE_GLOBALS = frozenset(id(vars(module)) for module in _ENGINES)


def find_site(caller_globals: object) -> tuple[int, ...] | None:
    """The place of the running call within the innermost module. None if the engines have made the call.

    Args:
        caller_globals: the globals of the code that calls the forward methods.
    """
    frame: FrameType | None = sys._getframe(2)
    site: list[int] = []
    while frame is not None and frame.f_globals is not caller_globals:
        if id(frame.f_globals) in _ENGINE_GLOBALS:
            return None
        site += id(frame.f_code), frame.f_lasti
        frame = frame.f_back
    return tuple(site)
