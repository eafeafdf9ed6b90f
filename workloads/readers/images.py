"""Opens image files. Every workload that reads images uses this module.

`read_image` returns an image for training, in colour with 8 bits. `open_strips` returns the same piece by piece, which
takes less memory. `decode_image` returns what the file contains, for workloads that keep grey, transparency and depth.

Of several pages or frames, the first is read. A JPEG may lack about 1 % at its end. An image is refused before it is
decoded if it would take more than four fifths of the free memory.
"""

from __future__ import annotations

import io
import logging
import struct
import warnings
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple

import numpy as np
from numpy.typing import NDArray
from PIL import ExifTags, UnidentifiedImageError
from PIL import Image as Pillow

from .host import DataError, install_command, reserve_memory
from .image_repair import complete_jpeg, strip_png_metadata

if TYPE_CHECKING:
    from PIL.ImageCms import ImageCmsTransform

PNG_OPTIONS: dict[str, Any] = {"compress_type": zlib.Z_RLE}
"""Pillow's default searches for repeated strings. That takes several times as long, and finds few in a photo."""
Bytes = NDArray[np.uint8]
ENDINGS = (
    *(".apng", ".avif", ".bmp", ".dds", ".dib", ".fits", ".gif", ".heic", ".heif", ".hif", ".j2c", ".j2k", ".jfif"),
    *(".jp2", ".jpc", ".jpe", ".jpeg", ".jpf", ".jpg", ".jpx", ".mpo", ".pbm", ".pcx", ".pfm", ".pgm", ".png", ".pnm"),
    *(".ppm", ".psd", ".qoi", ".ras", ".sgi", ".tga", ".tif", ".tiff", ".webp"),
)
"""Endings of image files, in lower case. Pillow also reads icons and cursors, but these are no examples."""
MAX_PIXELS, MAX_SIDE = 2**28, 2**16
"""Most pixels of an image, and most rows or columns. Below these, the available memory is the limit."""
_log = logging.getLogger(__name__)
PILLOW_ERRORS = (
    *(OSError, SyntaxError, ValueError, TypeError, LookupError, EOFError, OverflowError, RuntimeError),
    *(struct.error, zlib.error),
)
"""Errors that Pillow raises for damaged files."""
_EXIF_TRANSPOSES = {
    2: Pillow.Transpose.FLIP_LEFT_RIGHT,
    3: Pillow.Transpose.ROTATE_180,
    4: Pillow.Transpose.FLIP_TOP_BOTTOM,
    5: Pillow.Transpose.TRANSPOSE,
    6: Pillow.Transpose.ROTATE_270,
    7: Pillow.Transpose.TRANSVERSE,
    8: Pillow.Transpose.ROTATE_90,
}
"""How to turn an image upright, by its EXIF orientation."""
_TARGET_MODES = {"1": "L", "L": "L", "LA": "LA", "La": "LA", "RGBA": "RGBA", "RGBa": "RGBA"}
"""How modes of 8 bits or less are converted. All other modes are converted to RGB."""
_WHITE_LEVELS = (255, 4095, 65535)
"""White with 8, 12 and 16 bits. Cameras and microscopes save 12 bits as 16. Such an image would be almost black."""
_OVERSHOOT = 0.05
"""How far resampled floating-point pixels may lie below black and above white, as a fraction of white."""
_MAX_IMAGES_FOR_SIZE = 9
_STRIP_PIXELS, _STRIP_ROW_MULTIPLE = 2**20, 16
_DECODER_BYTES = {"AVIF": 12, "HEIF": 8, "JPEG2000": 16, "TIFF": 4, "WEBP": 13, "DDS": 8, "QOI": 8, "SGI": 4}
"""Memory for each pixel that a format's decoder needs beside the image, at most."""
_HEIF_BRANDS = (b"heic", b"heix", b"heim", b"heis", b"hevc", b"hevx", b"mif1", b"msf1")
_PHOTOMETRIC, _WHITE_IS_ZERO = 262, 0
_SAMPLE_FORMAT, _UNSIGNED = 339, 1
"""Tags of TIFF files, with one value of each."""
_logged_guesses: set[str] = set()
"""Guesses about brightness that were already written to the log."""

# Pillow has these settings only for the whole process. It warns of large images and of odd metadata.
if Pillow.MAX_IMAGE_PIXELS:
    Pillow.MAX_IMAGE_PIXELS = max(Pillow.MAX_IMAGE_PIXELS, MAX_PIXELS)
warnings.filterwarnings("ignore", module=r"PIL\.(Image|\w+ImagePlugin)$", append=True)
# The C library returns large blocks to the system. The usual ones of 16 MiB stay in its heap, and count as used.
Pillow.core.set_block_size(256 << 20)  # type: ignore[attr-defined]


class DecodedImage(NamedTuple):
    """An upright image."""

    colour: NDArray[Any]
    """Grey (H, W) or RGB (H, W, 3). Colour has 8 bits. Grey may have more bits, or be floating-point."""
    alpha: Bytes | None
    """(H, W), where 255 is opaque; None if the file has no transparency."""
    depth_reduced: bool
    """Whether the file has colours of 16 bits, of which only the upper 8 are kept."""


class ImageStrips(NamedTuple):
    """An image as `read_image` returns it, in strips from top to bottom."""

    width: int
    height: int
    strips: Iterator[Bytes]
    """(rows, W, 3). The rows of all but the last strip are a multiple of 16."""


def read_image(path: Path, *, at_least: int = 0) -> Bytes:
    """Read an image for training: upright, RGB with 8 bits, (H, W, 3). Transparent parts become white.

    Only the colour profile of CMYK is used, because inks have no colour without one. Grey with more than 8 bits,
    or floating-point, becomes as bright as an image viewer shows it. If the value of white must be guessed from the
    pixels, the log says so.

    Args:
        path: the file.
        at_least: rows and columns that are enough. A large JPEG is then decoded at a half, a quarter or an eighth of
            its size, which is faster. 0 keeps the size.

    Raises:
        DataError: if the file is not an image, is damaged or cut off, does not fit into memory, or its brightness
            cannot be determined.
    """
    with open_strips(path, at_least=at_least, kept_bytes=6) as image:
        return np.concatenate(list(image.strips))


@contextmanager
def open_strips(path: Path, *, at_least: int = 0, kept_bytes: int = 0) -> Iterator[ImageStrips]:
    """Context manager: `read_image` in strips. `kept_bytes` is the memory that the caller needs for each pixel."""
    with open_image(path) as image:
        stored_size = image.size
        if at_least and image.format in ("JPEG", "MPO"):
            image.draft(None, (at_least, at_least))
        with _reserve_memory(path, image, stored_size, kept_bytes):
            pixels = _LoadedImage(image)
            yield ImageStrips(pixels.width, pixels.height, _iter_rgb_strips(path, pixels))
            image.close()  # frees the pixels


@contextmanager
def open_image(path: Path) -> Iterator[Pillow.Image]:
    """Context manager: open an image file. Every error becomes a `DataError` that names the file."""
    too_large = f"{path}: expected at most {MAX_PIXELS // 10**6} megapixels and {MAX_SIDE} pixels on a side"
    try:
        with path.open("rb") as file, _identify(path, file) as image:
            if image.format == "EPS":  # it is a program, and Pillow would run it
                raise UnidentifiedImageError
            if image.width * image.height > MAX_PIXELS or max(image.size) > MAX_SIDE:
                raise DataError(f"{too_large}, got {image.width}x{image.height}: scale the image down")
            yield image
    except (Pillow.DecompressionBombError, Pillow.DecompressionBombWarning):
        raise DataError(f"{too_large}: scale the image down") from None
    except UnidentifiedImageError:
        raise DataError(f"{path}: cannot be read as an image: unknown format; save it as PNG") from None
    except PILLOW_ERRORS as error:
        reason = "the file is truncated: copy it again" if "truncated" in str(error).lower() else error
        raise DataError(f"{path}: cannot be read as an image: {reason}") from None


def estimate_shorter_side(paths: Sequence[Path]) -> int:
    """The median of the shorter side of a few of these images, in pixels. 0 if none of those can be opened."""
    sides = []
    for path in paths[:: len(paths) // _MAX_IMAGES_FOR_SIZE + 1]:
        with suppress(DataError), open_image(path) as image:
            sides.append(min(image.size))
    return sorted(sides)[len(sides) // 2] if sides else 0


def decode_image(image: Pillow.Image) -> DecodedImage:
    """The content of an open file. Errors are those that `open_image` handles."""
    pixels = _LoadedImage(image)
    return pixels.decode_rows(0, pixels.height)


def create_ink_transform(image: Pillow.Image) -> ImageCmsTransform | None:
    """From CMYK to sRGB, as a viewer converts. None for other modes, and if the profile is missing or damaged."""
    if image.mode != "CMYK" or not (profile := image.info.get("icc_profile")):
        return None
    from PIL import ImageCms

    try:
        return ImageCms.buildTransform(io.BytesIO(profile), ImageCms.createProfile("sRGB"), "CMYK", "RGB")
    except ImageCms.PyCMSError:
        return None


def reduce_grey(path: Path, grey: NDArray[Any]) -> Bytes:
    """Grey of more than 8 bits, as bright as `read_image` makes it."""
    return _scale_grey(grey, *_find_range(path, grey))


def to_bytes(image: NDArray[Any]) -> Bytes:
    """Round and clip an image to 8 bits."""
    levels: Bytes = np.rint(np.clip(image, 0, 255)).astype(np.uint8)
    return levels


def _identify(path: Path, file: BinaryIO) -> Pillow.Image:
    """Read the header of a file. Its content decides the format."""
    header = file.read(12)
    if header[4:8] == b"ftyp" and header[8:] in _HEIF_BRANDS and b"avif" not in file.read(32):
        try:
            from pillow_heif import register_heif_opener
        except ImportError:
            raise DataError(f"{path}: HEIC images need an extra: run {install_command('heic')}") from None
        register_heif_opener()
    try:
        image = Pillow.open(file)
    except PILLOW_ERRORS:
        if (stripped := strip_png_metadata(file)) is None:
            raise
        return Pillow.open(stripped)
    completed = complete_jpeg(file, image) if image.format in ("JPEG", "MPO") else None
    return Pillow.open(completed) if completed else image


def _reserve_memory(
    path: Path, image: Pillow.Image, stored_size: tuple[int, int], kept_bytes: int
) -> AbstractContextManager[None]:
    """Context manager: the memory to decode an image. `stored_size` is its size before `draft`."""
    width, height = stored_size
    if image.mode.startswith(("I", "F")):  # it is copied as a whole
        pixel_bytes = 8 if ";16" in image.mode else 16
    else:
        pixel_bytes = 1 if image.mode in ("1", "L", "P") else 4
    need_bytes = image.width * image.height * (pixel_bytes + _DECODER_BYTES.get(image.format or "", 0) + kept_bytes)
    if image.info.get("progressive"):  # the decoder holds all coefficients, at any scale
        samples = [across * down for _, across, down, _ in getattr(image, "layer", ())] or [1]
        need_bytes += width * height * 2 * sum(samples) // max(1, *samples)
    return reserve_memory(need_bytes, f"{path}: the image of {width}x{height} pixels")


class _LoadedImage:
    """Decodes an open file, and converts any rows of the upright image."""

    def __init__(self, image: Pillow.Image) -> None:
        tiles = getattr(image, "tile", [])
        self._image, self._raw_mode = image, str(tiles[0][3]) if tiles else ""
        self._tags = dict(getattr(image, "tag_v2", {}))  # load() may remove some
        image.load()
        self._orientation = _read_orientation(image)
        self.width, self.height = image.size[:: -1 if self._orientation > 4 else 1]
        self._ink_transform = create_ink_transform(image)
        self.is_deep = image.mode.startswith(("I", "F"))

    def decode_rows(self, start: int, stop: int) -> DecodedImage:
        """Some rows. Grey of more than 8 bits must be decoded as a whole."""
        image, upright = self._image, self._crop_upright(start, stop)
        if self.is_deep:
            grey = _read_deep_grey(upright, self._tags)
            if image.format == "PPM" and image.mode == "I":  # 16 bits, in a type of 32
                grey = grey.astype(np.uint16)
            return DecodedImage(grey, _make_alpha(grey, image.info.get("transparency")), depth_reduced=False)
        if self._ink_transform:
            upright = self._ink_transform.apply(upright)
        if image.mode in ("P", "PA"):
            mode = "RGBA" if image.has_transparency_data else "RGB"
        else:
            mode = _TARGET_MODES.get(image.mode, "RGB")
        pixels = np.array(upright if upright.mode == mode else upright.convert(mode))
        depth_reduced = ";16" in self._raw_mode
        if mode.endswith("A"):
            return DecodedImage(pixels[..., 0] if mode == "LA" else pixels[..., :3], pixels[..., -1], depth_reduced)
        return DecodedImage(pixels, _make_alpha(pixels, _find_transparent_colour(image, self._raw_mode)), depth_reduced)

    def _crop_upright(self, start: int, stop: int) -> Pillow.Image:
        part, orientation = self._image, self._orientation
        if stop - start < self.height:
            if orientation in (3, 4, 7, 8):  # the top is stored last
                start, stop = self.height - stop, self.height - start
            part = part.crop((start, 0, stop, self.width) if orientation > 4 else (0, start, self.width, stop))
        return part.transpose(_EXIF_TRANSPOSES[orientation]) if orientation > 1 else part


def _read_orientation(image: Pillow.Image) -> int:
    """The EXIF orientation of a loaded image. If its EXIF data are damaged, it is upright: 1."""
    try:
        orientation = image.getexif().get(ExifTags.Base.Orientation, 1)
        return int(orientation) if orientation in _EXIF_TRANSPOSES else 1
    except PILLOW_ERRORS:
        return 1


def _iter_rgb_strips(path: Path, image: _LoadedImage) -> Iterator[Bytes]:
    step = max(1, _STRIP_PIXELS // image.width // _STRIP_ROW_MULTIPLE) * _STRIP_ROW_MULTIPLE
    starts = range(0, image.height, step)
    if image.is_deep:
        grey, alpha, _ = image.decode_rows(0, image.height)
        black, white = _find_range(path, grey)
        for rows in (slice(start, start + step) for start in starts):
            yield _to_rgb(_scale_grey(grey[rows], black, white), None if alpha is None else alpha[rows])
        return
    almost_black = True
    for start in starts:
        colour, alpha, depth_reduced = image.decode_rows(start, min(start + step, image.height))
        # Colours of 12 bits in a file of 16 have only 4 bits left.
        almost_black = almost_black and depth_reduced and colour.max() < 16 and (alpha is None or alpha.min() == 255)
        yield _to_rgb(colour, alpha)
    if almost_black:
        raise DataError(
            f"{path}: the image is almost black, because its colours do not use all 16 bits: save it "
            "with 8 bits per colour"
        )


def _to_rgb(pixels: Bytes, alpha: Bytes | None) -> Bytes:
    """Grey or RGB as RGB, on white."""
    if pixels.ndim == 2:
        pixels = pixels[..., None].repeat(3, axis=2)
    if alpha is None or alpha.min() == 255:
        return pixels
    return (255 - ((255 - pixels.astype(np.uint16)) * alpha[..., None] + 127) // 255).astype(np.uint8)


def _read_deep_grey(image: Pillow.Image, tags: Mapping[int, Any]) -> NDArray[Any]:
    """Pixels of more than 8 bits or floating-point, in native byte order, with black at 0. `tags` are a TIFF's."""
    grey = np.array(image)
    grey = grey.astype(grey.dtype.newbyteorder("="), copy=False)
    if grey.dtype == np.int32 and tags and tags.get(_SAMPLE_FORMAT, (_UNSIGNED,))[0] == _UNSIGNED:
        grey = grey.view(np.uint32)
    if tags.get(_PHOTOMETRIC) != _WHITE_IS_ZERO:
        return grey
    return _WHITE_LEVELS[2] - grey if grey.dtype == np.uint16 else grey.max() - (grey - grey.min())


def _find_transparent_colour(image: Pillow.Image, raw_mode: str) -> Any:
    """The transparent colour of a file without alpha, as a pixel value. `raw_mode` says how pixels were stored."""
    colour = image.info.get("transparency")
    if isinstance(colour, tuple) and ";16" in raw_mode:
        return tuple(value >> 8 for value in colour)
    if isinstance(colour, int):
        grey_step = {"1": 255, "L;2": 85, "L;4": 17}.get(raw_mode, 1)
        if colour % grey_step:  # Pillow gives the stored level up to 13.0, and the pixel value from 13.1 on
            colour *= grey_step
        return min(colour, 255)
    return colour


def _make_alpha(pixels: NDArray[Any], transparent_colour: Any) -> Bytes | None:
    if transparent_colour is None:
        return None
    same = pixels == np.asarray(transparent_colour)
    return np.where(same if pixels.ndim == 2 else same.all(axis=2), 0, 255).astype(np.uint8)


def _find_range(path: Path, grey: NDArray[Any]) -> tuple[float, float]:
    """Black and white of grey with more than 8 bits, or floating-point, as an image viewer chooses them."""
    low, high = float(grey.min()), float(grey.max())
    if not np.isfinite([low, high]).all():
        raise DataError(f"{path}: the image has pixels that are NaN or infinite: replace them")
    return (0.0, 1.0) if low == high == 0 else _guess_range(path, grey.dtype, low, high)


def _scale_grey(grey: NDArray[Any], black: float, white: float) -> Bytes:
    if grey.dtype.kind == "f":
        scaled = np.rint((grey.astype(np.float64) - black) * (255 / (white - black)))
    else:
        scaled = np.floor((grey - black) * (256 / (white - black + 1)))
    return np.clip(scaled, 0, 255).astype(np.uint8)


def _guess_range(path: Path, dtype: np.dtype[Any], low: float, high: float) -> tuple[float, float]:
    """Black and white for pixels from `low` to `high`: common values, or those of the pixels if none fits."""
    floating = dtype.kind == "f"
    slack = _OVERSHOOT if floating else 0.0
    white_levels = (_WHITE_LEVELS[1] / _WHITE_LEVELS[2], 1.0, *_WHITE_LEVELS) if floating else _WHITE_LEVELS
    white = next((white for white in white_levels if high <= white * (1 + slack)), None)
    # Above 1.0, but almost black if white were 255:
    has_highlights = floating and 1 + slack < high < _WHITE_LEVELS[0] / 16
    if white is None or has_highlights or low < -slack * white:
        _log_guess(path, f"{dtype} from {low:g} to {high:g}", "its darkest and brightest pixel as black and white")
        return min(low, 0.0), max(high, low + 1e-9, 0.0)
    if white != (1.0 if floating else _WHITE_LEVELS[2]):
        _log_guess(path, f"{dtype} up to {high:g}", f"{white:g} as white")
    return 0.0, white


def _log_guess(path: Path, pixels: str, guess: str) -> None:
    if guess not in _logged_guesses:
        _logged_guesses.add(guess)
        _log.warning("%s has pixels of %s: it is shown with %s", path, pixels, guess)
