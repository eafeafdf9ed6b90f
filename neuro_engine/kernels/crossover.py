"""The density below which event-driven kernels are faster than dense ones.

Below this crossover density a kernel follows events, above it oneDNN multiplies everything. The two sum in a different
order, and training amplifies the last bits. So the crossovers are a fixed table: timing would give one seed different
results. $NEUROFED_CROSSOVER sets one density for all kernels.
"""

from __future__ import annotations

import functools
import math
import os

import torch

from neuro_engine.kernels import native
from neuro_engine.precision import Precision

GATHER, VALUED, SCATTER = "gather", "gather-valued", "scatter"
"""All of FP for spikes; FP's current for analog values, and BP; WG."""
INPUTS, OUTPUTS = (2, 16, 64, 256), (16, 64, 256)
"""Numbers of channels in the table. A layer uses the nearest."""
CROSSOVERS = {
    GATHER: ((0.45, 0.9, 0.9), (0.4, 0.9, 0.9), (0.4, 0.9, 0.9), (0.35, 0.85, 0.9)),
    VALUED: ((0.2, 0.9, 0.9), (0.3, 0.7, 0.8), (0.4, 0.65, 0.65), (0.3, 0.55, 0.65)),
    SCATTER: ((0.0, 0.9, 0.9), (0.4, 0.9, 0.9), (0.6, 0.9, 0.9), (0.6, 0.9, 0.9)),
}
"""By kernel, inputs and outputs. Rounded medians on an AMD EPYC with AVX2, as `benchmarks.crossovers` measures them."""
_LARGE_KERNEL_CROSSOVER = 0.25
"""The least of WG for few channels and more taps than the table's 3x3, which fill a panel better."""
_SHORT_SUM = 16
"""Terms of a sum, as in the BP of a readout, for which converting torch's result takes longer than adding them."""


def crossover(kernel: str, inputs: int, outputs: int) -> float:
    """The density below which `kernel` is faster than oneDNN.

    Args:
        kernel: `GATHER`, `VALUED` or `SCATTER`.
        inputs: channels of the tensor whose events are followed.
        outputs: channels of the other tensor.
    """
    if (fixed := read_setting()) is not None:
        return float(fixed)
    return CROSSOVERS[kernel][_find_nearest(INPUTS, inputs)][_find_nearest(OUTPUTS, outputs)]


def find_limit(kernel: str, geometry: native.Geometry, *, values: bool) -> float:
    """The `crossover` of a layer. With values in few channels, the kernels are faster than oneDNN at any density."""
    is_short = kernel == VALUED and geometry.kh * geometry.kw * geometry.c <= _SHORT_SUM
    if (is_short or (values and geometry.is_narrow)) and read_setting() is None:
        return math.inf
    if kernel == SCATTER and geometry.has_few_rows and geometry.kh * geometry.kw > 9 and read_setting() is None:
        return max(_LARGE_KERNEL_CROSSOVER, crossover(kernel, geometry.c, geometry.oc))
    return crossover(kernel, geometry.c, geometry.oc)


def find_gradient_limit(geometry: native.Geometry, precision: Precision) -> float:
    """The `crossover` of BP. With Winograd's algorithm, the kernels are faster than oneDNN at any density."""
    stores_halves = precision.storage == torch.float16 and not precision.stochastic
    if stores_halves and read_setting() is None and native.suits_dense_winograd(geometry):
        return math.inf
    return find_limit(VALUED, geometry, values=False)


def read_setting() -> str | None:
    """The density that the user has set for all kernels."""
    return os.environ.get("NEUROFED_CROSSOVER") or None


@functools.cache
def _find_nearest(widths: tuple[int, ...], channels: int) -> int:
    """The index of the width that differs by the smallest factor."""
    factors = [max(width, channels) / max(1, min(width, channels)) for width in widths]
    return factors.index(min(factors))
