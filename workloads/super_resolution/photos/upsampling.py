"""Methods that enlarge an image without training. A network adds its residual to the result."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import numpy as np
import numpy.typing as npt
from torch import Tensor

from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import BLOCK, to_latent
from workloads.super_resolution.photos.resize import enlarge
from workloads.super_resolution.settings import UpsamplerName

Upsampler = Callable[[Image], npt.NDArray[Any]]
"""A function from (h, w, 3) with 8 bits to (4 h, 4 w, 3), where white is 255."""
_WHITE = 255.0


def upsample_bicubic(low: Image) -> npt.NDArray[np.float64]:
    """Enlarge bicubically, as the literature does."""
    return enlarge(low, BLOCK)


def upsample_by_interpolation(low: Image) -> npt.NDArray[np.float64]:
    """Enlarge with the workload `interpolation`, and shift pixel i from 4 i to 4 i + 1.5, as in resized images."""
    from scipy.ndimage import shift  # type: ignore[import-untyped]

    from workloads.interpolation.api import interpolate
    from workloads.interpolation.options import Options

    large = interpolate(low / _WHITE, BLOCK, Options(self_test=False)) * _WHITE
    shifted: npt.NDArray[np.float64] = shift(large, ((BLOCK - 1) / 2, (BLOCK - 1) / 2, 0), order=3, mode="nearest")
    return shifted


UPSAMPLERS: Mapping[UpsamplerName, Upsampler] = {
    "bicubic": upsample_bicubic,
    "interpolation": upsample_by_interpolation,
}


def upsample_to_latent(low_images: Iterable[Image], upsampler: Upsampler = upsample_bicubic) -> Tensor:
    """Enlarge images of the same size and convert them to the latent (N, 48, h, w)."""
    return to_latent(np.stack([upsampler(low) for low in low_images]))
