"""`interpolate`: enlarges an image to two, three or four times its height and width."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt
import torch

from neurofed.errors import ConfigError
from workloads.data.resampling import Kernel, enlarge, keys
from workloads.interpolation import blend
from workloads.interpolation.images import SMALLEST, Image, as_type, check, white
from workloads.interpolation.options import Options
from workloads.interpolation.prior import Prior
from workloads.interpolation.selftest import STEP, shares, stretched
from workloads.interpolation.solver import FACTORS, Progress, solve
from workloads.interpolation.tiles import LARGE_PIXELS, tiled

_LEVELS = 255.0
"""The value of white in the solver. Its options are in grey levels of 8 bits."""


def _nowhere(_done: int, _passes: int) -> None:
    """Default for `progress`: does nothing."""


def interpolate(
    image: Image,
    factor: int,
    options: Options | None = None,
    *,
    prior: Prior | None = None,
    progress: Progress = _nowhere,
) -> Image:
    """Enlarge an image that was decimated. Its pixels are kept: they are every s-th pixel of the result, bit for bit.

    For a colour image, the mean of the channels is interpolated as a grey image. The differences of the channels from
    that mean are smooth, and are interpolated bicubically. Where a self-test on the known pixels shows that the
    model is worse than bicubic interpolation, the result is mixed with classic interpolations.

    Args:
        image: (H, W) or (H, W, 3); uint8, uint16, or floating-point from 0.0 to 1.0.
        factor: s, one of `FACTORS`.
        options: options of the solver; None for the defaults.
        prior: dictionaries for patches with too few similar ones. Ignored if its patches have another size.
        progress: called after each pass, or after each tile of a large image.

    Returns:
        (s H, s W) or (s H, s W, 3), of the image's type.

    Raises:
        ConfigError: if the image or the factor is not supported.
    """
    _check(image, factor)
    chosen = options or Options()
    if chosen.regions and image.shape[0] * image.shape[1] > LARGE_PIXELS:
        return tiled(lambda tile: _whole(tile, factor, chosen, prior, _nowhere), image, factor, progress)
    return _whole(image, factor, chosen, prior, progress)


def _whole(image: Image, factor: int, options: Options, prior: Prior | None, progress: Progress) -> Image:
    scaled = image.astype(np.float64) / white(image)
    grey = scaled if image.ndim == 2 else scaled.mean(2)
    known = torch.from_numpy((grey * _LEVELS).astype(np.float32))
    solved = _believed(known, factor, options, prior, progress).numpy() / _LEVELS
    if image.ndim == 3:
        differences = _enlarged(scaled - grey[..., None], factor, keys)
        solved = solved[..., None] + differences
    return _with_known(as_type(solved, image), image, factor)


def classic(image: Image, factor: int, kernel: Kernel = keys) -> Image:
    """Enlarge an image with a separable kernel, on the same grid. Arguments and errors are as in `interpolate`."""
    _check(image, factor)
    return _with_known(as_type(_enlarged(image / white(image), factor, kernel), image), image, factor)


def _believed(
    known: torch.Tensor, factor: int, options: Options, prior: Prior | None, progress: Progress
) -> torch.Tensor:
    """Interpolate one grey image in float64. The result may be mixed with the bicubic image."""
    solved = solve(known, factor, options, prior, progress).double()
    if not (options.self_test and options.passes and (options.regression or options.dictionary)):
        return solved

    def model(fewer: torch.Tensor) -> torch.Tensor:
        return solve(fewer, STEP, options, prior, _nowhere)

    if factor == blend.FACTOR and options.regions and min(known.shape) >= STEP * SMALLEST:
        return blend.blended(known, solved, model)
    parts = shares(known, model, regions=options.regions)
    if bool((parts == 1.0).all()):
        return solved
    bicubic = enlarge(known.double(), factor)
    return bicubic + stretched(parts, solved.shape) * (solved - bicubic)


def _check(image: Image, factor: int) -> None:
    check(image)
    if factor not in FACTORS:
        raise ConfigError(f"expected a factor of {', '.join(map(str, FACTORS))}, got {factor}")


def _enlarged(image: npt.NDArray[np.float64], factor: int, kernel: Kernel) -> npt.NDArray[np.float64]:
    channels = torch.from_numpy(np.atleast_3d(image)).movedim(2, 0)
    enlarged = enlarge(channels, factor, kernel).movedim(0, 2).numpy()
    return enlarged if image.ndim == 3 else enlarged[..., 0]


def _with_known(result: Image, image: Image, factor: int) -> Image:
    result[::factor, ::factor] = image
    return result
