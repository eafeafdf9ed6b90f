"""Divides the modules of a chain between one kernel call and the host."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from torch import Tensor, nn

from neuro_engine import layers
from neuro_engine.layers.shaping import StepDropout

DROPOUTS = (layers.Dropout, StepDropout)
_ENDINGS = (layers.OverTime, layers.Vote, layers.Operation, layers.Flatten, layers.Unflatten, *DROPOUTS)


class RowPool(NamedTuple):
    """A pool along the last axis of (T, B, C, L), whose windows do not overlap."""

    window: int
    is_max: bool


class DividedChain(NamedTuple):
    """The modules for the kernels, and those after the last weights, which the host runs on the small output.

    A converted pool of sequences is two operations. In `body`, a `RowPool` stands for both.
    """

    body: list[Any]
    ending: list[nn.Module]


def divide_chain(modules: Sequence[Any]) -> DividedChain:
    """Modules that pass their input on are left out. Whether the kernels can run the body is left to their plans."""
    modules = [module for module in modules if not _passes_on(module)]
    count = len(modules)
    while count and type(modules[count - 1]) in _ENDINGS:
        count -= 1
    body: list[Any] = []
    for module in modules[:count]:
        if body and (pool := _read_row_pool(body[-1], module)):
            body[-1] = pool
        else:
            body.append(module)
    return DividedChain(body, list(modules[count:]))


def run_on_host(modules: Sequence[nn.Module], x: Tensor) -> Tensor:
    """Run the modules before or after those of the kernels."""
    for module in modules:
        x = module(x)
    return x


def is_changed(module: nn.Module) -> bool:
    """Whether a module has hooks or another `forward`, so that it must be called."""
    hooks = module._forward_hooks or module._forward_pre_hooks or module._backward_hooks or module._backward_pre_hooks
    return bool(hooks or "forward" in vars(module))


def _passes_on(module: Any) -> bool:
    is_idle_dropout = type(module) in (*DROPOUTS, nn.Dropout) and not (module.training and module.p)
    return (is_idle_dropout or type(module) is nn.Identity) and not is_changed(module)


def _read_row_pool(first: Any, second: Any) -> RowPool | None:
    if any(type(module) is not layers.Operation or is_changed(module) for module in (first, second)):
        return None
    if first.method != "unfold" or second.method not in ("max", "mean") or second.arguments != (-1,):
        return None
    axis, window, step = first.arguments
    return RowPool(window, second.method == "max") if (axis, step) == (-1, window) and window > 0 else None
