"""Interpolation of decimated images: PSNR of ours, classic kernels and a spline, the effect of each term, time, memory.

HR(s i) = LR(i). The outer 5 pixels do not count. The images are the classic ones in `NEUROFED_DATA`/sr/InterpClassic.
Everything runs on one thread, so its CPU time depends little on other programs. Every row is saved at once (`--keep`),
and a benchmark that was stopped continues after the last row.

python -m benchmarks.interpolation [--quick] [--json FILE] [--keep FILE] [--images FOLDER] [--only-speed]
"""

from __future__ import annotations

import argparse
import importlib
import importlib.util
import resource
import time
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np
import torch
from scipy import ndimage  # type: ignore[import-untyped]
from support.patch_moments import sum_moments
from support.places import data_folder
from support.results import finish, must

from benchmarks.support.lca import LcaCoder
from benchmarks.support.ledger import Ledger, Row, make_parser
from neuro_engine.chip import Chip
from workloads.data.image_files import Image
from workloads.data.image_metrics import psnr, ssim
from workloads.data.resampling import box, lanczos3, triangle
from workloads.interpolation.api import convert_like, interpolate, interpolate_with_kernel
from workloads.interpolation.options import Options
from workloads.interpolation.prior import CLASSES, Coder, Prior, encode_closed_form
from workloads.settings import override

BORDER = 5
BICUBIC: Mapping[tuple[str, int], float] = {
    ("mornach", 2): 25.87, ("girl", 2): 31.59, ("leaves", 2): 26.88, ("motorbike", 2): 25.85, ("cameraman", 2): 25.37,
    ("fence", 2): 23.22, ("plane", 2): 29.38, ("house", 2): 32.17, ("parrot", 2): 26.23, ("foreman", 2): 35.56,
    ("mornach", 3): 21.81, ("girl", 3): 28.49, ("leaves", 3): 21.87, ("motorbike", 3): 22.08, ("cameraman", 3): 22.35,
    ("fence", 3): 19.30, ("plane", 3): 25.99, ("house", 3): 28.66, ("parrot", 3): 22.82, ("foreman", 3): 32.10,
}  # fmt: skip
"""Results of an independent implementation of the protocol, in dB."""
LEVELS: Mapping[str, float] = {"leaves": 29.3, "house": 32.9, "foreman": 37.7}
TERMS = {
    "regression": "regression",
    "sub-dictionary": "dictionary",
    "nonlocal mean": "nonlocal_mean",
    "weighted encoding": "reweight",
}
"""Terms of the model, and the option that switches each of them off."""
ABLATED = ("leaves", "house", "foreman", "cameraman", "parrot")
"""Images on which each term is switched off."""
TIMED: Mapping[str, float] = {"cameraman": 26.12, "motorbike": 27.3}
"""A small and a larger image for the speed, and the PSNR that they must have at x2."""


def load(folder: Path) -> dict[str, Image]:
    """Grey images by name, in the order of their numbers."""
    from PIL import Image as Pillow

    files = sorted(folder.glob("*_*.*"), key=lambda p: int(p.stem.split("_")[0]))
    return {p.stem.partition("_")[2]: np.asarray(Pillow.open(p).convert("L")) for p in files}


def decimate(image: Image, factor: int) -> tuple[Image, Image]:
    """The original, cut to whole multiples of the factor, and the small image: every `factor`-th pixel of it."""
    height, width = (side - side % factor for side in image.shape)
    original = image[:height, :width]
    return original, np.ascontiguousarray(original[::factor, ::factor])


def spline(image: Image, factor: int) -> Image:
    """SciPy's cubic spline on the same grid."""
    at = np.indices([factor * side for side in image.shape]) / factor
    return convert_like(ndimage.map_coordinates(image / 255.0, at, order=3, mode="nearest"), image)


def opencv(image: Image, factor: int, name: str) -> Image:
    """OpenCV's interpolation on the same grid."""
    cv2 = importlib.import_module("cv2")

    matrix = np.array([[factor, 0.0, 0.0], [0.0, factor, 0.0]])
    size = (factor * image.shape[1], factor * image.shape[0])
    enlarged: Image = cv2.warpAffine(image, matrix, size, flags=getattr(cv2, name), borderMode=cv2.BORDER_REPLICATE)
    return enlarged


def skimage(image: Image, factor: int) -> Image:
    """scikit-image's bicubic warp, which is a spline, on the same grid."""
    transform = importlib.import_module("skimage.transform")

    shape = tuple(factor * side for side in image.shape)
    smaller = transform.AffineTransform(scale=1 / factor)
    return convert_like(transform.warp(image / 255.0, smaller, output_shape=shape, order=3, mode="edge"), image)


PEERS: Mapping[str, Callable[[Image, int], Image]] = {
    "nearest": lambda image, factor: interpolate_with_kernel(image, factor, box),
    "bilinear": lambda image, factor: interpolate_with_kernel(image, factor, triangle),
    "bicubic": interpolate_with_kernel,
    "Lanczos 3": lambda image, factor: interpolate_with_kernel(image, factor, lanczos3),
    "SciPy spline": spline,
}
OTHERS: Mapping[str, tuple[str, Callable[[Image, int], Image]]] = {
    "OpenCV cubic": ("cv2", lambda image, factor: opencv(image, factor, "INTER_CUBIC")),
    "OpenCV Lanczos 4": ("cv2", lambda image, factor: opencv(image, factor, "INTER_LANCZOS4")),
    "scikit-image": ("skimage", skimage),
}
"""Other packages. They are compared if they are installed."""


def compare(image: Image, factor: int) -> Row:
    """PSNR of all methods, and the memory of the process."""
    original, known = decimate(image, factor)
    row: Row = {peer: psnr(method(known, factor), original, BORDER) for peer, method in PEERS.items()}
    for peer, (package, method) in OTHERS.items():
        there = importlib.util.find_spec(package) is not None
        row[peer] = psnr(method(known, factor), original, BORDER) if there else None
    ours = interpolate(known, factor)
    row["without_self_test"] = psnr(interpolate(known, factor, Options(self_test=False)), original, BORDER)
    row |= {"ours": psnr(ours, original, BORDER), "ours_ssim": ssim(ours, original, BORDER)}
    row["bicubic_ssim"] = ssim(interpolate_with_kernel(known, factor), original, BORDER)
    row["known_pixels_kept"] = bool((ours[::factor, ::factor] == known).all())
    return {**row, "process_gib": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 2**20}


def ablate(ledger: Ledger, images: Mapping[str, Image]) -> None:
    """Mean improvement by each term of the model at x2, in dB."""
    pairs = [decimate(images[name], 2) for name in ABLATED]

    def mean_psnr(options: Options) -> float:
        return float(np.mean([psnr(interpolate(known, 2, options), original, BORDER) for original, known in pairs]))

    def worth(option: str) -> Row:
        on = getattr(Options(), option)
        change = mean_psnr(override(Options(), {option: not on})) - usual
        earned = -change if on else change
        verdict = "earns its place" if earned >= 0.05 else "worth less than 0.05 dB: useless here"
        return {"default": on, "worth_db": earned, "verdict": verdict}

    usual = ledger.once({"part": "model as it is"}, lambda: {"psnr": mean_psnr(Options())}, needed=True)["psnr"]
    for label, option in TERMS.items():
        ledger.once({"part": "ablation", "term": label}, partial(worth, option))


def collect_moments(images: Iterable[Image]) -> torch.Tensor:
    """The statistics of these images' patches, from which a prior is made."""
    total = torch.zeros(CLASSES, 37, 37)
    for image in images:
        pixels = torch.from_numpy(image.astype(np.float32))[None, None]
        total += sum_moments(torch.nn.functional.unfold(pixels, 6, stride=2)[0].T)
    return total


def measure_speed(ledger: Ledger, images: Mapping[str, Image], turns: int) -> None:
    """The least CPU time for each megapixel of the input, and the PSNR: for each factor, and for two options."""
    prior = Prior.from_moments(collect_moments(image for name, image in images.items() if name not in TIMED))
    setups = {f"x{factor}": partial(interpolate, factor=factor) for factor in (2, 3, 4)} | {
        "x2 with a prior": partial(interpolate, factor=2, prior=prior),
        "x2 with weighted encoding": partial(interpolate, factor=2, options=Options(reweight=True)),
    }

    def measure(method: partial[Image], image: Image) -> Row:
        original, known = decimate(image, method.keywords["factor"])
        method(known[:16, :16])  # torch's first calls are slow
        times_s = []
        for _ in range(turns):
            began_s = time.process_time()
            result = method(known)
            times_s.append(time.process_time() - began_s)
        s_per_mp = 1e6 * min(times_s) / known.size
        return {"pixels": known.size, "s_per_mp": s_per_mp, "psnr": psnr(result, original, BORDER)}

    for name, (setup, method) in product(TIMED, setups.items()):
        ledger.once({"part": "speed", "image": name, "setup": setup}, partial(measure, method, images[name]))


def lca(ledger: Ledger, image: Image, train: Iterable[Image], chip: Chip) -> None:
    """Codes in global dictionaries, in closed form and from the core group: PSNR at x2, and energy of a patch."""
    total = collect_moments(train)
    original, known = decimate(image, 2)

    def coded(coder: Coder) -> Row:
        prior = Prior.from_moments(total, coder, everywhere=True)
        value = psnr(interpolate(known, 2, prior=prior), original, BORDER)
        energy = coder.model_cost(chip).energy_j / coder.patches if isinstance(coder, LcaCoder) else None
        return {"psnr": value, "modelled_j_per_patch": energy, "chip": chip.name}

    coders: dict[str, Coder] = {
        "closed form": encode_closed_form,
        "analogue LCA": LcaCoder("analogue"),
        "spiking LCA": LcaCoder("spiking"),
    }
    for name, coder in coders.items():
        ledger.once({"part": "lca", "coder": name}, partial(coded, coder))


def check_speed(rows: list[Row]) -> list[dict[str, Any]]:
    """The targets of the timed images."""
    kept = []
    for row in (row for row in rows if row.get("setup") == "x2"):
        kept.append(must(f"x2: {row['image']}, CPU s for each megapixel", row["s_per_mp"], "<=", 16.0))
        kept.append(must(f"x2: {row['image']}, dB", row["psnr"], ">=", TIMED[row["image"]]))
    return kept


def check_targets(rows: list[Row], *, quick: bool) -> list[dict[str, Any]]:
    """The targets."""
    kept = check_speed(rows)
    psnrs = [row for row in rows if row["part"] == "psnr"]
    off = max(abs(row["bicubic"] - BICUBIC[row["image"], row["factor"]]) for row in psnrs)
    kept.append(must("largest difference of bicubic from an independent measurement, dB", off, "<=", 0.02))
    for factor, least in ((2, 0.9), (3, 0.6)):
        gains = [row["ours"] - row["bicubic"] for row in psnrs if row["factor"] == factor]
        if gains and not quick:
            kept.append(must(f"x{factor}: mean gain over bicubic, dB", float(np.mean(gains)), ">=", least))
        if gains:
            kept.append(must(f"x{factor}: least gain over bicubic, dB", min(gains), ">=", -0.05))
    for row in psnrs:
        if row["factor"] == 2 and row["image"] in LEVELS:
            kept.append(must(f"x2: {row['image']}, dB", row["ours"], ">=", LEVELS[row["image"]]))
    kept.append(
        must("images with known pixels kept", float(np.mean([r["known_pixels_kept"] for r in psnrs])), "==", 1.0)
    )
    coded = [row["psnr"] for row in rows if row["part"] == "lca"]
    kept.append(must("LCA from closed form, dB", max(abs(v - coded[0]) for v in coded), "<=", 0.1))
    kept.append(must("largest memory of the process, GiB", max(row["process_gib"] for row in psnrs), "<=", 1.0))
    return kept


def _installed() -> list[str]:
    names = {"cv2": "opencv-python-headless", "skimage": "scikit-image"}
    return [name for package, name in names.items() if importlib.util.find_spec(package)]


def main(options: argparse.Namespace) -> None:
    """Run the benchmark and print the rows."""
    torch.set_num_threads(1)
    images = load(options.images)
    quick = {name: images[name] for name in ("leaves", "house")}
    ledger = Ledger.open(options.keep)
    measure_speed(ledger, images, 1 if options.quick else 3)
    if options.only_speed:
        finish("interpolation", options, [0], ledger.rows, check_speed(ledger.rows))
        return
    for factor in (2,) if options.quick else (2, 3):
        for name, image in (quick if options.quick else images).items():
            key = {"part": "psnr", "image": name, "factor": factor}
            ledger.once(key, partial(compare, image, factor))
    if not options.quick:
        ablate(ledger, images)
    train = [image for name, image in images.items() if name not in quick]
    house = images["house"][64:192, 64:192] if options.quick else images["house"]
    lca(ledger, house, train, Chip.load("core20_28nm"))
    rows = ledger.rows
    finish("interpolation", options, [0], rows, check_targets(rows, quick=options.quick), ["scipy", *_installed()])


if __name__ == "__main__":
    command = make_parser(__doc__)
    data = data_folder()
    command.add_argument("--images", type=Path, default=data / "sr" / "InterpClassic", help="folder of the images")
    command.add_argument("--only-speed", action="store_true", help="measure only the time and PSNR of two images")
    main(command.parse_args())
