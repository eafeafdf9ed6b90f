"""At a factor of 2: mixes the model's image with three classic ones, region by region.

The self-test sees the image at half its resolution, where soft edges look sharp. So it trusts the model too much in
smooth areas. Here its result is one of several clues, and a softmax of their weighted sums gives the shares. The
weights in `blend.json` are fitted by `python -m benchmarks.pictures.fit_blend`.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable
from pathlib import Path

import torch
import torch.nn.functional as F
from torch import Tensor

from workloads.data.resampling import enlarge, gaussian, keys, lanczos3, triangle

FACTOR = 2
WEIGHTS = Path(__file__).with_suffix(".json")
CELL = 4
"""Known pixels in a row of a cell. Each cell has its own shares."""
_SIGMAS = 0.6, 3.0
"""Of the near and the wide surroundings, in cells."""
_MISSED = 6
"""Number of the clue that is the logarithm of the near bicubic error in the self-test."""
_FINE, _ONLY_STRIPES = 19, 3.0
"""Number of the clue that compares fine with coarse power, and its value at 20 times as much."""
_NOISE = 10.0
"""Fine structure with less power than this, in squared grey levels, may be noise."""
_ROUNDING = 0.05
"""Added to mean squares, in squared grey levels, so that differences below the rounding do not count."""


def blended(known: Tensor, solved: Tensor, model: Callable[[Tensor], Tensor]) -> Tensor:
    """The mixture (2 H, 2 W) in float64, from the known pixels (H, W), the model's image, and the model."""
    images = candidates(known, solved)
    found = clues(known, images, model).double()
    # Where bicubic interpolation passes the self-test within a grey level, any change only adds error.
    needed = found[..., _MISSED].clamp(0.0, 1.0)
    shares = needed * (found @ _weights()).softmax(2).movedim(2, 0)
    # Stripes alone give no clue whether they are aliased, so the two sharp candidates stay out.
    shares[:2] *= (_ONLY_STRIPES - found[..., _FINE]).clamp(0.0, 1.0)
    shares[-1] += 1 - shares.sum(0)
    stretched = F.interpolate(shares[None], scale_factor=float(FACTOR * CELL), mode="bilinear")[0]
    return (stretched[:, : solved.shape[0], : solved.shape[1]] * images).sum(0)


def candidates(known: Tensor, solved: Tensor) -> Tensor:
    """The images of the model, and of Lanczos, bilinear and bicubic interpolation: (4, 2 H, 2 W)."""
    classic = (enlarge(known.double(), FACTOR, kernel) for kernel in (lanczos3, triangle, keys))
    return torch.stack([solved.double(), *classic])


def clues(known: Tensor, images: Tensor, model: Callable[[Tensor], Tensor]) -> Tensor:
    """For each cell: how much the candidates differ around it, how the self-test went, and a 1. (h, w, 21)."""
    ours, lanczos, bilinear, bicubic = images.float()
    fewer, (height, width) = known[::FACTOR, ::FACTOR].contiguous(), known.shape
    tested, tested_bicubic = (image[:height, :width] for image in (model(fewer), enlarge(fewer, FACTOR)))
    change, sharpening, missed = ours - bicubic, bicubic - bilinear, known - tested_bicubic
    oblique = F.pad(known.diff(dim=0).diff(dim=1), (0, 1, 0, 1))

    def around(values: Tensor) -> Tensor:
        cells = F.avg_pool2d(values[None], CELL * len(values) // height, ceil_mode=True)[0]
        return torch.stack([gaussian(cells, sigma) for sigma in _SIGMAS], dim=2)

    def power(values: Tensor) -> Tensor:
        return around(values.square()) + _ROUNDING

    found = [power(v).log() for v in (change, sharpening, lanczos - bicubic, missed, known - tested, oblique)]
    for a, b in ((tested - tested_bicubic, missed), (change, sharpening)):
        found.append(around(a * b) / (power(a) * power(b)).sqrt())
    # An edge has power at all scales. Stripes that the grid has aliased have it only at the finest.
    smooth = gaussian(known, 1.0)
    fine, coarse = power(known - smooth), power(smooth - gaussian(smooth, 2.0))
    found += [coarse.log(), (fine / (coarse + _NOISE)).log1p()]
    return F.pad(torch.cat(found, dim=2), (0, 1), value=1.0)


@functools.cache
def _weights() -> Tensor:
    return torch.tensor(json.loads(WEIGHTS.read_text()), dtype=torch.float64)
