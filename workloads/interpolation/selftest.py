"""A self-test on the known pixels: where is the model better than bicubic interpolation?

Every other known pixel is removed and interpolated again, once by the model and once bicubically. Let b be the bicubic
image, o ours and x the known pixels. The mixture b + a (o - b) is nearest to x for

    a = sum (o - b)(x - b) / sum (o - b)^2

Above 1/2 the model has the smaller squared error, and its result is used. Below 1/2 the model's part falls in
proportion, down to 0. The sums run over the surroundings of a pixel, with a Gaussian weight. So a striped cloth that is
too fine for the grid is interpolated bicubically, and the face above it is not. The surroundings are wide, because
values by small regions would follow the noise of the test.
"""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch import Tensor
from torch.nn import functional

from workloads.data.image_files import MIN_SIDE
from workloads.data.resampling import enlarge, gaussian_blur

STEP = 2
"""Factor of the test, for every factor of the interpolation. Structure that is too fine for the model shows at 2."""
_CELL = 8
"""Known pixels in a row of a cell. The sums are computed for cells, which is faster than for pixels."""
_SIGMA = 2.0
"""Of the Gaussian weight, in cells."""
_GLOBAL_WEIGHT = 0.1
"""Weight of the mean over the whole image in each sum. It decides where model and bicubic interpolation agree."""


def estimate_model_weights(known: Tensor, model: Callable[[Tensor], Tensor], *, regions: bool = True) -> Tensor:
    """The weights, from 0.0 to 1.0, of the model's difference from the bicubic image.

    Args:
        known: (H, W), the known pixels.
        model: interpolates an image (h, w) to (2 h, 2 w).
        regions: False for one weight for the whole image.

    Returns:
        A small image of weights in float64, to be stretched over the result. All are 1.0 if the image is too small for
        the test, or if model and bicubic agree.
    """
    height, width = (side - side % STEP for side in known.shape)
    if min(height, width) < STEP * MIN_SIDE:
        return torch.ones(1, 1, dtype=torch.float64)
    target = known[:height, :width].double()
    decimated = target[::STEP, ::STEP].contiguous()
    bicubic = enlarge(decimated, STEP)
    change = model(decimated.to(known.dtype)).double() - bicubic
    power = change.square()
    if float(power.mean()) <= torch.finfo(torch.float32).eps:
        return torch.ones(1, 1, dtype=torch.float64)
    agreement = change * (target - bicubic)
    best = _local_mean(agreement) / _local_mean(power) if regions else (agreement.sum() / power.sum()).view(1, 1)
    return (2.0 * best).clamp(0.0, 1.0)


def resize_weights(weights: Tensor, shape: torch.Size) -> Tensor:
    """The weights for an image of this shape, interpolated linearly."""
    return functional.interpolate(weights[None, None], tuple(shape), mode="bilinear")[0, 0]


def _local_mean(values: Tensor) -> Tensor:
    """Means over the surroundings of each cell, and a little of the mean over the whole image."""
    cells = functional.avg_pool2d(values[None, None], _CELL, ceil_mode=True)[0, 0]
    return gaussian_blur(cells, _SIGMA) + _GLOBAL_WEIGHT * values.mean()
