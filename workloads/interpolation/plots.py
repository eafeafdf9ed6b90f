"""Plots that compare interpolation methods on an image."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from workloads.data.image_metrics import psnr
from workloads.samples import Sample

_GAP, _WHITE = 4, 255
_ERROR_GAIN = 4
"""Factor on the error in the error map."""
_MAX_PANEL_SIDE = 128
"""Most rows and columns of a panel. Of a larger image, the middle is shown."""


def plot_comparison(
    original: NDArray[np.uint8], known: NDArray[np.uint8], bicubic: NDArray[np.uint8], ours: NDArray[np.uint8]
) -> Sample:
    """Five panels: original, decimated, bicubic, ours, and the error of ours, amplified.

    Args:
        original: (s H, s W), grey.
        known: (H, W), every s-th pixel of the original. Each is drawn as s x s pixels.
        bicubic: the bicubic image, of the original's shape.
        ours: our image, of the original's shape.
    """
    factor = original.shape[0] // known.shape[0]
    blocks = known.repeat(factor, axis=0).repeat(factor, axis=1)
    error = np.abs(ours.astype(np.int64) - original) * _ERROR_GAIN
    panels = [original, blocks, bicubic, ours, error.clip(0, _WHITE).astype(np.uint8)]
    framed = [np.pad(_crop_centre(panel), ((0, 0), (0, _GAP)), constant_values=_WHITE) for panel in panels]
    gain_db = psnr(ours, original) - psnr(bicubic, original)
    return Sample(
        f"original, decimated x{factor}, bicubic {psnr(bicubic, original):.2f} dB, "
        f"ours {psnr(ours, original):.2f} dB ({gain_db:+.2f} dB, measured), error of ours times {_ERROR_GAIN}",
        np.hstack(framed)[:, :-_GAP],
    )


def _crop_centre(panel: NDArray[np.uint8]) -> NDArray[np.uint8]:
    rows, columns = (slice(max(0, (side - _MAX_PANEL_SIDE) // 2), None) for side in panel.shape)
    return panel[rows, columns][:_MAX_PANEL_SIDE, :_MAX_PANEL_SIDE]
