"""The setting `backbone`: finds or downloads the weights of Real-ESRGAN, and opens their conversion.

Its authors publish two files, one that removes much noise and one that removes little. Their command uses the mean.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping
from pathlib import Path

import torch
from torch import Tensor

from neurofed.storage.folders import expand_home
from workloads.backbones import blame_setting
from workloads.pretrained import frozen
from workloads.super_resolution.common import published
from workloads.super_resolution.esrgan.conversion import check_source, convert_esrgan
from workloads.super_resolution.esrgan.model import SpikingEsrgan, load_esrgan
from workloads.super_resolution.settings import REAL_ESRGAN, Settings

VERSION = 1
"""Raised whenever the same source gives another file, so that caches of conversions are renewed."""
URL = "https://github.com/xinntao/Real-ESRGAN/releases/download/v0.2.5.0"
CHECKPOINTS = {
    "realesr-general-x4v3.pth": "8dc7edb9ac80ccdc30c3a5dca6616509367f05fbc184ad95b731f05bece96292",
    "realesr-general-wdn-x4v3.pth": "1641f8c4464b9f097c9fdda5589273713f67cf59f3d909e0bd688f0cee269dca",
}
"""The SHA-256 of each published file."""
_ADVICE = f"give a folder with {' and '.join(CHECKPOINTS)}, or {REAL_ESRGAN} to download them"


def plan_backbone(settings: Settings) -> frozen.Recipe:
    """Find the source. Only the aggregator does this. Nothing is downloaded if the cache has the conversion.

    Raises:
        ConfigError: if there is no such file. The recipe raises it if it cannot be downloaded or converted.
    """
    with blame_setting("backbone"):
        files = {} if settings.backbone == REAL_ESRGAN else read_files(expand_home(settings.backbone))

    def convert() -> bytes:
        with blame_setting("backbone"):
            return convert_esrgan(average_files(files or _download()))

    digests = [hashlib.sha256(content).hexdigest() for content in files.values()] or CHECKPOINTS.values()
    return frozen.Recipe(f"{'+'.join(digests)}/v{VERSION}", convert)


def open_backbone(settings: Settings) -> SpikingEsrgan:
    """The converted network. Errors are those of `frozen.read`."""
    with blame_setting("backbone"):
        return load_esrgan(frozen.read(settings, "backbone"))


def read_files(path: Path) -> dict[str, bytes]:
    """One file, or the two of a folder, by name. There they may also be safetensors. Raises a `ValueError`."""
    paths = [path]
    if path.is_dir():
        copies = {path / name: (path / name).with_suffix(".safetensors") for name in CHECKPOINTS}
        paths = [copy if copy.is_file() and not file.is_file() else file for file, copy in copies.items()]
    return {file.name: published.read_file(file, _ADVICE) for file in paths}


def average_files(files: Mapping[str, bytes]) -> dict[str, Tensor]:
    """The mean of the networks in these files. Raises a `ValueError` if they are not of one Real-ESRGAN."""
    sources = [published.load_tensors(content, name, CHECKPOINTS) for name, content in files.items()]
    for source in sources:
        check_source(source)
    if len({(len(source), len(source["body.0.bias"])) for source in sources}) > 1:
        raise ValueError(f"{' and '.join(files)} are networks of different sizes: name one of them")
    return {key: torch.stack([source[key].float() for source in sources]).mean(0) for key in sources[0]}


def _download() -> dict[str, bytes]:
    folder = (os.environ.get("NEUROFED_REALESRGAN_URL") or URL).rstrip("/")
    instead = f"the folder with both {' and '.join(CHECKPOINTS)}"
    return {name: published.download(f"{folder}/{name}", sha256, instead) for name, sha256 in CHECKPOINTS.items()}
