"""Opens picture files. Every workload that reads pictures uses this module.

`read_image` returns a picture for training, in colour with 8 bits. `decoded` returns what the file contains, for
workloads that keep grey, transparency and depth.
"""

from __future__ import annotations

import logging
import struct
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray
from PIL import ExifTags, UnidentifiedImageError
from PIL import Image as Pillow

from neurofed.errors import DataError

Bytes = NDArray[np.uint8]
ENDINGS = (".bmp", ".gif", ".jfif", ".jpg", ".jpeg", ".png", ".tif", ".tiff", ".webp")
"""Endings of picture files, in lower case."""
_log = logging.getLogger(__name__)
_BROKEN = (OSError, SyntaxError, ValueError, TypeError, LookupError, EOFError, OverflowError, struct.error, zlib.error)
"""Errors that Pillow raises for damaged files."""
_TURNS = {
    2: Pillow.Transpose.FLIP_LEFT_RIGHT,
    3: Pillow.Transpose.ROTATE_180,
    4: Pillow.Transpose.FLIP_TOP_BOTTOM,
    5: Pillow.Transpose.TRANSPOSE,
    6: Pillow.Transpose.ROTATE_270,
    7: Pillow.Transpose.TRANSVERSE,
    8: Pillow.Transpose.ROTATE_90,
}
"""How to turn a picture upright, by its EXIF orientation."""
_TAKEN_AS = {"1": "L", "L": "L", "LA": "LA", "La": "LA", "RGBA": "RGBA", "RGBa": "RGBA"}
"""How modes of 8 bits or less are converted. All other modes are converted to RGB."""
_WHITES = (255, 4095, 65535)
"""White with 8, 12 and 16 bits. Cameras and microscopes save 12 bits as 16. Such a picture would be almost black."""
_OVERSHOOT = 0.05
"""How far resampled floating-point pixels may lie below black and above white, as a fraction of white."""
_MOST_MEGAPIXELS = 178
"""Pillow refuses larger images."""
_PHOTOMETRIC, _WHITE_IS_ZERO = 262, 0
_SAMPLE_FORMAT, _UNSIGNED = 339, 1
"""Tags of TIFF files, with one value of each."""
_told: set[str] = set()
"""Guesses about brightness that were already written to the log."""


class Pixels(NamedTuple):
    """An upright picture."""

    colour: NDArray[Any]
    """Grey (H, W) or RGB (H, W, 3). Colour has 8 bits. Grey may have more bits, or be floating-point."""
    alpha: Bytes | None
    """(H, W), where 255 is opaque; None if the file has no transparency."""
    cut: bool
    """Whether the file has colours of 16 bits, of which only the upper 8 are kept."""


def read_image(path: Path, *, at_least: int = 0) -> Bytes:
    """Read a picture for training: upright, RGB with 8 bits, (H, W, 3). Transparent parts become white.

    Colour profiles are ignored. Grey with more than 8 bits, or floating-point, becomes as bright as an image viewer
    shows it. If the value of white must be guessed from the pixels, the log says so.

    Args:
        path: the file.
        at_least: rows and columns that are enough. A large JPEG is then decoded at a half, a quarter or an eighth of
            its size, which is faster. 0 keeps the size.

    Raises:
        DataError: if the file is not a picture, is damaged or cut off, or its brightness cannot be determined.
    """
    with opened(path) as image:
        if at_least:
            image.draft(None, (at_least, at_least))
        colour, alpha, cut = decoded(image)
    if cut and colour.max() < 16 and (alpha is None or alpha.min() == 255):  # 12 bits, of which only 4 are left
        raise DataError(
            f"{path}: the picture is almost black, because its colours do not use all 16 bits: save it "
            "with 8 bits per colour"
        )
    seen = colour if colour.dtype == np.uint8 else _to_bytes(path, colour)
    if seen.ndim == 2:
        seen = seen[..., None].repeat(3, axis=2)
    if alpha is None:
        return seen
    return (255 - ((255 - seen.astype(np.uint16)) * alpha[..., None] + 127) // 255).astype(np.uint8)


@contextmanager
def opened(path: Path) -> Iterator[Pillow.Image]:
    """Context manager: open a picture file. Every error becomes a `DataError` that names the file."""
    try:
        with Pillow.open(path) as image:
            yield image
    except (Pillow.DecompressionBombError, Pillow.DecompressionBombWarning):
        raise DataError(
            f"{path}: expected an image of at most {_MOST_MEGAPIXELS} megapixels, got a larger one: scale it down"
        ) from None
    except UnidentifiedImageError:
        raise DataError(f"{path}: expected an image, got no image or an unknown format: save it as PNG") from None
    except _BROKEN as error:
        raise DataError(f"{path}: expected an image, got: {error}") from None


def decoded(image: Pillow.Image) -> Pixels:
    """The content of an open file. Errors are those that `opened` handles."""
    tiles = getattr(image, "tile", [])
    raw = str(tiles[0][3]) if tiles else ""
    tags = dict(getattr(image, "tag_v2", {}))  # load() may remove some
    image.load()
    upright = _upright(image)
    if image.mode.startswith(("I", "F")):
        grey = _grey(upright, tags)
        if image.format == "PPM" and image.mode == "I":  # 16 bits, in a type of 32
            grey = grey.astype(np.uint16)
        return Pixels(grey, _alpha(grey, image.info.get("transparency")), cut=False)
    if image.mode in ("P", "PA"):
        kind = "RGBA" if image.has_transparency_data else "RGB"
    else:
        kind = _TAKEN_AS.get(image.mode, "RGB")
    pixels, cut = np.array(upright if upright.mode == kind else upright.convert(kind)), ";16" in raw
    if kind.endswith("A"):
        return Pixels(pixels[..., 0] if kind == "LA" else pixels[..., :3], pixels[..., -1], cut)
    return Pixels(pixels, _alpha(pixels, _clear(image, raw)), cut)


def _upright(image: Pillow.Image) -> Pillow.Image:
    """Turn a loaded image as its EXIF data say. If they are damaged, it is not turned."""
    try:
        turn = _TURNS.get(image.getexif().get(ExifTags.Base.Orientation, 1))
    except _BROKEN:
        return image
    return image if turn is None else image.transpose(turn)


def _grey(image: Pillow.Image, tags: Mapping[int, Any]) -> NDArray[Any]:
    """Pixels of more than 8 bits or floating-point, in native byte order, with black at 0. `tags` are a TIFF's."""
    grey = np.array(image)
    grey = grey.astype(grey.dtype.newbyteorder("="))
    if grey.dtype == np.int32 and tags and tags.get(_SAMPLE_FORMAT, (_UNSIGNED,))[0] == _UNSIGNED:
        grey = grey.view(np.uint32)
    if tags.get(_PHOTOMETRIC) != _WHITE_IS_ZERO:
        return grey
    return _WHITES[2] - grey if grey.dtype == np.uint16 else grey.max() - (grey - grey.min())


def _clear(image: Pillow.Image, raw: str) -> Any:
    """The transparent colour of a file without alpha, as a value of its pixels. `raw` says how they were stored."""
    colour = image.info.get("transparency")
    if isinstance(colour, tuple) and ";16" in raw:
        return tuple(value >> 8 for value in colour)
    if isinstance(colour, int):
        return min(colour * {"1": 255, "L;2": 85, "L;4": 17}.get(raw, 1), 255)
    return colour


def _alpha(pixels: NDArray[Any], clear: Any) -> Bytes | None:
    if clear is None:
        return None
    same = pixels == np.asarray(clear)
    return np.where(same if pixels.ndim == 2 else same.all(axis=2), 0, 255).astype(np.uint8)


def _to_bytes(path: Path, grey: NDArray[Any]) -> Bytes:
    """Convert grey of more than 8 bits, or floating-point, to 8 bits, as bright as an image viewer shows it."""
    low, high = float(grey.min()), float(grey.max())
    if not np.isfinite([low, high]).all():
        raise DataError(f"{path}: the image has pixels that are NaN or infinite: replace them")
    if low == high == 0:
        return np.zeros(grey.shape, np.uint8)
    black, white = _range(path, grey.dtype, low, high)
    if grey.dtype.kind == "f":
        scaled = np.rint((grey.astype(np.float64) - black) * (255 / (white - black)))
    else:
        scaled = np.floor((grey - black) * (256 / (white - black + 1)))
    return np.clip(scaled, 0, 255).astype(np.uint8)


def _range(path: Path, kind: np.dtype[Any], low: float, high: float) -> tuple[float, float]:
    """Black and white for pixels from `low` to `high`: common values, or those of the pixels if none fits."""
    floating = kind.kind == "f"
    slack, usual = (_OVERSHOOT, (_WHITES[1] / _WHITES[2], 1.0, *_WHITES)) if floating else (0.0, _WHITES)
    white = next((white for white in usual if high <= white * (1 + slack)), None)
    lights = floating and 1 + slack < high < _WHITES[0] / 16  # above 1.0, but almost black if white were 255
    if white is None or lights or low < -slack * white:
        _tell(path, f"{kind} from {low:g} to {high:g}", "its darkest and brightest pixel as black and white")
        return min(low, 0.0), max(high, low + 1e-9, 0.0)
    if white != (1.0 if floating else _WHITES[2]):
        _tell(path, f"{kind} up to {high:g}", f"{white:g} as white")
    return 0.0, white


def _tell(path: Path, pixels: str, taken: str) -> None:
    if taken not in _told:
        _told.add(taken)
        _log.warning("%s has pixels of %s: it is shown with %s", path, pixels, taken)


read_picture = read_image  # its released name
