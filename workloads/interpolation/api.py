"""`interpolate`: enlarges an image to two, three or four times its height and width."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt
import torch

from neurofed.errors import ConfigError
from workloads.data.image_files import MIN_SIDE, Image
from workloads.data.resampling import Kernel, enlarge, keys_cubic
from workloads.interpolation import blend
from workloads.interpolation.options import Options
from workloads.interpolation.prior import Prior
from workloads.interpolation.selftest import STEP, estimate_model_weights, resize_weights
from workloads.interpolation.solver import FACTORS, solve
from workloads.interpolation.tiles import LARGE_PIXELS, enlarge_in_tiles
from workloads.progress import Progress, ignore_progress

_SOLVER_WHITE = 255.0
"""The value of white in the solver. Its options are in grey levels of 8 bits."""


def interpolate(
    image: Image,
    factor: int,
    options: Options | None = None,
    *,
    prior: Prior | None = None,
    progress: Progress = ignore_progress,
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
            lambda tile: _interpolate_untiled(tile, factor, chosen, prior, ignore_progress), image, factor, progress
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
        return solve(decimated, STEP, options, prior, ignore_progress)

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


def white_level(image: Image) -> float:
    """The value of white: the largest of an integer type, 1.0 of a floating-point type."""
    return float(np.iinfo(image.dtype).max) if image.dtype.kind == "u" else 1.0


def check_image(image: Image) -> None:
    """Raise an error if an image cannot be interpolated.

    Raises:
        ConfigError: if the type, the shape or the values are not supported.
    """
    if image.dtype not in (np.uint8, np.uint16, np.float32, np.float64):
        hint = ": convert 1-bit images to 8 bits" if image.dtype == np.bool_ else ""
        raise ConfigError(f"expected an image of uint8, uint16, float32 or float64, got {image.dtype}{hint}")
    if image.ndim not in (2, 3) or (image.ndim == 3 and image.shape[2] != 3):
        hint = ": remove the alpha channel" if image.ndim == 3 and image.shape[2] in (2, 4) else ""
        raise ConfigError(f"expected a grey image (H, W) or a colour image (H, W, 3), got {image.shape}{hint}")
    if min(image.shape[:2]) < MIN_SIDE:
        raise ConfigError(f"expected an image of at least {MIN_SIDE}x{MIN_SIDE} pixels, got {image.shape[:2]}")
    if image.dtype.kind == "f" and not (np.isfinite(image).all() and image.min() >= 0.0 and image.max() <= 1.0):
        raise ConfigError("the image has pixels that are NaN or outside the range from 0.0 to 1.0; scale or clip them")


def convert_like(image: npt.NDArray[np.float64], like: Image) -> Image:
    """Convert an image with white at 1.0 to the type of `like`, rounded and clipped."""
    scaled = np.clip(image, 0.0, 1.0) * white_level(like)
    return (np.rint(scaled) if like.dtype.kind == "u" else scaled).astype(like.dtype)
