"""Real data for benchmarks: CIFAR-10 (JPEG) and N-MNIST from `NEUROFED_DATA`, and scikit-learn's digits."""

from __future__ import annotations

import gzip
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from PIL import Image
from sklearn.datasets import load_digits
from torch import Tensor

from support.archives import extract_archive
from support.places import data_folder


def cifar10_archive() -> Path:
    """Where CIFAR-10 is expected. The file may be missing."""
    return data_folder() / "cifar10/cifar10.tar.gz"


class LabelledImages(NamedTuple):
    """Pictures (N, 3, 32, 32) uint8 and their classes, in a fixed random order."""

    pixels: Tensor
    labels: Tensor

    def batch(self, chosen: Tensor) -> tuple[Tensor, Tensor]:
        """Some pictures, with a mean near 0 and a deviation near 1, and their classes."""
        return (self.pixels[chosen] - 120.0) / 64.0, self.labels[chosen]


def read_mnist(name: str, header_bytes: int) -> Tensor:
    """The bytes of a file of MNIST's test set, after its header."""
    path = data_folder() / "video" / "mnist_t10k" / f"t10k-{name}-ubyte.gz"
    if not path.is_file():
        raise SystemExit(f"there is no {path}: set NEUROFED_DATA, or use --quick")
    return torch.from_numpy(np.frombuffer(gzip.decompress(path.read_bytes()), np.uint8, offset=header_bytes).copy())


FOLDS = 5


def write_digits(folder: Path, classes: int = 10) -> Path:
    """Write scikit-learn's scans of digits as files. The last fifth goes to `test`. Returns the folder."""
    images, labels = load_digits(return_X_y=True)
    for index, (pixels, label) in enumerate(zip(images, labels, strict=True)):
        if label < classes:
            path = folder / ("train" if index < len(labels) * 4 // 5 else "test") / str(label) / f"{index:04}.png"
            path.parent.mkdir(parents=True, exist_ok=True)
            Image.fromarray((pixels.reshape(8, 8) * 15.9375).astype(np.uint8)).save(path)
    return folder


def write_cifar10(archive: Path, folder: Path, each: int, tests: int = 100) -> Path:
    """Write the first images of each class of CIFAR-10: `each` for training, `tests` for test. Returns the folder."""
    limits = {"train": each, "test": tests}
    taken: dict[Path, int] = {}
    with tarfile.open(archive) as tar:
        for member in tar:
            path = Path(member.name)
            split = path.parent.parent.name
            if member.isfile() and taken.get(path.parent, 0) < limits.get(split, 0):
                taken[path.parent] = taken.get(path.parent, 0) + 1
                target = folder / split / path.parent.name / path.name
                target.parent.mkdir(parents=True, exist_ok=True)
                content = tar.extractfile(member)
                assert content is not None
                target.write_bytes(content.read())
    return folder


def split_folder(folder: Path, target: Path, *options: str) -> Path:
    """Run `neurofed data split`. Returns the target."""
    command = [sys.executable, "-m", "neurofed", "data", "split", str(folder), str(target), *options]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return target


def split_with_links(folder: Path, target: Path, *options: str) -> Path:
    """`split_folder`, unless it is done. Symbolic links let splits share the caches."""
    if not target.exists():
        partial = target.with_name("partial")
        shutil.rmtree(partial, ignore_errors=True)
        originals = {path.stat().st_ino: path for path in folder.rglob("*") if path.is_file()}
        for file in list(split_folder(folder, partial, *options).rglob("*")):
            if original := originals.get(file.stat().st_ino):  # the parts have hard links
                file.unlink()
                file.symlink_to(original)
        partial.rename(target)
    return target


def unpack_photos(name: str, work: Path) -> Path:
    """Unpack a set into `work`, unless it is there. The set `digits` needs no archive."""
    folder, partial = work / name, work / "partial"
    if not folder.exists():
        shutil.rmtree(partial, ignore_errors=True)
        if name == "digits":
            for file in write_digits(partial, classes=4).glob("*/*/*[1-68-9].png"):
                file.unlink()
        elif (archive := data_folder() / f"images/{name}.tar.gz").is_file():
            extract_archive(archive, partial)
        else:
            raise SystemExit(f"there is no {archive}: set NEUROFED_DATA, or use --quick")
        (partial / name if (partial / name).is_dir() else partial).rename(folder)  # some archives have a top folder
    return folder
