"""Plots that compare the model's result with others."""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt

from workloads.readers.images import to_bytes
from workloads.samples import Sample
from workloads.super_resolution.photos.datasets import EvaluationPair
from workloads.super_resolution.photos.latent import BLOCK
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.resize import enlarge

_DETAIL_SIDE = 64
_WHITE = 255


def plot_comparison(
    pair: EvaluationPair,
    ours: npt.NDArray[Any],
    shipped: npt.NDArray[Any] | None = None,
    pretrained: npt.NDArray[Any] | None = None,
) -> Sample:
    """A detail of an image side by side: low resolution, bicubic, before, ours, original. The caption has the PSNR.

    Args:
        pair: the original and its low-resolution version.
        ours: the enlarged image (H, W, 3).
        shipped: the same by the shipped upscaler, or None to leave it out.
        pretrained: the same by the pretrained network.
    """
    methods = {"bicubic": enlarge(pair.low, BLOCK), "shipped": shipped, "pretrained": pretrained, "ours": ours}
    results = {name: to_bytes(result) for name, result in methods.items() if result is not None}
    squares = pair.low.repeat(BLOCK, 0).repeat(BLOCK, 1)
    top, left = _find_detail(pair.original)
    window = np.s_[top : top + _DETAIL_SIDE, left : left + _DETAIL_SIDE]
    parts = [part[window] for part in (squares, *results.values(), pair.original)]
    height = parts[0].shape[0]
    line = np.full((height, 2, 3), _WHITE, np.uint8)
    image_row = np.hstack([piece for part in parts for piece in (part, line)][:-1])
    scores = ", ".join(f"{name} {measure_psnr(result, pair.original):.2f} dB" for name, result in results.items())
    return Sample(f"{pair.name}: low resolution, {scores}, original", image_row)


def _find_detail(image: npt.NDArray[np.uint8]) -> tuple[int, int]:
    """The upper left corner of the square with the largest variance, on a grid of half the square's side."""
    grey = image.mean(axis=2)
    rows, columns = (range(0, max(1, side - _DETAIL_SIDE + 1), _DETAIL_SIDE // 2) for side in grey.shape)
    corners = [(top, left) for top in rows for left in columns]
    return max(corners, key=lambda corner: float(grey[corner[0] :, corner[1] :][:_DETAIL_SIDE, :_DETAIL_SIDE].var()))
