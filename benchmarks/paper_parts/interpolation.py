"""The terms of sparse interpolation at x2, on generated images. A score is the PSNR of the missing pixels."""

from __future__ import annotations

import numpy as np
import torch

from workloads.data.synthetic.leaves import dead_leaves
from workloads.interpolation.api import interpolate
from workloads.interpolation.options import Options
from workloads.settings import override

_IMAGES, _SIDE, _BORDER = 4, 96, 5


def measure_term(option: str, is_on: bool, quick: bool, *, impulse_share: float = 0.0) -> float:
    """Dead leaves have many straight edges that resemble each other. Impulses make known pixels black or white."""
    rng, scores = np.random.default_rng(torch.initial_seed()), []
    options = override(Options(self_test=False), {option: is_on})  # the self-test would hide a term's harm
    for _ in range(1 if quick else _IMAGES):
        image = dead_leaves(rng, _SIDE // 3 if quick else _SIDE)
        known = image[::2, ::2].copy()
        is_hit = rng.random(known.shape) < impulse_share
        known[is_hit] = 255 * rng.integers(2, size=is_hit.sum())
        errors = (interpolate(known, 2, options) - image.astype(float)) ** 2
        errors[::2, ::2] = np.nan
        scores.append(10 * np.log10(255**2 / np.nanmean(errors[_BORDER:-_BORDER, _BORDER:-_BORDER])))
    return float(np.mean(scores))
