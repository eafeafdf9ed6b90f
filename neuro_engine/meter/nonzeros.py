"""Counts the non-zeros of tensors at each pixel, for many small tensors at once."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager

import numpy as np
import torch
from torch import Tensor
from torch.utils._python_dispatch import _disable_current_modes

from neuro_engine.kernels import native, reference

_ROUNDING = 1e-6
MAX_KEPT = 1 << 18
"""Number of values that a counter keeps before it reduces them to counts. They fit into a CPU's cache."""


def hide_operations() -> AbstractContextManager[None]:
    """Context manager: neither autograd nor any mode of torch, such as its FLOP counter, sees what is computed."""
    return _hide_from_dispatch_modes() if torch._C._len_torch_dispatch_stack() else _Hidden()


class _Hidden:
    """A generator with `torch.no_grad` would take longer than a time step of a small layer."""

    __slots__ = ("_functions", "_had_gradients")

    def __enter__(self) -> None:
        self._functions = torch._C.DisableTorchFunction()
        self._functions.__enter__()
        self._had_gradients = torch.is_grad_enabled()
        torch._C._set_grad_enabled(False)

    def __exit__(self, *_: object) -> None:
        torch._C._set_grad_enabled(self._had_gradients)
        self._functions.__exit__(None, None, None)


@contextmanager
def _hide_from_dispatch_modes() -> Iterator[None]:
    with _Hidden(), _disable_current_modes():
        yield


def count_fired(fired: Tensor) -> int:
    """The non-zeros of a tensor. NumPy counts truth values several times as fast as torch."""
    with hide_operations():
        if fired.dtype is torch.bool and fired.is_cpu and type(fired) is Tensor:
            return int(np.count_nonzero(fired.numpy()))
        return int(torch.count_nonzero(fired))


def count_nonzeros(
    tensors: Sequence[Tensor], groups: int, channels: int, area: int, zero: float
) -> tuple[Tensor, list[bool]]:
    """Count the non-zero channels of each group at each pixel.

    Args:
        tensors: of the same size. Each is read as (N, channels, area).
        groups: groups of neighbouring channels.
        channels: channels of all groups.
        area: pixels.
        zero: the largest magnitude that counts as zero.

    Returns:
        The counts (tensors times N, groups, area) on the CPU, and for each tensor whether a value is no spike.
    """
    is_native = tensors[0].is_cpu and all(x.dtype == torch.float32 for x in tensors) and native.library()
    count_planes = native.count_planes if is_native else reference.count_planes
    counts, graded = count_planes(tensors, channels // groups, area, zero)
    return counts.view(-1, groups, area).cpu(), graded


def is_binary(x: Tensor) -> bool:
    """Whether all values are 0 or 1, as spikes are. Those of hand-written neurons may differ by rounding."""
    stored = x.detach().half()
    return bool(((stored.abs() < _ROUNDING) | (stored == 1)).all())


def is_whole(x: Tensor) -> bool:
    """Whether all values are whole numbers, but for rounding."""
    values = x.detach().float()
    return bool(((values - values.round()).abs() < 100 * _ROUNDING).all())


def sum_whole_numbers(x: Tensor) -> int:
    """The exact sum of values that are whole numbers, but for rounding."""
    return int(x.detach().round().sum(dtype=torch.int64) if x.is_floating_point() else x.sum())
