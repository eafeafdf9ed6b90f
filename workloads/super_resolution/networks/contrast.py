"""Detail and local contrast of an image in the latent. Networks that get these need not learn to ignore brightness."""

from __future__ import annotations

import torch.nn.functional as F
from torch import Tensor

from workloads.super_resolution.networks.latent import BLOCK


def extract_detail(y: Tensor) -> Tensor:
    """The image (B, 48, h, w) minus the mean colour around each block. It is 0 where the image has one colour."""
    colours: Tensor = y.unflatten(1, (3, BLOCK**2))
    return (colours - _local_mean(colours.mean(2)).unsqueeze(2)).flatten(1, 2)


def local_contrast(details: Tensor) -> Tensor:
    """The root mean square of `extract_detail` around each block, (B, 1, h, w)."""
    return _local_mean(_local_mean(details.square().mean(1, keepdim=True))).sqrt()


def _local_mean(x: Tensor) -> Tensor:
    return F.avg_pool2d(x, 3, 1, 1, count_include_pad=False)
