"""The setting `backbone`: finds or downloads the weights of IMDN, and opens their conversion."""

from __future__ import annotations

import hashlib
import os

from torch import Tensor

from neurofed.storage.folders import expand_home
from workloads.backbones import blame_setting
from workloads.pretrained import frozen
from workloads.super_resolution.common import published
from workloads.super_resolution.common.pretrained import IMDN, IMDN_CHECKPOINT
from workloads.super_resolution.integer.conversion import convert_imdn
from workloads.super_resolution.integer.imdn import SpikingImdn, load_imdn
from workloads.super_resolution.settings import Settings

VERSION = 1
"""Raised whenever the same source gives another file, so that caches of conversions are renewed."""
URL = (
    "https://raw.githubusercontent.com/ofsoundof/NTIRE2022_ESR/e95ba4a4916bb13d6348f7ee172827e2452e8a31/"
    "model_zoo/imdn_baseline.pth"
)
SHA256 = "115b4cc557eba9daaf1a6543c4858014c7e2a410655aafef7c8348ae54acc203"


def plan_backbone(settings: Settings) -> frozen.Recipe:
    """Find the source. Only the aggregator does this. Nothing is downloaded if the cache has the conversion.

    Raises:
        ConfigError: if there is no such file. The recipe raises it if it cannot be downloaded or converted.
    """
    name, advice = settings.backbone, f"give the path of {IMDN_CHECKPOINT}, or {IMDN} to download it"
    with blame_setting("backbone"):
        content = None if name == IMDN else published.read_file(expand_home(name), advice)

    def convert() -> bytes:
        with blame_setting("backbone"):
            return convert_imdn(load_tensors(_download() if content is None else content, name))

    digest = SHA256 if content is None else hashlib.sha256(content).hexdigest()
    return frozen.Recipe(f"{digest}/v{VERSION}", convert)


def open_backbone(settings: Settings) -> SpikingImdn:
    """The converted network. Errors are those of `frozen.read`."""
    with blame_setting("backbone"):
        return load_imdn(frozen.read(settings, "backbone"))


def load_tensors(content: bytes, name: str) -> dict[str, Tensor]:
    """The tensors of a safetensors file, or of the published checkpoint. Raises a `ValueError` for any other file."""
    return published.load_tensors(content, name, {IMDN_CHECKPOINT: SHA256})


def _download() -> bytes:
    return published.download(os.environ.get("NEUROFED_IMDN_URL") or URL, SHA256, "the file's path")
