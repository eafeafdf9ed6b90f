"""CIFAR-10 (JPEG) of `NEUROFED_DATA` as tensors."""

from __future__ import annotations

import tarfile
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from PIL import Image
from sklearn.datasets import load_digits
from torch import Tensor

from benchmarks.common import cifar10_archive


class Images(NamedTuple):
    """Pictures (N, 3, 32, 32) uint8 and their classes, in a fixed random order."""

    pixels: Tensor
    labels: Tensor

    def batch(self, chosen: Tensor) -> tuple[Tensor, Tensor]:
        """Some pictures, with a mean near 0 and a deviation near 1, and their classes."""
        return (self.pixels[chosen] - 120.0) / 64.0, self.labels[chosen]


def load(quick: bool) -> tuple[str, Images, Images]:
    """The data's name, the training images and the test images. With `quick`, enlarged digits stand in."""
    if quick:
        digits = load_digits()
        pixels = torch.tensor(np.kron(digits.images[:, None] * 15, np.ones((1, 3, 4, 4)))).byte()
        labels = torch.tensor(digits.target)
        return "digits", Images(pixels[:640], labels[:640]), Images(pixels[-100:], labels[-100:])
    archive = cifar10_archive()
    if not archive.is_file():
        raise SystemExit(f"there is no {archive}: set NEUROFED_DATA, or use --quick")
    found = {}
    with tarfile.open(archive) as tar:
        for member in tar:
            if member.name.endswith(".jpg") and (file := tar.extractfile(member)):
                found[Path(member.name).parts[-3:]] = np.asarray(Image.open(file).convert("RGB"))
    classes = sorted({name for _, name, _ in found})

    def part(split: str) -> Images:
        keys = sorted(key for key in found if key[0] == split)
        keys = [keys[n] for n in np.random.default_rng(0).permutation(len(keys))]
        pixels = torch.from_numpy(np.stack([found[key] for key in keys])).permute(0, 3, 1, 2)
        return Images(pixels, torch.tensor([classes.index(name) for _, name, _ in keys]))

    return "CIFAR-10 (JPEG)", part("train"), part("test")
