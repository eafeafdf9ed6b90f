"""Sources of images: photos from installed packages, a folder, or generated dead leaves.

All images are (H, W, 3) with 8 bits. Grey images have three equal channels.
"""

from __future__ import annotations

import importlib.util
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

import numpy as np
import numpy.typing as npt

from neuro_engine.extras import install_command
from neurofed.errors import ConfigError, DataError
from workloads.data.private.folders import list_files, list_files_recursively
from workloads.data.private.pairs import has_pair_names, is_small_side
from workloads.data.synthetic.leaves import dead_leaves
from workloads.notices import warn_once
from workloads.readers.images import ENDINGS, read_image, to_bytes

Image = npt.NDArray[np.uint8]
Split = Literal["train", "test"]

PACKAGE_PHOTOS: dict[Split, tuple[tuple[str, str], ...]] = {
    "train": (
        ("skimage", "data/astronaut.png"),
        ("skimage", "data/brick.png"),
        ("skimage", "data/camera.png"),
        ("skimage", "data/coins.png"),
        ("skimage", "data/grass.png"),
        ("skimage", "data/gravel.png"),
        ("skimage", "data/hubble_deep_field.jpg"),
        ("skimage", "data/ihc.png"),
        ("skimage", "data/motorcycle_left.png"),
        ("skimage", "data/retina.jpg"),
        ("skimage", "data/rocket.jpg"),
        ("sklearn", "datasets/images/china.jpg"),
    ),
    "test": (
        ("skimage", "data/chelsea.png"),
        ("skimage", "data/coffee.png"),
        ("sklearn", "datasets/images/flower.jpg"),
    ),
}
"""Images in the packages scikit-image and scikit-learn, as (package, path). No scene is in both splits."""


def iter_package_photos(split: Split) -> Iterator[tuple[str, Image]]:
    """The photos of a split with their names, one by one.

    Raises:
        ConfigError: if a package with images, or the one that reads them, is not installed.
    """
    for package, path in PACKAGE_PHOTOS[split]:
        spec = importlib.util.find_spec(package)
        if spec is None or spec.origin is None:
            raise ConfigError(
                f"the package {package}, which contains the images, is not installed: "
                f"run {install_command('images')}, or use --set workload.data=leaves, which needs no packages"
            )
        yield Path(path).stem, read_image(Path(spec.origin).parent / path)


def iter_folder(path: Path) -> Iterator[tuple[str, Image]]:
    """The images of a folder with their names, sorted by name. Other files are left out as in `list_files`.

    Raises:
        ConfigError: if the folder does not exist or has no images.
    """
    files = list_files(path, ENDINGS) if path.is_dir() else []
    if not files:
        raise ConfigError(f"{path} is not a folder of images ({', '.join(ENDINGS)})")
    for file in _select_originals(path, files):
        yield file.stem, read_image(file)


def iter_folder_recursively(path: Path) -> Iterator[Image]:
    """The images of a folder and of all folders in it. Those that cannot be read are left out with a warning.

    Raises:
        ConfigError: if the folder does not exist or has no images.
    """
    files = list_files_recursively(path, ENDINGS)
    for file in _select_originals(path, files):
        try:
            yield read_image(file)
        except DataError as error:
            logging.getLogger(__name__).warning("left out %s", error)


def _select_originals(folder: Path, files: list[Path]) -> list[Path]:
    """The small images of pairs are no originals: they would spoil the training and the scores."""
    names = [file.relative_to(folder).as_posix() for file in files]
    if not has_pair_names(names):
        return files
    originals = [folder / name for name in names if not is_small_side(name)]
    warn_once(f"{folder}: left out the {len(files) - len(originals)} small images of pairs: only --data reads pairs")
    return originals


def generate_leaves(seed: int, index: int, size: int) -> Image:
    """Generate dead leaves in colour, (size, size, 3), from a grey image and two others that shift its colours."""
    rng = np.random.default_rng([seed, index])
    grey, warm, green = (dead_leaves(rng, size).astype(np.float64) for _ in range(3))
    tint = np.stack([warm - 128, green - 128, -(warm - 128) - (green - 128)], axis=-1)
    return to_bytes(grey[..., None] + 0.35 * tint)
