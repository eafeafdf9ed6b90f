"""Which positions of a layer's input and output a kernel connects, without padding.

Along one axis of a convolution, the kernel position k connects output o to input o stride + k - padding. If that input
is outside the image, the operation is padding: the dense count has it, but no engine executes it. The counts of the two
axes are multiplied. For a transposed convolution, input and output are exchanged.
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from neuro_engine.geometry import Geometry


class Window(NamedTuple):
    """Stride and padding of a kernel. For a transposed convolution, those of the convolution that it transposes."""

    stride: int = 1
    padding: int = 0

    @classmethod
    def of(cls, geometry: Geometry) -> Window:
        """Find the stride and padding that turn a layer's input size into its output size.

        A geometry does not contain them, and for small images several may fit: a kernel of 3 turns 4 positions into 2
        with stride 2 and padding, or with stride 1 and none. This method first tries a padding of half the kernel,
        then the smallest padding below the kernel's size, each with the smallest stride.

        Raises:
            ValueError: if no stride and padding fit.
        """
        axes = _get_axes(geometry)
        kernel = max(geometry.kernel)
        for padding in ((kernel - 1) // 2, *range(kernel)):
            for stride in range(1, max(map(max, axes)) + kernel + 1):
                if all((i + 2 * padding - k) // stride + 1 == o and i + 2 * padding >= k for i, o, k in axes):
                    return cls(stride, padding)
        raise ValueError(
            f"geometry: no stride and padding turn an input of {geometry.in_size} into an output of "
            f"{geometry.out_size} with a kernel of {geometry.kernel}"
        )


def count_unpadded_synapses(geometry: Geometry, window: Window | None = None) -> int:
    """Synaptic operations of one sample in one time step, without padding."""
    stride, padding = window or Window.of(geometry)
    rows, columns = (_count_pairs(i, o, k, stride, padding) for i, o, k in _get_axes(geometry))
    return rows * columns * (geometry.weights // geometry.taps)


def _get_axes(geometry: Geometry) -> tuple[tuple[int, int, int], ...]:
    """For rows, then columns: inputs, outputs and kernel size of the convolution, or of the one that is transposed."""
    wide, narrow = geometry.in_size, geometry.out_size
    if geometry.transposed:
        wide, narrow = narrow, wide
    return tuple(zip(wide, narrow, geometry.kernel, strict=True))


@lru_cache(maxsize=1024)
def _count_pairs(inputs: int, outputs: int, kernel: int, stride: int, padding: int) -> int:
    return sum(0 <= o * stride + tap - padding < inputs for o in range(outputs) for tap in range(kernel))
