"""Measures the quality of an enlarged image.

PSNR and SSIM follow the literature: they use the luma (BT.601), without a border of 4 pixels. Three more measures need
no trained network: gradient-magnitude similarity deviation (Xue et al. 2014), multi-scale SSIM (Wang et al. 2003), and
the ratio of high frequencies. None of them is a perceptual metric such as LPIPS.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np
import numpy.typing as npt

from workloads.data.image_metrics import Image, luma, psnr, ssim, ssim_terms
from workloads.readers.images import to_bytes
from workloads.settings import require
from workloads.super_resolution.photos.latent import BLOCK

_Float = npt.NDArray[np.float64]
_GMSD_C = 170.0
"""Constant of the paper, for grey levels up to 255."""
_MS_WEIGHTS = (0.0448, 0.2856, 0.3001, 0.2363, 0.1333)
"""Weights of the five scales, from the paper."""
_MS_MIN_SIDE = 11 * 2 ** (len(_MS_WEIGHTS) - 1)
MIN_TEST_SIDE = 32
"""Least number of rows and columns of a test image."""


def check_test_image(name: str, image: npt.NDArray[np.uint8]) -> npt.NDArray[np.uint8]:
    """Check the size of a test image (H, W, 3) and return it.

    Raises:
        ConfigError: if it is too small for `score_image`.
    """
    require(
        min(image.shape[:2]) >= MIN_TEST_SIDE,
        f"{name}: expected a test image of at least {MIN_TEST_SIDE}x{MIN_TEST_SIDE} pixels, "
        f"got {image.shape[0]}x{image.shape[1]}",
    )
    return image


def score_image(image: Image, original: npt.NDArray[np.uint8]) -> dict[str, float]:
    """Compute all scores of an enlarged image.

    Args:
        image: (H, W, 3), where white is 255. It is rounded and clipped first.
        original: (H, W, 3).

    Returns:
        `psnr-db`, `ssim`, `rgb-psnr-db`, `gmsd` (0 is best), `hf-ratio` (1 is best), and for large images `ms-ssim`.
    """
    rounded = to_bytes(image)
    y = luma(rounded)
    reference = luma(original)
    inner = np.s_[BLOCK:-BLOCK, BLOCK:-BLOCK]
    scores = {
        "psnr-db": psnr(y, reference, BLOCK),
        "ssim": ssim(y, reference, BLOCK),
        "rgb-psnr-db": psnr(rounded, original, BLOCK),
        "gmsd": gmsd(y[inner], reference[inner]),
        "hf-ratio": hf_ratio(y[inner], reference[inner]),
    }
    if min(y[inner].shape) >= _MS_MIN_SIDE:
        scores["ms-ssim"] = ms_ssim(y[inner], reference[inner])
    return scores


def measure_psnr(image: Image, original: npt.NDArray[np.uint8]) -> float:
    """Only the `psnr-db` of `score_image`."""
    return psnr(luma(to_bytes(image)), luma(original), BLOCK)


def mean_scores(image_scores: Sequence[Mapping[str, float]]) -> dict[str, float]:
    """Means over images, for the scores that all images have."""
    return {
        name: float(np.mean([scores[name] for scores in image_scores]))
        for name in image_scores[0]
        if all(name in f for f in image_scores)
    }


def hf_ratio(image: Image, original: Image) -> float:
    """Energy of the Laplacian, divided by that of the original (H, W). Below 1 is too smooth, above 1 has noise."""
    return float(np.mean(_laplacian(image) ** 2) / np.mean(_laplacian(original) ** 2))


def gmsd(image: Image, original: Image) -> float:
    """Deviation over positions of the similarity of gradient magnitudes; 0 for equal images. Both (H, W), white 255."""
    a, b = (_prewitt(_halve(x.astype(np.float64))) for x in (image, original))
    similarity = (2 * a * b + _GMSD_C) / (a**2 + b**2 + _GMSD_C)
    return float(similarity.std())


def ms_ssim(image: Image, original: Image) -> float:
    """Multi-scale SSIM of two images (H, W), where white is 255.

    Raises:
        ValueError: if a side is below 176 pixels: the window of 11 pixels must fit into the fifth scale.
    """
    a = image.astype(np.float64)
    b = original.astype(np.float64)
    if min(a.shape) < _MS_MIN_SIDE:
        raise ValueError(f"MS-SSIM: expected images of at least {_MS_MIN_SIDE}x{_MS_MIN_SIDE}, got {a.shape}")
    product = 1.0
    for scale, weight in enumerate(_MS_WEIGHTS):
        last = scale == len(_MS_WEIGHTS) - 1
        product *= max(ssim(a, b) if last else float(ssim_terms(a, b)[1].mean()), 0.0) ** weight
        a = _halve(a)
        b = _halve(b)
    return product


def _halve(x: _Float) -> _Float:
    """Means over 2 x 2 pixels. An odd last row or column is left out."""
    rows, columns = (side - side % 2 for side in x.shape)
    halved: _Float = x[:rows, :columns].reshape(rows // 2, 2, columns // 2, 2).mean(axis=(1, 3))
    return halved


def _prewitt(x: _Float) -> _Float:
    """Gradient magnitude at inner positions, with Prewitt's kernels divided by 3."""
    across = (x[:, 2:] - x[:, :-2]) / 3
    down = (x[2:] - x[:-2]) / 3
    horizontal = across[:-2] + across[1:-1] + across[2:]
    vertical = down[:, :-2] + down[:, 1:-1] + down[:, 2:]
    magnitude: _Float = np.hypot(horizontal, vertical)
    return magnitude


def _laplacian(x: Image) -> _Float:
    x = x.astype(np.float64)
    inner: _Float = 4 * x[1:-1, 1:-1] - x[:-2, 1:-1] - x[2:, 1:-1] - x[1:-1, :-2] - x[1:-1, 2:]
    return inner
