"""At a factor of 2: mixes the model's image with three classic ones, region by region.

The self-test sees the image at half its resolution, where soft edges look sharp. So it trusts the model too much in
smooth areas. Here its result is one of several clues, and a softmax of their weighted sums gives the shares. The
weights in `blend.json` are fitted by `python -m benchmarks.pictures.fit_blend`.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.nesting import parse_json
from workloads.data.resampling import enlarge, gaussian_blur, keys_cubic, lanczos3, triangle

FACTOR = 2
WEIGHTS = Path(__file__).with_suffix(".json")
CELL = 4
"""Known pixels in a row of a cell. Each cell has its own shares."""
_SIGMAS = 0.6, 3.0
"""Of the near and the wide surroundings, in cells."""
_BICUBIC_ERROR_FEATURE = 6
"""Number of the clue that is the logarithm of the near bicubic error in the self-test."""
_FINE_POWER_FEATURE, _ONLY_STRIPES = 19, 3.0
"""Number of the clue that compares fine with coarse power, and its value at 20 times as much."""
_NOISE_POWER = 10.0
"""Fine structure with less power than this, in squared grey levels, may be noise."""
_ROUNDING_POWER = 0.05
"""Added to mean squares, in squared grey levels, so that differences below the rounding do not count."""


def blend_candidates(known: Tensor, solved: Tensor, model: Callable[[Tensor], Tensor]) -> Tensor:
    """The mixture (2 H, 2 W) in float64, from the known pixels (H, W), the model's image, and the model."""
    images = make_candidates(known, solved)
    features = extract_features(known, images, model).double()
    # Where bicubic interpolation passes the self-test within a grey level, any change only adds error.
    needed = features[..., _BICUBIC_ERROR_FEATURE].clamp(0.0, 1.0)
    shares = needed * (features @ _load_weights()).softmax(2).movedim(2, 0)
    # Stripes alone give no clue whether they are aliased, so the two sharp candidates stay out.
    shares[:2] *= (_ONLY_STRIPES - features[..., _FINE_POWER_FEATURE]).clamp(0.0, 1.0)
    shares[-1] += 1 - shares.sum(0)
    stretched = F.interpolate(shares[None], scale_factor=float(FACTOR * CELL), mode="bilinear")[0]
    return (stretched[:, : solved.shape[0], : solved.shape[1]] * images).sum(0)


def make_candidates(known: Tensor, solved: Tensor) -> Tensor:
    """The images of the model, and of Lanczos, bilinear and bicubic interpolation: (4, 2 H, 2 W)."""
    classic = (enlarge(known.double(), FACTOR, kernel) for kernel in (lanczos3, triangle, keys_cubic))
    return torch.stack([solved.double(), *classic])


def extract_features(known: Tensor, images: Tensor, model: Callable[[Tensor], Tensor]) -> Tensor:
    """For each cell: how much the candidates differ around it, how the self-test went, and a 1. (h, w, 21)."""
    ours, lanczos, bilinear, bicubic = images.float()
    decimated, (height, width) = known[::FACTOR, ::FACTOR].contiguous(), known.shape
    tested, tested_bicubic = (image[:height, :width] for image in (model(decimated), enlarge(decimated, FACTOR)))
    change, sharpening, bicubic_error = ours - bicubic, bicubic - bilinear, known - tested_bicubic
    oblique = F.pad(known.diff(dim=0).diff(dim=1), (0, 1, 0, 1))

    def local_mean(values: Tensor) -> Tensor:
        cells = F.avg_pool2d(values[None], CELL * len(values) // height, ceil_mode=True)[0]
        return torch.stack([gaussian_blur(cells, sigma) for sigma in _SIGMAS], dim=2)

    def power(values: Tensor) -> Tensor:
        return local_mean(values.square()) + _ROUNDING_POWER

    features = [power(v).log() for v in (change, sharpening, lanczos - bicubic, bicubic_error, known - tested, oblique)]
    for a, b in ((tested - tested_bicubic, bicubic_error), (change, sharpening)):
        features.append(local_mean(a * b) / (power(a) * power(b)).sqrt())
    # An edge has power at all scales. Stripes that the grid has aliased have it only at the finest.
    smooth = gaussian_blur(known, 1.0)
    fine, coarse = power(known - smooth), power(smooth - gaussian_blur(smooth, 2.0))
    features += [coarse.log(), (fine / (coarse + _NOISE_POWER)).log1p()]
    return F.pad(torch.cat(features, dim=2), (0, 1), value=1.0)


@functools.cache
def _load_weights() -> Tensor:
    return torch.tensor(parse_json(WEIGHTS.read_text()), dtype=torch.float64)
