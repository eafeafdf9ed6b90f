"""Enlarges image files. Grey, alpha and metadata are kept, and the original file is not changed."""

from __future__ import annotations

import io
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
from PIL import Image as Pillow

from neurofed.errors import ConfigError
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import find_copy_mode
from workloads.data.image_metadata import add_xmp, read_metadata
from workloads.data.image_origin import ImageOrigin
from workloads.notices import warn_once
from workloads.readers import images, videos
from workloads.readers.images import (
    PILLOW_ERRORS,
    PNG_OPTIONS,
    DecodedImage,
    create_ink_transform,
    decode_image,
    open_image,
    reduce_grey,
)
from workloads.readers.transparency import fill_invisible

Image = npt.NDArray[Any]
Enlarge = Callable[[Image], Image]
MIN_SIDE = 4
"""Least number of rows and columns of an image."""
MAX_PIXELS = 2**24
"""Most pixels of an image that is enlarged as a whole, or by a factor of 4. The result must fit into memory."""
_LOSSLESS = ("PNG", "TIFF", "BMP", "PPM", "TGA")
_OPAQUE = ("BMP", "DIB", "JPEG", "PPM")
"""Formats without transparency."""
_MAX_SIDES = {"GIF": 65535, "JPEG": 65500, "TGA": 65535, "WEBP": 16383}
_SAVE_OPTIONS = {"JPEG": {"quality": 95}, "WEBP": {"quality": 95, "exact": True}, "PNG": PNG_OPTIONS}
"""Pillow's default quality would lose the detail that enlarging has won. `exact` keeps hidden colours."""


@dataclass(frozen=True, slots=True)
class ImageWriter:
    """Writes an image to `target`, with Pillow's name of the format, its options, and the file's mode."""

    target: Path
    file_format: str
    options: dict[str, Any]
    mode: int

    def write(self, image: Pillow.Image) -> None:
        """Write the file, completely or not at all. Raises `StorageError`, and the error of `encode`."""
        write_atomically(self.target, [self.encode(image).getvalue()], self.mode)

    def encode(self, image: Pillow.Image) -> io.BytesIO:
        """The content of the file. Raises `ConfigError` if the format cannot store the image."""
        stream = io.BytesIO()
        try:
            image.save(stream, self.file_format, **self.options)
        except PILLOW_ERRORS as error:
            raise ConfigError(f"{self.target}: this format cannot store the image ({error}): use .png") from None
        return stream


def enlarge_file(source: Path, target: Path, factor: int, enlarge: Enlarge, enlarge_alpha: Enlarge) -> Image:
    """Enlarge an image file as a whole. Its pixels are copied into the result, at the upper left of each cell.

    Args:
        source: the image file. It is not changed. It may be grey of 16 bits.
        target: the file for the result, in a lossless format.
        factor: factor on height and width.
        enlarge: enlarges grey (H, W) or colour (H, W, 3) and keeps the type.
        enlarge_alpha: enlarges alpha (H, W).

    Returns:
        The result, (H, W), or (H, W, C) with C of 2 (grey and alpha), 3 or 4.

    Raises:
        NeuroFedError: as in `prepare_enlarging` and `ImageWriter.write`.
    """
    colour, alpha, writer = prepare_enlarging(source, target, factor, MAX_PIXELS, deep=True, exact=True)
    if alpha is None:
        result = enlarge(colour)
    else:
        result = np.dstack([enlarge(fill_invisible(colour, alpha)), enlarge_alpha(alpha)])
        result[::factor, ::factor] = np.dstack([colour, alpha])
    writer.write(Pillow.fromarray(result))
    return result


def prepare_enlarging(
    source: Path,
    target: Path,
    factor: int,
    max_pixels: int,
    *,
    deep: bool = False,
    exact: bool = False,
    origin: ImageOrigin | None = None,
) -> tuple[Image, Image | None, ImageWriter]:
    """Read an image, and check before the work that its result can be stored.

    Args:
        source: the image file. If it has several pages or frames, the log says that only the first is used.
        target: the file for the result. Its ending selects the format.
        factor: factor on height and width.
        max_pixels: most pixels of the image.
        deep: True to keep grey of 16 bits, and to refuse other deep images. Otherwise all are reduced to 8 bits.
        exact: True to accept only lossless formats.
        origin: the result records it, if its format can.

    Returns:
        The upright image, grey (H, W) or colour (H, W, 3); its alpha (H, W) or None; and the writer for the result.

    Raises:
        ConfigError: if the kind of image is not supported, `target` is `source`, or the format of `target` is unknown
            or cannot store the result.
        DataError: if `source` is not an image.
    """
    if source.suffix.lower() in set(videos.ENDINGS).difference(images.ENDINGS):
        raise ConfigError(f"{source} is a video, and this method enlarges only images: save its frames as images")
    with open_image(source) as image:
        if target.exists() and target.samefile(source):
            raise ConfigError(f"{target} is the original image, which is not overwritten: choose another name")
        _check_size(source, image, max_pixels)
        pixels = decode_image(image)
        if deep:
            _check_depth(source, pixels, image.mode)
        colour, alpha, _ = pixels if deep else _reduce_depth(source, pixels)
        if image.mode == "CMYK" and create_ink_transform(image) is None:
            warn_once(f"{source} is CMYK without a usable colour profile, so its colours may change: convert it to RGB")
        if image.mode == "P" and alpha is None:  # a palette may have transparent colours, so the result needs alpha
            alpha = np.full(colour.shape[:2], 255, np.uint8)
        metadata = read_metadata(source, image)
        with suppress(*PILLOW_ERRORS):  # later frames may be damaged
            if image.format != "PSD" and getattr(image, "is_animated", False):  # the frames of PSD are its layers
                warn_once(f"{source} has several pages or frames: only the first is enlarged")
        image.close()  # frees the pixels
    size = (factor * colour.shape[1], factor * colour.shape[0])
    file_format = _choose_format(target, size, exact=exact)
    if alpha is not None and file_format in _OPAQUE:
        if alpha.min() < 255:
            raise ConfigError(f"{target}: {file_format} cannot store transparency: use .png")
        alpha = None
    options = metadata.build_save_options(target, file_format, size) | _SAVE_OPTIONS.get(file_format, {})
    if origin:
        add_xmp(options, file_format, origin.encode())
    writer = ImageWriter(target, file_format, options, find_copy_mode([source], target))
    corner = np.s_[:MIN_SIDE, :MIN_SIDE]
    writer.encode(Pillow.fromarray(colour[corner] if alpha is None else np.dstack([colour[corner], alpha[corner]])))
    return np.ascontiguousarray(colour), None if alpha is None else np.ascontiguousarray(alpha), writer


def _check_size(path: Path, image: Pillow.Image, max_pixels: int) -> None:
    if min(image.size) < MIN_SIDE:
        raise ConfigError(f"{path}: expected at least {MIN_SIDE}x{MIN_SIDE} pixels, got {image.height}x{image.width}")
    if (count := image.width * image.height) > max_pixels:
        raise ConfigError(
            f"{path}: expected at most {max_pixels} pixels, got {count}: cut the image into parts, or scale it down"
        )


def _reduce_depth(path: Path, pixels: DecodedImage) -> DecodedImage:
    if pixels.colour.dtype != np.uint8:
        pixels = DecodedImage(reduce_grey(path, pixels.colour), pixels.alpha, depth_reduced=True)
    if pixels.depth_reduced:
        warn_once(f"{path} has more than 8 bits a channel, but its result has 8")
    return pixels


def _check_depth(path: Path, pixels: DecodedImage, mode: str) -> None:
    kind = pixels.colour.dtype
    if not pixels.depth_reduced and (kind == np.uint8 or (kind == np.uint16 and pixels.alpha is None)):
        return
    known = "grey of 8 or 16 bits, colour of 8 bits or a palette, with or without alpha"
    got = f"{mode} of 16 bits" if pixels.depth_reduced else mode
    hint = " with a transparent colour" if kind == np.uint16 else ""
    raise ConfigError(f"{path}: expected {known}, got mode {got}{hint}: convert the image")


def _choose_format(target: Path, size: tuple[int, int], *, exact: bool) -> str:
    file_format: str | None = Pillow.registered_extensions().get(target.suffix.lower())
    if file_format is None or file_format not in Pillow.SAVE:
        raise ConfigError(f"{target}: unknown image format; end the name with .png, .tif or another image format")
    if exact and file_format not in _LOSSLESS:
        raise ConfigError(f"{target}: {file_format} is lossy; use a lossless format: {', '.join(_LOSSLESS)}")
    if max(size) > (limit := _MAX_SIDES.get(file_format, max(size))):
        raise ConfigError(f"{target}: {file_format} stores at most {limit} pixels on a side, got {max(size)}: use .png")
    return file_format
