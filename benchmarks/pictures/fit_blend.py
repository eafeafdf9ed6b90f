"""Fits the weights of `workloads.interpolation.blend`, and writes them into the package.

python -m benchmarks.pictures.fit_blend FOLDER      # the folder of `python -m workloads.super_resolution collect`
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import torch
import torch.nn.functional as F
from PIL import Image
from torch import Tensor

from workloads.data.resampling import gaussian_blur
from workloads.interpolation import blend
from workloads.interpolation.options import Options
from workloads.interpolation.solver import solve
from workloads.super_resolution.photos import images

_SIDE = 160
_LOSS_COUNTS = 8.0
"""A loss against bicubic interpolation counts so many times more than a gain."""


def _crops(folder: Path) -> Iterator[Tensor]:
    """Of each photo and every tenth drawing: six crops at several scales, and one with stripes."""
    rng = np.random.default_rng(0)
    for index, (name, picture) in enumerate(images.iter_folder(folder)):
        grey = Image.fromarray(picture).convert("L")
        if min(grey.size) < _SIDE or (name.startswith("openclipart") and index % 10):
            continue
        for scale in (1.0, 1.0, *(_SIDE / min(grey.size)) ** rng.random(4)):
            size = round(grey.width * scale), round(grey.height * scale)
            level = np.asarray(grey.resize(size, Image.Resampling.LANCZOS), np.float32)
            top, left = (rng.integers(side - _SIDE + 1) for side in level.shape)
            crop = torch.tensor(level[top : top + _SIDE, left : left + _SIDE])
            yield crop
        yield _add_stripes(crop, rng)


def _add_stripes(crop: Tensor, rng: np.random.Generator) -> Tensor:
    """A crop that is partly covered by a striped cloth with folds. Most such stripes are too fine for the grid."""
    fields = torch.from_numpy(rng.normal(size=(1, 2, 5, 5)))
    folds, cloth = F.interpolate(fields, (_SIDE, _SIDE), mode="bicubic")[0]
    at, angle = torch.arange(_SIDE), rng.uniform(0, np.pi)
    across = at * float(np.cos(angle)) + at[:, None] * float(np.sin(angle)) + 3 * folds
    stripes = rng.uniform(10, 50) * torch.sin(2 * torch.pi * across / rng.uniform(2.5, 4.5))
    return torch.where(cloth > 0, gaussian_blur(crop, 3.0) + stripes, crop).clamp(0, 255).round().float()


def _model(known: Tensor) -> Tensor:
    return solve(known, blend.FACTOR, Options(), None, lambda _done, _all: None)


def _cells(original: Tensor) -> tuple[Tensor, Tensor]:
    """For the inner cells: the clues (n, 21), and the mean products of the candidates' errors (n, 4, 4)."""
    known = original[::2, ::2].contiguous()
    candidates = blend.make_candidates(known, _model(known))
    errors = candidates.float().clamp(0, 255) - original
    products = F.avg_pool2d(errors[:, None] * errors, blend.FACTOR * blend.CELL).permute(2, 3, 0, 1)
    return blend.extract_features(known, candidates, _model)[1:-1, 1:-1].flatten(0, 1), products[1:-1, 1:-1].flatten(
        0, 1
    )


def fit(folder: Path) -> Tensor:
    """The weights (21, 4) with the best mean gain in dB."""
    clues, products = (torch.stack(part) for part in zip(*map(_cells, _crops(folder)), strict=True))
    flat = clues.flatten(0, 1)
    values, vectors = torch.linalg.eigh(flat.T @ flat / len(flat))
    whitening, weights = vectors / values.sqrt(), torch.zeros(flat.shape[1], 4, requires_grad=True)
    optimizer = torch.optim.Adam([weights], 0.03, weight_decay=5e-4)
    for _ in range(600):
        shares = (clues @ (whitening @ weights)).softmax(2)
        error = ((products * shares[..., None]).sum(2) * shares).sum(2).mean(1)
        lost_db = 10 * ((error + 0.02) / (products[..., 3, 3].mean(1) + 0.02)).log10()
        optimizer.zero_grad()
        (lost_db + _LOSS_COUNTS * (lost_db + 0.03).relu()).mean().backward()
        optimizer.step()
    fitted: Tensor = whitening @ weights.detach()
    return fitted


if __name__ == "__main__":
    rows = (json.dumps([round(value, 4) for value in row]) for row in fit(Path(sys.argv[1])).tolist())
    blend.WEIGHTS.write_text("[\n" + ",\n".join(rows) + "\n]\n")
