"""`upscale --denoise` with the default network, on the middle of BSD200's last 30 photos. A seed draws the noise.

Scores are the Y-PSNR minus that of bicubic interpolation. `suggested` is the share of the inputs for which `upscale`
suggests the option.

python -m benchmarks.pictures.denoise [--quick] [--json FILE]
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Mapping, Sequence
from functools import partial

import numpy as np
import torch
from support.results import finish, must, parse_arguments

from benchmarks.pictures.camera_noise import add_coarse_noise
from benchmarks.pictures.perceptual import cut_middle
from benchmarks.pictures.pretrained import score_pairs
from benchmarks.pictures.shipped import read_photos
from benchmarks.support.ledger import Row, mean_of, summarise
from workloads.super_resolution.loading import load_network
from workloads.super_resolution.photos.denoising import CLEARLY_NOISY, measure_noise, remove_noise
from workloads.super_resolution.photos.images import Image, generate_leaves
from workloads.super_resolution.photos.pairs import ImagePair
from workloads.super_resolution.photos.resize import shrink, to_bytes
from workloads.super_resolution.photos.upsampling import Upsampler, upsample_bicubic
from workloads.super_resolution.settings import FAST_NETWORKS
from workloads.super_resolution.training.fast_training import Degrade


def _add_white_noise(low: Image, rng: np.random.Generator, level: float) -> Image:
    return to_bytes(low + level * rng.standard_normal(low.shape))


_STRONG = "noise of 20 grey levels"
_NOISES: Mapping[str, Degrade] = {
    "clean": lambda low, _rng: low,
    "noise of 10 grey levels": partial(_add_white_noise, level=10),
    _STRONG: partial(_add_white_noise, level=20),
    "coarse noise": add_coarse_noise,
}


def measure(enlarge: Upsampler, originals: Sequence[Image], noise: str, seed: int) -> Row:
    """The row of one kind of noise."""
    rng, began_s = np.random.default_rng(seed), time.process_time()
    pairs = [ImagePair(original, _NOISES[noise](shrink(original, 4), rng)) for original in originals]
    bicubic = score_pairs(upsample_bicubic, pairs)
    return {
        "variant": noise,
        "seed": seed,
        "plain_db": score_pairs(enlarge, pairs) - bicubic,
        "denoised_db": score_pairs(lambda low: enlarge(remove_noise(low)), pairs) - bicubic,
        "suggested": statistics.mean(measure_noise(pair.low) > CLEARLY_NOISY for pair in pairs),
        "cpu_s": time.process_time() - began_s,
    }


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    torch.set_num_threads(1)
    originals = [generate_leaves(0, 0, 96)] if options.quick else list(map(cut_middle, read_photos()[-30:]))
    enlarge, seeds = load_network(FAST_NETWORKS[4]).build_enlarger(), (0, 1, 2)
    rows = [measure(enlarge, originals, noise, seed) for noise in _NOISES for seed in seeds]
    target = must(f"{_STRONG}: gain with --denoise, dB", mean_of(rows, _STRONG, "denoised_db"), ">=", 0.5)
    finish("pictures.denoise", options, seeds, summarise(rows), [target])


if __name__ == "__main__":
    main()
