"""Enlarges image files with `interpolate`: grey and colour, 8 and 16 bits, with or without alpha."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from workloads.data.image_files import enlarge_file
from workloads.interpolation.api import interpolate, interpolate_with_kernel
from workloads.interpolation.options import Options
from workloads.interpolation.prior import Prior
from workloads.progress import Progress, ignore_progress


class ImageShape(NamedTuple):
    """Rows, columns, channels and bits per value of the result."""

    height: int
    width: int
    channels: int
    bits: int


def interpolate_file(
    source: Path,
    target: Path,
    factor: int,
    options: Options,
    progress: Progress = ignore_progress,
    prior: Prior | None = None,
) -> ImageShape:
    """Enlarge an image file. All its pixels are in the result, unchanged. Alpha is enlarged bicubically.

    Args:
        source: the image file. It is not changed.
        target: the file for the result, in a lossless format.
        factor: factor on height and width.
        options: options of the solver.
        progress: called after each pass.
        prior: dictionaries of a trained model.

    Raises:
        NeuroFedError: as in `image_files.enlarge_file`.
    """
    result = enlarge_file(
        source,
        target,
        factor,
        lambda image: interpolate(image, factor, options, prior=prior, progress=progress),
        lambda alpha: interpolate_with_kernel(alpha, factor),
    )
    channels = 1 if result.ndim == 2 else result.shape[2]
    return ImageShape(result.shape[0], result.shape[1], channels, 8 * result.dtype.itemsize)
