"""Counts the non-zeros of tensors at each pixel, for many small tensors at once."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext

import torch
from torch import Tensor
from torch.utils._python_dispatch import _disable_current_modes

from neuro_engine.kernels import native, reference

_ROUNDING = 1e-6
MAX_KEPT = 1 << 18
"""Number of values that a counter keeps before it reduces them to counts. They fit into a CPU's cache."""


@contextmanager
def hide_operations() -> Iterator[None]:
    """Context manager: neither autograd nor any mode of torch, such as its FLOP counter, sees what is computed."""
    has_dispatch_modes = torch._C._len_torch_dispatch_stack() > 0
    with (
        torch._C.DisableTorchFunction(),
        torch.no_grad(),
        _disable_current_modes() if has_dispatch_modes else nullcontext(),
    ):
        yield


def count_nonzeros(
    tensors: Sequence[Tensor], groups: int, channels: int, area: int, zero: float
) -> tuple[Tensor, bool]:
    """Count the non-zero channels of each group at each pixel.

    Args:
        tensors: of the same size. Each is read as (N, channels, area).
        groups: groups of neighbouring channels.
        channels: channels of all groups.
        area: pixels.
        zero: the largest magnitude that counts as zero.

    Returns:
        The counts (tensors times N, groups, area) on the CPU, and whether any value is no spike.
    """
    is_native = tensors[0].is_cpu and all(x.dtype == torch.float32 for x in tensors) and native.library()
    count_planes = native.count_planes if is_native else reference.count_planes
    counts, graded = count_planes(tensors, channels // groups, area, zero)
    return counts.view(-1, groups, area).cpu(), any(graded)


def is_binary(x: Tensor) -> bool:
    """Whether all values are 0 or 1, as spikes are. Those of hand-written neurons may differ by rounding."""
    stored = x.detach().half()
    return bool(((stored.abs() < _ROUNDING) | (stored == 1)).all())


def is_whole(x: Tensor) -> bool:
    """Whether all values are whole numbers, but for rounding."""
    values = x.detach().float()
    return bool(((values - values.round()).abs() < 100 * _ROUNDING).all())
