"""A perceptual distance between images: that of the features of a pretrained ResNet.

It is built like LPIPS (Zhang et al. 2018), but its channels are not weighted by human judgements.
"""

from __future__ import annotations

from dataclasses import replace

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.models.pretrained import find_source, load_relu_network
from workloads.super_resolution.photos.latent import decode

STAGES = 2
"""The distance is the mean over so many stages. The deeper ones prefer bicubic enlargement to a restored JPEG."""


class FeatureDistance:
    """One minus the cosine between two images' features, averaged over positions. 0 means equal.

    Args:
        name: a ResNet's name on the hub, or its safetensors file.
        stages: how many of its stages are computed, at most.
    """

    def __init__(self, name: str, stages: int = STAGES) -> None:
        source = find_source(name)
        self._network = load_relu_network(source).requires_grad_(False)
        whole = self._network.layout
        self._network.layout = replace(
            whole, depths=whole.depths[:stages], widths=whole.widths[:stages], channels=whole.channels[:stages]
        )
        self._mean, self._std = (torch.tensor(values).view(3, 1, 1) for values in (source.input.mean, source.input.std))

    def extract(self, z: Tensor) -> list[Tensor]:
        """The features of each stage for images in the latent (B, 48, h, w). They have length 1 at each position."""
        pixels = ((decode(z) + 1) / 2 - self._mean) / self._std
        maps = self._network.maps(pixels.contiguous(memory_format=torch.channels_last))
        return [F.normalize(features, dim=1, eps=1e-3) for features in maps.values()]


def compare_features(first: list[Tensor], second: list[Tensor]) -> Tensor:
    """The distances (B, stages) between two results of `FeatureDistance.extract`."""
    return torch.stack([(a - b).square().sum(1).mean((1, 2)) / 2 for a, b in zip(first, second, strict=True)], dim=1)
