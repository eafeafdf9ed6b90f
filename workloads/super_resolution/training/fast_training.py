"""Trains the fast network on clean and degraded patches. The originals are the targets: there is no teacher."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path

import numpy as np
import torch
import torch.nn.functional as F
from PIL import Image as Pillow
from torch import Tensor

from workloads.readers.images import to_bytes
from workloads.settings import require
from workloads.super_resolution.common.losses import measure_luma_errors
from workloads.super_resolution.integer.centring import Centring
from workloads.super_resolution.integer.fast import FastUpscaler, save_fast_network
from workloads.super_resolution.photos.degradation import degrade_mildly
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import to_pixels
from workloads.super_resolution.photos.patch_dataset import PatchDataset
from workloads.super_resolution.photos.patches import vary_colours
from workloads.super_resolution.photos.resize import shrink
from workloads.super_resolution.training.loop import Progress, TrainingLoop
from workloads.super_resolution.training.recipe import FastRecipe
from workloads.super_resolution.training.revival import revive_channels
from workloads.super_resolution.training.symmetry import tie_rotations

Degrade = Callable[[Image, np.random.Generator], Image]
STATE_FILE = "fast-training.safetensors"
"""The file from which a stopped training continues."""
_STREAM = 7
_CENTRING_STEPS = 100
"""Between two measurements of the mean inputs. A stopped training continues at a multiple of it."""
_ROTATED_SHARE, _OVERLAID_SHARE, _MAX_OVERLAY = 0.6, 0.5, 0.3


def find_drawn_side(recipe: FastRecipe) -> int:
    """The side of the data set's patches. They have room for a training patch at any angle."""
    return 8 * math.ceil(math.sqrt(2) * recipe.size / 8)


def train_fast_network(
    recipe: FastRecipe,
    start: FastUpscaler | None,
    dataset: PatchDataset,
    folder: Path,
    device: torch.device,
    progress: Progress,
    degrade: Degrade = degrade_mildly,
) -> None:
    """Train a network, or continue, and write `student.safetensors`. Errors are as in `TrainingLoop.run`."""
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(recipe.seed)
        network = FastUpscaler(recipe.width, recipe.blocks, recipe.scale).to(device)
    config = {**asdict(recipe), **dataset.describe(), "hash of student": ""}
    del config["strength"]
    rng = np.random.default_rng(recipe.seed)
    sample = _draw_batch(replace(recipe, clean=24, degraded=8), dataset, degrade, rng)[0].to(device)
    if start:
        _copy_weights(start, network)
        weights = b"".join(tensor.numpy().tobytes() for tensor in start.state_dict().values())
        config["hash of student"] = hashlib.sha256(weights).hexdigest()[:16]
        revive_channels(network, sample, torch.Generator().manual_seed(recipe.seed))
    centring = Centring(network, sample)
    for conv in centring.convs:
        conv.weight.register_hook(partial(centring.centre, conv))
    tie_rotations(network)  # its hooks come last, so the gradients are exactly symmetric

    def loss(step: int) -> Tensor:
        if step % _CENTRING_STEPS == 0:
            centring.measure(sample)
        low, original = _draw_batch(recipe, dataset, degrade, np.random.default_rng([recipe.seed, _STREAM, step]))
        errors = measure_luma_errors(network(low.to(device)[None]), original.to(device))
        return (errors + 1e-3).sqrt().mean()  # without the root, only patches of high contrast would count

    loop = TrainingLoop(network, loss, recipe.steps, recipe.lr, muon=True)
    loop.run(folder / STATE_FILE, config, progress)
    for parameter in network.graph.convs["exit"].parameters():
        parameter.detach().mul_(recipe.strength)
    about = {**config, "strength": recipe.strength, "cpu_s": round(loop.cpu_s)}
    save_fast_network(folder / "student.safetensors", network, about)


def _copy_weights(start: FastUpscaler, network: FastUpscaler) -> None:
    """Take the layers that both have. With other blocks or another scale, the network starts as bicubic."""
    width = start.shape["width"]
    require(
        width == network.shape["width"], f"width: the network of --student has {width}, got {network.shape['width']}"
    )
    weights = start.graph.state_dict()
    if start.shape != network.shape:
        del weights["exit.weight"], weights["exit.bias"]
    network.graph.load_state_dict(weights, strict=False)


def _draw_batch(
    recipe: FastRecipe, dataset: PatchDataset, degrade: Degrade, rng: np.random.Generator
) -> tuple[Tensor, Tensor]:
    """Small patches, of which the last are degraded, and their originals as blocks."""
    drawn = [_rotate(patch, recipe.size, rng) for patch in dataset.draw(recipe.clean + recipe.degraded, rng)]
    patches = [_vary_patch(patch, drawn[index - 1], rng) for index, patch in enumerate(drawn)]
    lows = [shrink(patch, recipe.scale) for patch in patches]
    lows[recipe.clean :] = [degrade(low, rng) for low in lows[recipe.clean :]]
    return to_pixels(np.stack(lows)), F.pixel_unshuffle(to_pixels(np.stack(patches)), recipe.scale)


def _rotate(patch: Image, side: int, rng: np.random.Generator) -> Image:
    """The middle of a patch, often at a random angle. Most edges in photos of buildings follow the axes."""
    if rng.random() < _ROTATED_SHARE:
        patch = np.asarray(Pillow.fromarray(patch).rotate(rng.uniform(0, 90), Pillow.Resampling.BICUBIC))
    start = (len(patch) - side) // 2
    return patch[start : start + side, start : start + side]


def _vary_patch(patch: Image, other: Image, rng: np.random.Generator) -> Image:
    """Change saturation and contrast. A faint overlay gives drawings texture, so their edges teach those of photos."""
    x = patch.astype(np.float32)
    if rng.random() < _OVERLAID_SHARE:
        x += rng.uniform(0, _MAX_OVERLAY) * (other - x)
    saturation = rng.uniform(1.0, 1.8)
    mixing = (saturation * np.eye(3) + (1 - saturation) / 3) * rng.uniform(0.75, 1.1, 3)
    return vary_colours(to_bytes(x @ mixing), rng)
