"""`interpolate`: enlarges an image to two, three or four times its height and width."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt
import torch

from neurofed.errors import ConfigError
from workloads.data.resampling import Kernel, enlarge, keys_cubic
from workloads.interpolation import blend
from workloads.interpolation.images import MIN_SIDE, Image, check_image, convert_like, white_level
from workloads.interpolation.options import Options
from workloads.interpolation.prior import Prior
from workloads.interpolation.selftest import STEP, estimate_model_weights, resize_weights
from workloads.interpolation.solver import FACTORS, Progress, solve
from workloads.interpolation.tiles import LARGE_PIXELS, enlarge_in_tiles

_SOLVER_WHITE = 255.0
"""The value of white in the solver. Its options are in grey levels of 8 bits."""


def _ignore_progress(_done: int, _passes: int) -> None:
    """Default for `progress`: does nothing."""


def interpolate(
    image: Image,
    factor: int,
    options: Options | None = None,
    *,
    prior: Prior | None = None,
    progress: Progress = _ignore_progress,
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
    _check_arguments(image, factor)
    chosen = options or Options()
    if chosen.regions and image.shape[0] * image.shape[1] > LARGE_PIXELS:
        return enlarge_in_tiles(
            lambda tile: _interpolate_untiled(tile, factor, chosen, prior, _ignore_progress), image, factor, progress
        )
    return _interpolate_untiled(image, factor, chosen, prior, progress)


def _interpolate_untiled(image: Image, factor: int, options: Options, prior: Prior | None, progress: Progress) -> Image:
    scaled = image.astype(np.float64) / white_level(image)
    grey = scaled if image.ndim == 2 else scaled.mean(2)
    known = torch.from_numpy((grey * _SOLVER_WHITE).astype(np.float32))
    solved = _solve_and_blend(known, factor, options, prior, progress).numpy() / _SOLVER_WHITE
    if image.ndim == 3:
        differences = _enlarge_channels(scaled - grey[..., None], factor, keys_cubic)
        solved = solved[..., None] + differences
    return _restore_known(convert_like(solved, image), image, factor)


def interpolate_with_kernel(image: Image, factor: int, kernel: Kernel = keys_cubic) -> Image:
    """Enlarge an image with a separable kernel, on the same grid. Arguments and errors are as in `interpolate`."""
    _check_arguments(image, factor)
    return _restore_known(
        convert_like(_enlarge_channels(image / white_level(image), factor, kernel), image), image, factor
    )


def _solve_and_blend(
    known: torch.Tensor, factor: int, options: Options, prior: Prior | None, progress: Progress
) -> torch.Tensor:
    """Interpolate one grey image in float64. The result may be mixed with the bicubic image."""
    solved = solve(known, factor, options, prior, progress).double()
    if not (options.self_test and options.passes and (options.regression or options.dictionary)):
        return solved

    def model(decimated: torch.Tensor) -> torch.Tensor:
        return solve(decimated, STEP, options, prior, _ignore_progress)

    if factor == blend.FACTOR and options.regions and min(known.shape) >= STEP * MIN_SIDE:
        return blend.blend_candidates(known, solved, model)
    weights = estimate_model_weights(known, model, regions=options.regions)
    if bool((weights == 1.0).all()):
        return solved
    bicubic = enlarge(known.double(), factor)
    return bicubic + resize_weights(weights, solved.shape) * (solved - bicubic)


def _check_arguments(image: Image, factor: int) -> None:
    check_image(image)
    if factor not in FACTORS:
        raise ConfigError(f"expected a factor of {', '.join(map(str, FACTORS))}, got {factor}")


def _enlarge_channels(image: npt.NDArray[np.float64], factor: int, kernel: Kernel) -> npt.NDArray[np.float64]:
    channels = torch.from_numpy(np.atleast_3d(image)).movedim(2, 0)
    enlarged = enlarge(channels, factor, kernel).movedim(0, 2).numpy()
    return enlarged if image.ndim == 3 else enlarged[..., 0]


def _restore_known(result: Image, image: Image, factor: int) -> Image:
    result[::factor, ::factor] = image
    return result
