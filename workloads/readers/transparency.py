"""Lets a network that knows only colours enlarge an image with alpha."""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import numpy.typing as npt
from PIL import Image as Pillow
from PIL import ImageFilter

Image = npt.NDArray[Any]
_BAND_PIXELS: Final = 3
"""Invisible colours so near a visible pixel would tint the outline."""


def find_outline_band(alpha: Image) -> npt.NDArray[np.bool_]:
    """The invisible pixels near visible ones."""
    from scipy.ndimage import maximum_filter  # type: ignore[import-untyped]

    return np.asarray((alpha == 0) & (maximum_filter(alpha, 2 * _BAND_PIXELS + 1) > 0))


def fill_invisible(colour: Image, alpha: Image) -> Image:
    """Give invisible pixels the colour of the nearest visible one, so that they do not tint the outline."""
    from scipy.ndimage import distance_transform_edt

    if alpha.all() or not alpha.any():
        return colour
    rows, columns = distance_transform_edt(alpha == 0, return_distances=False, return_indices=True)
    return np.ascontiguousarray(colour[rows, columns])


def fill_outline_band(colour: Image, alpha: Image) -> Image:
    """`fill_invisible` in the band alone. The other hidden colours may matter, as in the textures of games."""
    band = find_outline_band(alpha)
    return np.where(band if colour.ndim == 2 else band[..., None], fill_invisible(colour, alpha), colour)


def restore_outline_band(result: Pillow.Image, result_alpha: Pillow.Image, colour: Image, alpha: Image) -> None:
    """Where the result is invisible, replace what `fill_outline_band` has filled by the bicubic original."""
    band = find_outline_band(alpha)
    if not band.any():
        return
    mask = Pillow.fromarray(np.uint8(255) * band).resize(result.size, Pillow.Resampling.NEAREST)
    mask.paste(0, mask=result_alpha.point(lambda level: 255 * (level > 0)))
    result.paste(Pillow.fromarray(colour).resize(result.size, Pillow.Resampling.BICUBIC), mask=mask)


def restore_flat_alpha(result_alpha: Pillow.Image, alpha: Image) -> None:
    """Give the pixels whose neighbours all have their alpha exactly that value. A network leaves noise there."""
    small = Pillow.fromarray(alpha)
    is_flat = np.asarray(small.filter(ImageFilter.MinFilter(3))) == np.asarray(small.filter(ImageFilter.MaxFilter(3)))
    mask = Pillow.fromarray(np.uint8(255) * is_flat).resize(result_alpha.size, Pillow.Resampling.NEAREST)
    result_alpha.paste(small.resize(result_alpha.size, Pillow.Resampling.NEAREST), mask=mask)
