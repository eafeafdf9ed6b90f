"""The setting `backbone`: finds or downloads the weights of IMDN, and opens their conversion."""

from __future__ import annotations

import hashlib
import http.client
import io
import logging
import os
import urllib.error
import urllib.request

import torch
from safetensors import SafetensorError
from safetensors.torch import load
from torch import Tensor

from neurofed.storage.folders import expand_home
from workloads.backbones import blame_setting
from workloads.pretrained import frozen
from workloads.super_resolution.common.pretrained import IMDN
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
_MAX_BYTES, _TIMEOUT_S = 64 << 20, 30.0
_LOG = logging.getLogger(__name__)


def plan_backbone(settings: Settings) -> frozen.Recipe:
    """Find the source. Only the aggregator does this. Nothing is downloaded if the cache has the conversion.

    Raises:
        ConfigError: if there is no such file. The recipe raises it if it cannot be downloaded or converted.
    """
    name = settings.backbone
    with blame_setting("backbone"):
        content = None if name == IMDN else _read_file(name)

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
    if hashlib.sha256(content).hexdigest() == SHA256:  # a checkpoint is a pickle, so only the known one is opened
        return dict(torch.load(io.BytesIO(content), map_location="cpu", weights_only=True))
    try:
        return {key: tensor.float() for key, tensor in load(content).items()}
    except (SafetensorError, KeyError):
        raise ValueError(
            f"{name} is neither the published imdn_baseline.pth (SHA-256 {SHA256}) nor a safetensors file: download "
            "it again, or save your own weights with safetensors.torch.save_file"
        ) from None


def _read_file(name: str) -> bytes:
    path = expand_home(name)
    try:
        if not path.is_file():
            raise ValueError(f"there is no file {name}: give the path of imdn_baseline.pth, or {IMDN} to download it")
        if (size_bytes := path.stat().st_size) > _MAX_BYTES:
            raise ValueError(f"{name}: expected IMDN in at most {_MAX_BYTES >> 20} MiB, got {size_bytes >> 20} MiB")
        return path.read_bytes()
    except OSError as error:
        raise ValueError(f"cannot read {name}: {error.strerror}") from None


def _download() -> bytes:
    advice = "fetch it on another machine, copy it here, and give the file's path instead of the name"
    url = os.environ.get("NEUROFED_IMDN_URL") or URL
    _LOG.info("downloading %s", url)
    try:
        with urllib.request.urlopen(url, timeout=_TIMEOUT_S) as response:  # noqa: S310 (only the owner sets it)
            content: bytes = response.read(_MAX_BYTES)
    except (OSError, ValueError, http.client.HTTPException) as error:
        if isinstance(error, urllib.error.HTTPError):
            error.close()
        raise ValueError(f"cannot download {url} ({getattr(error, 'reason', error)}): {advice}") from None
    if (digest := hashlib.sha256(content).hexdigest()) != SHA256:
        raise ValueError(f"expected the SHA-256 {SHA256} of {url}, got {digest}: try again, or {advice}")
    return content
