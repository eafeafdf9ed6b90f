"""Images of special domains, divided among five workers: rendered text, blood cells, and pairs of a camera.

A domain is a folder with `parts/worker-N/{train,test}`, `validation` and `test`. Settings are chosen on `validation`.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path

import matplotlib
import numpy as np
from PIL import Image, ImageDraw, ImageFont
from scipy.signal import fftconvolve  # type: ignore[import-untyped]
from support.archives import extract_archive
from support.places import data_folder

from benchmarks.pictures.shipped import read_photos
from workloads.readers.images import to_bytes
from workloads.super_resolution.photos.degradation import blur_kernel, compress_jpeg
from workloads.super_resolution.photos.pages import draw_word
from workloads.super_resolution.photos.resize import resize

WORKERS = 5
_WORKER_FONTS = (
    ("DejaVuSans", "DejaVuSans-Bold"),
    ("DejaVuSerif", "DejaVuSerif-Italic"),
    ("DejaVuSansMono", "DejaVuSansMono-Oblique"),
    ("STIXGeneral", "STIXGeneralBolIta"),
    ("cmr10", "cmss10"),
)
_VALIDATION_FONTS = ("DejaVuSans-BoldOblique", "DejaVuSerif-BoldItalic", "DejaVuSansMono-Bold", "cmti10", "cmb10")
_TEST_FONTS = (
    *("DejaVuSans-Oblique", "DejaVuSerif-Bold", "DejaVuSansMono-BoldOblique"),
    *("STIXGeneralItalic", "STIXGeneralBol", "cmtt10"),
)
_PAGE_SIDE, _FONT_PIXELS = 256, (20, 36)
_TRAIN_IMAGES, _HELD_OUT_IMAGES = 20, 1
"""Of each worker."""


def write_text(folder: Path) -> None:
    """Pages of random words. Each worker has two font styles of its own; validation and test have others."""
    rng = np.random.default_rng(0)

    def write_pages(name: str, fonts: Sequence[str], count: int) -> None:
        (folder / name).mkdir(parents=True)
        for index in range(count):
            font = fonts[index % len(fonts)]
            _render_page(font, rng).save(folder / name / f"{font}-{index}.png")

    for worker, fonts in enumerate(_WORKER_FONTS):
        write_pages(f"parts/worker-{worker}/train", fonts, _TRAIN_IMAGES)
        write_pages(f"parts/worker-{worker}/test", fonts, _HELD_OUT_IMAGES)
    write_pages("validation", _VALIDATION_FONTS, 2 * len(_VALIDATION_FONTS))
    write_pages("test", _TEST_FONTS, 3 * len(_TEST_FONTS))


def _render_page(font_name: str, rng: np.random.Generator) -> Image.Image:
    pixels = int(rng.integers(*_FONT_PIXELS, endpoint=True))
    font = ImageFont.truetype(Path(matplotlib.get_data_path(), "fonts", "ttf", f"{font_name}.ttf"), pixels)
    paper, ink = (tuple(rng.integers(low, high, 3).tolist()) for low, high in ((225, 256), (0, 60)))
    page = Image.new("RGB", (_PAGE_SIDE, _PAGE_SIDE), paper)
    for top in range(0, _PAGE_SIDE, round(1.3 * pixels)):
        ImageDraw.Draw(page).text((2, top), " ".join(draw_word(rng) for _ in range(12)), ink, font)
    return page


def write_blood(folder: Path) -> None:
    """Microscope images of blood cells: 25 for each worker, with the one that it holds out."""
    _write_classes(folder, "blood", train_images=25 - _HELD_OUT_IMAGES, test_images=100)


def _write_classes(folder: Path, archive: str, train_images: int, test_images: int) -> None:
    extract_archive(data_folder() / "images" / f"{archive}.tar.gz", folder / "all")
    root = next((folder / "all").rglob("train")).parent

    def list_in_turn(split: str) -> list[Path]:
        kinds = [sorted(kind.iterdir()) for kind in sorted((root / split).iterdir())]
        return [file for files in zip(*kinds, strict=False) for file in files]

    def move(files: list[Path], name: str, count: int) -> None:
        (folder / name).mkdir(parents=True)
        for file in (files.pop() for _ in range(count)):
            file.rename(folder / name / f"{file.parent.name}-{file.name}")

    train = list_in_turn("train")
    move(train, "validation", 24)
    for worker in range(WORKERS):
        move(train, f"parts/worker-{worker}/train", train_images)
        move(train, f"parts/worker-{worker}/test", _HELD_OUT_IMAGES)
    move(list_in_turn("test"), "test", test_images)
    shutil.rmtree(folder / "all")


def write_camera_pairs(folder: Path) -> None:
    """BSD200 through a simulated camera: a slanted blur, noise of 2 grey levels, and JPEG of quality 90."""
    rng = np.random.default_rng(0)
    photos = read_photos()
    parts = {"validation": photos[-70:-50], "test": photos[-50:]}
    for worker in range(WORKERS):
        own = photos[worker : WORKERS * (_TRAIN_IMAGES + _HELD_OUT_IMAGES) : WORKERS]
        parts[f"parts/worker-{worker}/train"] = own[:_TRAIN_IMAGES]
        parts[f"parts/worker-{worker}/test"] = own[_TRAIN_IMAGES:]
    kernel = blur_kernel(13, 2.6, 1.4, 0.5)
    for name, members in parts.items():
        for index, photo in enumerate(members):
            rows, columns = (side // 4 for side in photo.shape[:2])
            large = photo[: 4 * rows, : 4 * columns]
            padded = np.pad(large, ((6, 6), (6, 6), (0, 0)), mode="reflect")
            blurred = resize(fftconvolve(padded, kernel[..., None], "valid", axes=(0, 1)), rows, columns)
            small = compress_jpeg(to_bytes(blurred + rng.normal(0, 2, blurred.shape)), 90)
            for side, image in (("HR", large), ("LR", small)):
                (folder / name / side).mkdir(parents=True, exist_ok=True)
                Image.fromarray(image).save(folder / name / side / f"{index}.png", compress_level=1)
