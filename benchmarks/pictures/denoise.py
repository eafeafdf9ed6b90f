"""How `upscale` treats noise, on the middle of BSD200's last 30 photos and on generated pages. A seed draws the noise.

Scores are the Y-PSNR minus that of bicubic interpolation: by default, with `--no-denoise`, and with `--denoise`.
`detected` is the share of the inputs whose noise is removed by default. `worst_db` is the largest loss of one image
against `--no-denoise`. The last variant fine-tunes the network on noisy pairs of 100 other photos, once for all seeds.

python -m benchmarks.pictures.denoise [--quick] [--json FILE]
"""

from __future__ import annotations

import statistics
import tempfile
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import numpy.typing as npt
import torch
from support.results import finish, must, parse_arguments

from benchmarks.pictures.perceptual import cut_middle
from benchmarks.pictures.shipped import read_photos
from benchmarks.support.ledger import Row, mean_of, summarise
from workloads.readers.denoising import CLEARLY_NOISY, measure_noise, prepare_input
from workloads.readers.images import to_bytes
from workloads.super_resolution.common.pretrained import resolve_path
from workloads.super_resolution.integer.fast import load_fast_network
from workloads.super_resolution.loading import load_network
from workloads.super_resolution.photos.degradation import blur_kernel, compress_jpeg, convolve
from workloads.super_resolution.photos.images import Image, generate_leaves
from workloads.super_resolution.photos.pages import generate_page
from workloads.super_resolution.photos.patch_dataset import PatchDataset
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.resize import shrink
from workloads.super_resolution.photos.upsampling import Upsampler, upsample_bicubic
from workloads.super_resolution.settings import FAST_NETWORKS
from workloads.super_resolution.training.fast_training import Degrade, find_drawn_side, train_fast_network
from workloads.super_resolution.training.recipe import FastRecipe


def _add_white_noise(low: Image, rng: np.random.Generator, level: float) -> Image:
    return to_bytes(low + level * rng.standard_normal(low.shape))


def _add_coarse_noise(low: Image, rng: np.random.Generator) -> Image:
    """Noise whose neighbours are alike, as after demosaicing and denoising. It grows with the brightness."""
    width_pixels = rng.uniform(0.5, 1.2)
    noise = rng.standard_normal((*low.shape[:2], 1)) + rng.uniform(0, 1) * rng.standard_normal(low.shape)
    noise = convolve(noise, blur_kernel(7, width_pixels, width_pixels, 0.0))
    noise *= rng.uniform(2, 10) / noise.std() * np.sqrt(0.3 + low / 255)
    return compress_jpeg(to_bytes(low + noise), int(rng.integers(75, 98)))


_add_strong_noise = partial(_add_white_noise, level=20)
_CLEAN, _STRONG = "clean", "noise of 20 grey levels"
_CLEAN_TEXT, _NOISY_TEXT, _TRAINED = "text, clean", "text, noise of 20", "noise of 20, network trained on it"
_NOISES: Mapping[str, Degrade] = {
    _CLEAN: lambda low, _rng: low,
    "JPEG of quality 60": lambda low, _rng: compress_jpeg(low, 60),
    "noise of 5 grey levels": partial(_add_white_noise, level=5),
    "noise of 10 grey levels": partial(_add_white_noise, level=10),
    _STRONG: _add_strong_noise,
    "noise of 20, then JPEG of quality 75": lambda low, rng: compress_jpeg(_add_strong_noise(low, rng), 75),
    "coarse noise": _add_coarse_noise,
}
_CHOICES = {"default_db": None, "plain_db": False, "denoised_db": True}
_PAGE_SEED = 1000


def _train(photos: Sequence[Image], recipe: FastRecipe, degrade: Degrade) -> Upsampler:
    """Go on from the shipped network."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        dataset = PatchDataset(photos, find_drawn_side(recipe), folder)
        start = load_fast_network(resolve_path(FAST_NETWORKS[4], "student"))
        train_fast_network(recipe, start, dataset, folder, torch.device("cpu"), print, degrade)
        return load_fast_network(folder / "student.safetensors").build_enlarger()


def measure(variant: str, enlarge: Upsampler, originals: Sequence[Image], degrade: Degrade, seed: int) -> Row:
    """The row of one kind of input."""
    rng, began_s = np.random.default_rng(seed), time.process_time()
    lows = [degrade(shrink(original, 4), rng) for original in originals]

    def score(method: Upsampler, denoise: bool | None) -> npt.NDArray[np.float64]:
        results = (method(prepare_input(low, denoise)) for low in lows)
        return np.array(list(map(measure_psnr, results, originals)))

    bicubic = score(upsample_bicubic, False)
    gains = {figure: score(enlarge, denoise) - bicubic for figure, denoise in _CHOICES.items()}
    return {
        "variant": variant,
        "seed": seed,
        **{figure: float(each.mean()) for figure, each in gains.items()},
        "worst_db": float((gains["plain_db"] - gains["default_db"]).max()),
        "detected": statistics.mean(measure_noise(low) > CLEARLY_NOISY for low in lows),
        "cpu_s": time.process_time() - began_s,
    }


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    torch.set_num_threads(1)
    photos = [generate_leaves(0, 0, 192)] if options.quick else read_photos()
    originals = list(map(cut_middle, photos[-30:]))
    pages = [generate_page(_PAGE_SEED, index, 192) for index in range(len(originals))]
    shipped, seeds = load_network(FAST_NETWORKS[4]).build_enlarger(), (0, 1, 2)
    recipe = FastRecipe(steps=1 if options.quick else 600, lr=1e-3, clean=0, degraded=2)
    variants: dict[str, tuple[Upsampler, Sequence[Image], Degrade]] = {
        **{name: (shipped, originals, degrade) for name, degrade in _NOISES.items()},
        _CLEAN_TEXT: (shipped, pages, _NOISES[_CLEAN]),
        _NOISY_TEXT: (shipped, pages, _add_strong_noise),
        _TRAINED: (_train(photos[:100], recipe, _add_strong_noise), originals, _add_strong_noise),
    }
    rows = [measure(name, *variant, seed) for name, variant in variants.items() for seed in seeds]

    def find_loss_db(variant: str) -> float:
        return float(statistics.mean(row["plain_db"] - row["default_db"] for row in rows if row["variant"] == variant))

    max_losses_db = {**dict.fromkeys(variants, 0.05), _NOISY_TEXT: 0.2, _TRAINED: 0.2}
    targets = [
        must(f"{_STRONG}: gain by default, dB", mean_of(rows, _STRONG, "default_db"), ">=", 0.5),
        *(
            must(f"{name}: loss against --no-denoise, dB", find_loss_db(name), "<=", limit)
            for name, limit in max_losses_db.items()
        ),
    ]
    finish("pictures.denoise", options, seeds, summarise(rows), targets)


if __name__ == "__main__":
    main()
