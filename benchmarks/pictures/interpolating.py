"""Interpolation at x2 of decimated grey photos, beside other methods."""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Callable, Mapping, Sequence

import numpy as np
import torch
from PIL import Image as Pillow
from support.nedi import nedi

from benchmarks.interpolation import BORDER, decimate, spline
from benchmarks.support.ledger import Row
from workloads.data.image_files import Image
from workloads.data.image_metrics import psnr
from workloads.interpolation.api import interpolate, interpolate_with_kernel
from workloads.interpolation.options import Options

METHODS: Mapping[str, Callable[[Image], Image]] = {
    "cubic spline": lambda known: spline(known, 2),
    "NEDI": nedi,
    "ours": lambda known: interpolate(known, 2),
    "thorough, without the blend": lambda known: interpolate(
        known, 2, Options(matches=12, thorough=True, regions=False)
    ),
}


def measure_gains(method: Callable[[Image], Image], photos: Sequence[Image]) -> Row:
    """Gains over bicubic interpolation, and CPU time."""
    found, spent = [], []
    for photo in photos:
        original, known = decimate(np.asarray(Pillow.fromarray(photo).convert("L")), 2)
        began_s = time.process_time()
        result = method(known)
        spent.append(time.process_time() - began_s)
        found.append(psnr(result, original, BORDER) - psnr(interpolate_with_kernel(known, 2), original, BORDER))
    return {
        "photos": len(found),
        "mean_gain_db": float(np.mean(found)),
        "median_gain_db": float(np.median(found)),
        "least_gain_db": min(found),
        "lose_over_0.05_db": sum(gain < -0.05 for gain in found),
        "median_cpu_s": float(np.median(spent)),
        "most_cpu_s": max(spent),
    }


def time_large_image(photos: Sequence[Image], across: int) -> Row:
    """Time on all cores for a mosaic of the photos, in colour, twice as wide as high."""
    each, cores = itertools.cycle(photos), os.cpu_count() or 1
    known = np.vstack([np.hstack([next(each) for _ in range(across)]) for _ in range(across // 2)])
    torch.set_num_threads(cores)
    began_s = time.perf_counter()
    interpolate(known, 2)
    torch.set_num_threads(1)
    return {"known_megapixels": known.size / 3e6, "cores": cores, "wall_s": time.perf_counter() - began_s}
