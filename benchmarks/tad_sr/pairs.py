"""Originals with their degraded, enlarged versions."""

from __future__ import annotations

import numpy as np
import torch
from torch import Tensor

from workloads.readers.images import to_bytes
from workloads.super_resolution.photos.degradation import compress_jpeg
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import to_latent
from workloads.super_resolution.photos.patches import downsample_bicubic, shuffle_channels
from workloads.super_resolution.photos.upsampling import upsample_to_latent

_CLEAN_SHARE, _MAX_NOISE, _QUALITIES = 0.15, 10.0, (40, 91)


def degrade(original: Image, noise: float, quality: int, rng: np.random.Generator) -> Image:
    """Reduce an image bicubically, add Gaussian noise of so many grey levels, and compress it as JPEG."""
    low = downsample_bicubic(original)
    return compress_jpeg(to_bytes(low + noise * rng.standard_normal(low.shape)), quality)


def draw_pairs(patches: Image, count: int, seeds: list[int]) -> tuple[Tensor, Tensor, torch.Generator]:
    """Random patches x0 and their y with random degradations, in the latent, and a generator for further noise."""
    rng = np.random.default_rng(seeds)
    generator = torch.Generator().manual_seed(int(rng.integers(2**63)))
    originals = patches[rng.integers(len(patches), size=count)]
    low_images = [
        downsample_bicubic(original)
        if rng.random() < _CLEAN_SHARE
        else degrade(original, rng.uniform(0, _MAX_NOISE), int(rng.integers(*_QUALITIES)), rng)
        for original in originals
    ]
    return *shuffle_channels(to_latent(originals), upsample_to_latent(low_images), generator), generator
