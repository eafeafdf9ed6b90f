"""Does the default upscaler draw fewer worms if it also trains on the coarse noise of cameras?

The shipped network goes on training on BSD200's first 100 photos: once with its own degradations, and once with coarse
noise in half of its degraded patches. All three are scored on the middle of the next 20 photos, clean and with coarse
noise, and on City100's validation pairs. There is one seed. It takes 3 CPU minutes.

python -m benchmarks.pictures.camera_noise --judges FOLDER [--json FILE]
"""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
import torch
from support.results import finish, make_parser

from benchmarks.pictures.judges import Judges
from benchmarks.pictures.perceptual import cut_middle, read_camera_pairs, score
from benchmarks.pictures.shipped import read_photos
from workloads.readers.images import to_bytes
from workloads.super_resolution.common.pretrained import FAST_NETWORKS, resolve_path
from workloads.super_resolution.integer.fast import load_fast_network
from workloads.super_resolution.photos.degradation import blur_kernel, compress_jpeg, convolve, degrade_mildly
from workloads.super_resolution.photos.images import Image, generate_leaves
from workloads.super_resolution.photos.pairs import ImagePair
from workloads.super_resolution.photos.patch_dataset import PatchDataset
from workloads.super_resolution.photos.resize import shrink
from workloads.super_resolution.photos.upsampling import Upsampler
from workloads.super_resolution.training.fast_training import Degrade, find_drawn_side, train_fast_network
from workloads.super_resolution.training.recipe import FastRecipe

_RECIPE = FastRecipe(steps=1000, lr=1e-3, clean=1, degraded=2)
_SHIPPED = resolve_path(FAST_NETWORKS[4], "student")


def add_coarse_noise(low: Image, rng: np.random.Generator) -> Image:
    """Noise whose neighbours are alike, as after demosaicing and denoising. It grows with the brightness."""
    width_pixels = rng.uniform(0.5, 1.2)
    noise = rng.standard_normal((*low.shape[:2], 1)) + rng.uniform(0, 1) * rng.standard_normal(low.shape)
    noise = convolve(noise, blur_kernel(7, width_pixels, width_pixels, 0.0))
    noise *= rng.uniform(2, 10) / noise.std() * np.sqrt(0.3 + low / 255)
    return compress_jpeg(to_bytes(low + noise), int(rng.integers(75, 98)))


def _degrade_more(low: Image, rng: np.random.Generator) -> Image:
    return add_coarse_noise(low, rng) if rng.random() < 0.5 else degrade_mildly(low, rng)


def train(photos: Sequence[Image], recipe: FastRecipe, degrade: Degrade) -> Upsampler:
    """Go on from the shipped network."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        dataset = PatchDataset(photos, find_drawn_side(recipe), folder)
        start = load_fast_network(_SHIPPED)
        train_fast_network(recipe, start, dataset, folder, torch.device("cpu"), print, degrade)
        return load_fast_network(folder / "student.safetensors").build_enlarger()


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--judges", type=Path, help="folder with the weights of LPIPS and DISTS")
    options = parser.parse_args()
    torch.set_num_threads(1)
    if options.quick:
        train([generate_leaves(0, 0, 192)], replace(_RECIPE, steps=1), add_coarse_noise)
        finish("pictures.camera_noise", options, (0,), [{"variant": "one step"}], [])
        return
    if not options.judges:
        parser.error("--judges is missing: the module benchmarks.pictures.judges says how to get its folder")
    photos, judges, rng = read_photos(), Judges(options.judges), np.random.default_rng(0)
    clean = [ImagePair(original, shrink(original, 4)) for original in map(cut_middle, photos[100:120])]
    noisy = [ImagePair(original, add_coarse_noise(low, rng)) for original, low in clean]
    networks: dict[str, Upsampler] = {
        "the default": load_fast_network(_SHIPPED).build_enlarger(),
        "trained on as before": train(photos[:100], _RECIPE, degrade_mildly),
        "trained on with coarse noise": train(photos[:100], _RECIPE, _degrade_more),
    }
    rows = [
        {"variant": name, "set": kind, **score(judges, enlarge, pairs, dists=False)}
        for name, enlarge in networks.items()
        for kind, pairs in (("clean", clean), ("coarse noise", noisy), ("camera", read_camera_pairs("val")))
    ]
    finish("pictures.camera_noise", options, (0,), rows, [])


if __name__ == "__main__":
    main()
