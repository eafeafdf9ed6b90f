"""Interpolation of images with outliers, with and without the weighted encoding of its paper."""

from __future__ import annotations

import numpy as np

from benchmarks.support.common import finish, must, parse_arguments
from benchmarks.support.ledger import Row
from workloads.interpolation.api import interpolate
from workloads.interpolation.options import Options
from workloads.super_resolution.photos import images

SEEDS = (10, 11, 12)
_OUTLIERS = 0.02


def measure_weighted_encoding(seed: int, quick: bool) -> Row:
    """PSNR of the new pixels at x2, when 2 % of the known ones are black or white."""
    rng, side = np.random.default_rng(seed), 32 if quick else 256
    found: dict[str, list[float]] = {"with": [], "without": []}
    for _, photo in images.iter_package_photos("test"):
        top, left = (rng.integers(length - side) for length in photo.shape[:2])
        original = photo[top : top + side, left : left + side, 1]
        known, new = original[::2, ::2].copy(), np.ones(original.shape, bool)
        new[::2, ::2] = False
        hit = rng.random(known.shape) < _OUTLIERS
        known[hit] = 255 * rng.integers(2, size=hit.sum())
        for name, values in found.items():
            error = interpolate(known, 2, Options(reweight=name == "with", self_test=False)) - original.astype(float)
            values.append(10 * np.log10(255**2 / np.mean(error[new] ** 2)))
    return {name: float(np.mean(values)) for name, values in found.items()}


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    seeds = SEEDS[:1] if options.quick else SEEDS
    rows = [{"seed": seed, **measure_weighted_encoding(seed, options.quick)} for seed in seeds]
    least_gain_db = min(row["with"] - row["without"] for row in rows)
    gain = must("gain of the weighted encoding with the worst seed, dB", least_gain_db, ">=", 0.05)
    finish("pictures.outliers", options, seeds, rows, [gain])


if __name__ == "__main__":
    main()
