"""The shipped upscalers with single spikes: quality on clean and degraded images, and memory.

The images are Set5 and the last 50 of BSD200, both in `NEUROFED_DATA`. Nothing was trained on them, but the last
stage of x4 was added with Set5 in view. They are reduced bicubically, and then degraded. Each one was trained once;
the seeds are those of the noise.

python -m benchmarks.pictures.shipped [--quick] [--json FILE] [--keep FILE]
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import torch
from PIL import Image as Pillow
from support.places import data_folder
from support.results import finish, must

from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, summarise
from workloads.readers.images import to_bytes
from workloads.super_resolution.common.inference import Enlarger
from workloads.super_resolution.common.pretrained import PHOTOS, STUDENTS, resolve_path
from workloads.super_resolution.distilled.photo_student import load_student
from workloads.super_resolution.photos.degradation import blur_kernel, compress_jpeg, convolve
from workloads.super_resolution.photos.images import (
    Image,
    generate_leaves,
    iter_folder_recursively,
    iter_package_photos,
)
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.resize import enlarge, shrink

SEEDS = (0, 1, 2)
NOISY_JPEG = "noise 5, JPEG 60"
_HELD_OUT_IMAGES = 50


def _add_noise(low: Image, rng: np.random.Generator, deviation: float) -> Image:
    return to_bytes(low + rng.normal(0, deviation, low.shape))


DEGRADATIONS: dict[str, Callable[[Image, np.random.Generator], Image]] = {
    "clean": lambda low, _: low,
    NOISY_JPEG: lambda low, rng: compress_jpeg(_add_noise(low, rng, 5), 60),
    "JPEG 85": lambda low, _: compress_jpeg(low, 85),
    "noise 10": lambda low, rng: _add_noise(low, rng, 10),
    "blur 0.7": lambda low, _: to_bytes(convolve(low.astype(np.float64), blur_kernel(5, 0.7, 0.7, 0.0))),
}
"""Noise is in grey levels, blur in pixels of the reduced image."""


def read_held_out_photos() -> list[Image]:
    """The last images of BSD200."""
    return read_photos()[-_HELD_OUT_IMAGES:]


def read_photos() -> list[Image]:
    """The images of BSD200, in the order of their names."""
    with tarfile.open(data_folder() / "sr" / "sr-train.tar.gz") as archive:
        photos = {}
        for member in archive:
            if "BSD200/" in member.name and member.name.endswith(".jpg") and (file := archive.extractfile(member)):
                photos[member.name] = np.asarray(Pillow.open(file).convert("RGB"))
    return [photos[name] for name in sorted(photos)]


def measure_quality(enlarger: Enlarger, photos: Sequence[Image], degradation: str, seed: int) -> Row:
    """Y-PSNR, and its gain over bicubic."""
    rng, scale, ours, gains = np.random.default_rng(seed), enlarger.factor, [], []
    for photo in photos:
        original = photo[: len(photo) // scale * scale, : photo.shape[1] // scale * scale]
        low = DEGRADATIONS[degradation](shrink(original, scale), rng)
        ours.append(measure_psnr(enlarger(low), original))
        gains.append(ours[-1] - measure_psnr(enlarge(low, scale), original))
    return {
        "psnr_db": statistics.mean(ours),
        "gain_db": statistics.mean(gains),
        "least_gain_db": min(gains),
        "gaining_percent": 100 * statistics.mean(gain > 0 for gain in gains),
    }


def run_upscale(source: Path, *options: str) -> tuple[float, float]:
    """CPU seconds and peak megabytes of the command on one thread. It writes a PNG file."""
    command = [sys.executable, "-m", "neurofed", "upscale", str(source), "-o", str(source.with_name("out.png"))]
    environment = {**os.environ, "OMP_NUM_THREADS": "1"}
    with subprocess.Popen([*command, *options], env=environment, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise RuntimeError(f"{command} failed with the status {status}")
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6


def write_mosaic(path: Path, photos: Sequence[Image], size: tuple[int, int]) -> Path:
    """Write a JPEG of this width and height that has detail everywhere."""
    side, mosaic = min(min(photo.shape[:2]) for photo in photos), Pillow.new("RGB", size)
    corners = [(left, top) for top in range(0, size[1], side) for left in range(0, size[0], side)]
    for index, corner in enumerate(corners):
        mosaic.paste(Pillow.fromarray(photos[index % len(photos)][:side, :side]), corner)
    mosaic.save(path, quality=90)
    return path


def measure_memory(photos: Sequence[Image], size: tuple[int, int]) -> Row:
    """The whole command at x2."""
    with tempfile.TemporaryDirectory() as folder:
        cpu_s, peak_mb = run_upscale(write_mosaic(Path(folder, "phone.jpg"), photos, size), "--model", STUDENTS[2])
    return {"command_cpu_s": cpu_s, "peak_mb": peak_mb}


def write_picture(path: Path, enlarger: Enlarger) -> None:
    """The manual's picture: a detail of a noisy JPEG, enlarged bicubically and by the student."""
    low = DEGRADATIONS[NOISY_JPEG](shrink(dict(iter_package_photos("test"))["coffee"], 4), np.random.default_rng(0))
    left, right = (to_bytes(large[120:360, 140:460]) for large in (enlarge(low, 4), enlarger(low)))
    Pillow.fromarray(np.hstack([left, np.full_like(left[:, :4], 255), right])).save(path, quality=92)


def check_targets(rows: Sequence[Row]) -> list[Row]:
    """The targets."""
    noisy = partial(mean_of, rows, f"x4, BSD, {NOISY_JPEG}")
    return [
        must("shipped student, Set5 x4, clean, dB", mean_of(rows, "x4, Set5, clean", "psnr_db"), ">=", 30.9),
        must("the same student, noise 5 and JPEG 60, gain over bicubic, dB", noisy("gain_db"), ">=", 0.6),
        must("noise 5 and JPEG 60, images that gain, %", noisy("gaining_percent"), ">=", 95),
        must("peak memory for 12 megapixels at x2, MB", mean_of(rows, "12 megapixels", "peak_mb"), "<=", 1000),
    ]


def main() -> None:
    """Run the benchmark."""
    given = make_parser(__doc__).parse_args()
    torch.set_num_threads(1)
    ledger, seeds = Ledger.open(given.keep), SEEDS[:1] if given.quick else SEEDS
    if given.quick:
        set5 = photos = [generate_leaves(0, 0, 64)]
    else:
        set5, photos = list(iter_folder_recursively(data_folder() / "sr" / "Set5")), read_held_out_photos()
    phone_size = (64, 48) if given.quick else (4032, 3024)
    # This comes first, because the peak memory of a child is at least that of its parent.
    ledger.once({"variant": "12 megapixels", "seed": 0}, partial(measure_memory, photos, phone_size))
    clean, x4, x2 = (
        load_student(resolve_path(name, "student")).build_enlarger() for name in (PHOTOS, STUDENTS[4], STUDENTS[2])
    )
    for name, enlarger in {"x4 for clean images": clean, "x4": x4, "x2": x2}.items():
        ledger.once(
            {"variant": f"{name}, Set5, clean", "seed": 0}, partial(measure_quality, enlarger, set5, "clean", 0)
        )
        for degradation in ("clean", NOISY_JPEG) if enlarger is clean else DEGRADATIONS:
            for seed in seeds if (name, degradation) == ("x4", NOISY_JPEG) else seeds[:1]:
                work = partial(measure_quality, enlarger, photos, degradation, seed)
                ledger.once({"variant": f"{name}, BSD, {degradation}", "seed": seed}, work)
    halved = partial(measure_quality, replace(x4, halve=True), set5, "clean", 0)
    ledger.once({"variant": "x4 halved, Set5, clean", "seed": 0}, halved)
    rows = ledger.everything()
    finish("pictures.shipped", given, seeds, summarise(rows), check_targets(rows))


if __name__ == "__main__":
    main()
