"""Enlarges image files. Grey and alpha are kept, and the original file is not changed."""

from __future__ import annotations

import io
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
from PIL import Image as Pillow

from neurofed.errors import ConfigError
from neurofed.storage.files import write_atomically
from workloads.data.images import DecodedImage, decode_image, open_image

Image = npt.NDArray[Any]
Enlarge = Callable[[Image], Image]
MIN_SIDE = 4
"""Least number of rows and columns of an image."""
MAX_PIXELS = 2**24
"""Most pixels of an image. The result has up to sixteen times as many and must fit into memory."""
_LOSSLESS = ("PNG", "TIFF", "BMP", "PPM", "TGA")
_OPAQUE = ("BMP", "DIB", "JPEG", "PPM")
"""Formats without transparency."""
_SAVE_OPTIONS: dict[str, dict[str, int]] = {"JPEG": {"quality": 95}, "WEBP": {"quality": 95}}
"""Pillow's default quality would lose the detail that enlarging has won."""
_NON_RGB_MODES = ("CMYK", "LAB")
"""Colour modes whose colour profile does not fit the RGB image that they are converted to."""


def enlarge_file(
    source: Path, target: Path, enlarge: Enlarge, enlarge_alpha: Enlarge, *, deep: bool = False, exact: bool = False
) -> Image:
    """Enlarge an image file.

    Args:
        source: the image file. It is not changed.
        target: the file for the result. Its ending selects the format. It is written completely or not at all.
        enlarge: enlarges grey (H, W) or colour (H, W, 3) and keeps the type.
        enlarge_alpha: enlarges alpha (H, W).
        deep: True to accept grey of 16 bits.
        exact: True to copy the original pixels into the result, at the upper left of each cell, in a lossless format.

    Returns:
        The result, (H, W), or (H, W, C) with C of 2 (grey and alpha), 3 or 4.

    Raises:
        ConfigError: if the kind of image is not supported, `target` is `source`, or the format of `target` is unknown.
        DataError: if `source` is not an image.
        StorageError: if the result cannot be written.
    """
    if target.exists() and target.samefile(source):
        raise ConfigError(f"{target} is the original image, which is not overwritten: choose another name")
    image, profile = read_with_profile(source, deep=deep)
    file_format = _choose_format(target, exact=exact)
    transparent = image.ndim == 3 and image.shape[2] in (2, 4)
    if transparent and file_format in _OPAQUE:
        if image[..., -1].min() < 255:
            raise ConfigError(f"{target}: {file_format} cannot store transparency: use .png")
        image, transparent = _drop_alpha(image), False
    if transparent:
        alpha = np.ascontiguousarray(image[..., -1])
        colour = _fill_invisible(image[..., :-1], alpha)
        large = enlarge(colour[..., 0] if colour.shape[2] == 1 else colour)
        result = np.concatenate([np.atleast_3d(large), enlarge_alpha(alpha)[..., None]], axis=2)
        if exact:
            factor = len(result) // len(image)
            result[::factor, ::factor] = image
    else:
        result = enlarge(image)
    stream = io.BytesIO()
    try:
        Pillow.fromarray(result).save(stream, file_format, icc_profile=profile, **_SAVE_OPTIONS.get(file_format, {}))
    except (OSError, ValueError) as error:
        raise ConfigError(f"{target}: this format cannot store the image ({error}): use .png") from None
    write_atomically(target, stream.getvalue())
    return result


def read_with_profile(path: Path, *, deep: bool = False) -> tuple[Image, bytes]:
    """Read an image, upright, and its colour profile. Arguments, shape and errors are as in `enlarge_file`."""
    with open_image(path) as image:
        if min(image.size) < MIN_SIDE:
            size = f"{image.height}x{image.width}"
            raise ConfigError(f"{path}: expected at least {MIN_SIDE}x{MIN_SIDE} pixels, got {size}")
        if image.width * image.height > MAX_PIXELS:
            size = str(image.width * image.height)
            raise ConfigError(f"{path}: expected at most {MAX_PIXELS} pixels, got {size}: cut the image into parts")
        pixels = decode_image(image)
        _check_depth(path, pixels, image.mode, deep=deep)
        profile = b"" if image.mode in _NON_RGB_MODES else image.info.get("icc_profile") or b""
        colour, alpha, _ = pixels
        if image.mode == "P" and alpha is None:  # a palette may have transparent colours, so the result needs alpha
            alpha = np.full(colour.shape[:2], 255, np.uint8)
    return colour if alpha is None else np.dstack([colour, alpha]), profile


def _drop_alpha(image: Image) -> Image:
    return np.ascontiguousarray(image[..., 0] if image.shape[2] == 2 else image[..., :3])


def _fill_invisible(colour: Image, alpha: Image) -> Image:
    """Give invisible pixels the colour of the nearest visible one, so that they do not tint the outline."""
    from scipy.ndimage import distance_transform_edt  # type: ignore[import-untyped]

    if not alpha.any():
        return np.ascontiguousarray(colour)
    rows, columns = distance_transform_edt(alpha == 0, return_distances=False, return_indices=True)
    return np.ascontiguousarray(colour[rows, columns])


def _check_depth(path: Path, pixels: DecodedImage, mode: str, *, deep: bool) -> None:
    kind = pixels.colour.dtype
    if not pixels.depth_reduced and (kind == np.uint8 or (deep and kind == np.uint16 and pixels.alpha is None)):
        return
    known = f"grey of {'8 or 16' if deep else '8'} bits, colour of 8 bits or a palette, with or without alpha"
    got = f"{mode} of 16 bits" if pixels.depth_reduced else mode
    hint = " with a transparent colour" if deep and kind == np.uint16 else ""
    raise ConfigError(f"{path}: expected {known}, got mode {got}{hint}: convert the image")


def _choose_format(target: Path, *, exact: bool) -> str:
    file_format: str | None = Pillow.registered_extensions().get(target.suffix.lower())
    if file_format is None or file_format not in Pillow.SAVE:
        raise ConfigError(f"{target}: unknown image format; end the name with .png, .tif or another image format")
    if exact and file_format not in _LOSSLESS:
        raise ConfigError(f"{target}: {file_format} is lossy; use a lossless format: {', '.join(_LOSSLESS)}")
    return file_format
