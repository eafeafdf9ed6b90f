"""Excludes functions from `torch.compile`, which cannot trace the engines and their kernels."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import ParamSpec, TypeVar

import torch

_P = ParamSpec("_P")
_R = TypeVar("_R")


def exclude_from_compile(function: Callable[_P, _R]) -> Callable[_P, _R]:
    """Decorator: the function also runs unchanged inside compiled code.

    It does the same as `torch.compiler.disable`. Importing that takes seconds, so it is imported only if something is
    compiled.
    """
    disabled: list[Callable[_P, _R]] = []

    @functools.wraps(function)
    def run(*args: _P.args, **keywords: _P.kwargs) -> _R:
        if not disabled and torch.compiler.is_dynamo_compiling():
            disabled.append(torch.compiler.disable(function))
        return (disabled[0] if disabled else function)(*args, **keywords)

    return run
