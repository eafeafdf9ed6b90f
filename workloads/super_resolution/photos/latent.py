"""The latent space: blocks of pixels become channels. Nothing is learned, and nothing is lost, unlike with a VAE.

Pixels 0..255 become -1..1. Blocks of 4 x 4 pixels become channels, so the network computes on 1/4 of the height and
width. The map is orthonormal: squared errors in the latent are squared errors of pixels.
"""

from __future__ import annotations

import functools
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
import torch.nn.functional as F
from torch import Tensor
from torch.nn.functional import pixel_shuffle, pixel_unshuffle

BLOCK = 4
"""Side of the blocks, in pixels."""
CHANNELS = 3 * BLOCK**2
"""Channels of the latent of a colour image."""
MID_GREY = 127.5
RESIDUAL_VARIANCE = 0.01
"""v, the variance of an original minus its enlarged small image, in the latent. Photos come close at a factor of 4."""


def encode(pixels: Tensor) -> Tensor:
    """Convert pixels -1..1 (B, 3, 4 H, 4 W) to the latent (B, 48, H, W)."""
    return pixel_unshuffle(pixels, BLOCK)


def decode(latent: Tensor) -> Tensor:
    """Convert the latent (B, 48, H, W) to pixels (B, 3, 4 H, 4 W)."""
    return pixel_shuffle(latent, BLOCK)


def to_latent(image: npt.NDArray[Any]) -> Tensor:
    """Convert a colour image (H, W, 3) or a stack (B, H, W, 3), with white at 255, to the latent (B, 48, H/4, W/4)."""
    return encode(to_pixels(image))


def to_pixels(image: npt.NDArray[Any]) -> Tensor:
    """As `to_latent`, but to pixels -1..1 (B, 3, H, W)."""
    stack = torch.from_numpy(np.ascontiguousarray(image, dtype=np.float32)).view(-1, *image.shape[-3:])
    return stack.movedim(3, 1) / MID_GREY - 1


def to_image(latent: Tensor) -> npt.NDArray[np.float32]:
    """Convert the latent of one image (1, 48, H, W) to (4 H, 4 W, 3), with white at 255. Not rounded or clipped."""
    pixels: npt.NDArray[np.float32] = ((decode(latent)[0].movedim(0, 2) + 1) * MID_GREY).numpy()
    return pixels


def extract_detail(y: Tensor) -> Tensor:
    """The image (B, 48, h, w) minus the mean colour around each block. It is 0 where the image has one colour.

    Networks that get it need not learn to ignore brightness.
    """
    colours: Tensor = y.unflatten(1, (3, BLOCK**2))
    return (colours - local_mean(colours.mean(2)).unsqueeze(2)).flatten(1, 2)


def local_contrast(details: Tensor) -> Tensor:
    """The root mean square of `extract_detail` around each block, (B, 1, h, w)."""
    return local_mean(local_mean(details.square().mean(1, keepdim=True))).sqrt()


def local_mean(x: Tensor, rows: int = 3, columns: int = 3) -> Tensor:
    """The mean over the part of a window that is inside the map (B, C, h, w).

    It has the bits of torch's `avg_pool2d`, which is several times slower on a CPU for so few channels.
    """
    if not x.is_cpu:
        return F.avg_pool2d(x, (rows, columns), 1, (rows // 2, columns // 2), count_include_pad=False)
    return _sum_windows(x, rows, columns) / _count_inside(*x.shape[-2:], rows, columns).to(x)


def _sum_windows(x: Tensor, rows: int, columns: int) -> Tensor:
    padded = F.pad(x.contiguous(), (columns // 2, columns // 2, rows // 2, rows // 2))
    shifted = padded.unfold(2, x.shape[2], 1).unfold(3, x.shape[3], 1)
    first, second, *others = (one for row in shifted.unbind(2) for one in row.unbind(2))
    return functools.reduce(Tensor.add_, others, first + second)


@functools.lru_cache(maxsize=12)
def _count_inside(height: int, width: int, rows: int, columns: int) -> Tensor:
    return _sum_windows(torch.ones(1, 1, height, width), rows, columns)
