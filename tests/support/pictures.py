"""Folders of small pictures, made on the spot, for workers that train on data of their own."""

from __future__ import annotations

import io
from pathlib import Path

import numpy as np
from PIL import Image

COLOURS = {"blue": (40, 60, 220), "green": (40, 200, 60), "red": (220, 40, 40), "white": (240, 240, 240)}


def pictures(folder: Path, classes: str, each: int, seed: int = 0) -> Path:
    """Noisy pictures, each class with a colour."""
    rng = np.random.default_rng(seed)
    for name in classes.split():
        (folder / name).mkdir(parents=True, exist_ok=True)
        for number in range(each):
            pixels = np.clip(rng.normal(COLOURS[name], 30, (24, 24, 3)), 0, 255).astype(np.uint8)
            Image.fromarray(pixels).save(folder / name / f"{seed}-{number:03}.png")
    return folder


def parts(folder: Path, *classes: str) -> Path:
    """A folder for each worker of a federation on one machine: ever more pictures of these classes."""
    for number, its in enumerate(classes):
        pictures(folder / f"worker-{number}", its, 20 + 5 * number, seed=number)
    return folder


def read_pixels(png: bytes) -> tuple[str, tuple[int, int], bytes]:
    """An image without its metadata. The file of `upscale` also records its original and its model."""
    with Image.open(io.BytesIO(png)) as image:
        return image.mode, image.size, image.tobytes()
