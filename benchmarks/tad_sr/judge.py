"""Scores enlarged images, and compares methods image by image and seed by seed."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
import numpy.typing as npt
import torch
from scipy.stats import t as t_distribution  # type: ignore[import-untyped]

from benchmarks.support.ledger import Row
from benchmarks.tad_sr.feature_distance import STAGES, FeatureDistance, compare_features
from benchmarks.tad_sr.pairs import degrade
from workloads.readers.images import to_bytes
from workloads.super_resolution.common.inference import Enlarge
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import to_image, to_latent
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.upsampling import upsample_to_latent

MEASURES = "distance", "four_stages", "psnr_db"
_NOISE, _QUALITY = 5.0, 60


class ImageJudge:
    """Scores methods on the middle of some photos, which are reduced and degraded by noise and JPEG.

    Args:
        photos: the originals.
        size: rows and columns of the middle, a multiple of 8.
        distance: with all four stages of its ResNet.
    """

    def __init__(self, photos: Sequence[Image], size: int, distance: FeatureDistance) -> None:
        rng, self._distance = np.random.default_rng(0), distance
        corners = [[(side - size) // 2 for side in photo.shape[:2]] for photo in photos]
        self.originals = [
            photo[top : top + size, left : left + size] for photo, (top, left) in zip(photos, corners, strict=True)
        ]
        self._inputs = upsample_to_latent([degrade(crop, _NOISE, _QUALITY, rng) for crop in self.originals])
        self._features = [distance.extract(to_latent(crop)) for crop in self.originals]

    @torch.no_grad()
    def enlarge(self, network: Enlarge) -> list[Image]:
        """A method's result for each image. All methods get the same noise."""
        noise = torch.randn(self._inputs.shape, generator=torch.Generator().manual_seed(0))
        pairs = zip(noise.split(1), self._inputs.split(1), strict=True)
        return [to_bytes(to_image(network(*pair))) for pair in pairs]

    def score(self, network: Enlarge) -> Row:
        """A list for each of `MEASURES`, with a value for each image."""
        results = self.enlarge(network)
        features = (self._distance.extract(to_latent(image)) for image in results)
        stages = torch.cat(list(map(compare_features, features, self._features)))
        return {
            "distance": stages[:, :STAGES].mean(1).tolist(),
            "four_stages": stages.mean(1).tolist(),
            "psnr_db": list(map(measure_psnr, results, self.originals)),
        }


def estimate_interval(differences: npt.NDArray[np.float64]) -> tuple[float, float, float]:
    """The mean of paired differences (seeds, images), and the ends of its 95 % interval.

    Seeds and images are both samples, so the squares of their two t intervals add up. One seed adds nothing.
    """
    widths = [
        t_distribution.ppf(0.975, len(means) - 1) * means.std(ddof=1) / math.sqrt(len(means))
        for means in (differences.mean(0), differences.mean(1))
        if len(means) > 1
    ]
    mean, width = float(differences.mean()), math.hypot(*widths)
    return mean, mean - width, mean + width
