"""Finds torch's functions by name, in all forms in which a function mode gets them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeAlias

import torch
from torch import Tensor

Function: TypeAlias = Callable[..., Any]


def list_functions(names: str) -> frozenset[Function]:
    """The functions, methods, methods in place and operators with some names, which spaces separate."""
    owners = torch, torch.linalg, torch.nn.functional, Tensor
    forms = [form for name in names.split() for form in (name, f"{name}_", f"__{name}__")]
    found = [getattr(owner, form, None) for owner in owners for form in forms]
    return frozenset(function for function in found if callable(function))


def bind_arguments(names: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """The arguments of a call by name. Torch's functions in C++ have no signature to ask."""
    return {**dict(zip(names.split(), args, strict=False)), **kwargs}
