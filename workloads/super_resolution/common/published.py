"""Downloads and reads the weights of published networks. Each function raises a `ValueError` that says what to do."""

from __future__ import annotations

import hashlib
import http.client
import io
import logging
import urllib.error
import urllib.request
from collections.abc import Mapping
from pathlib import Path

import torch
from safetensors import SafetensorError
from safetensors.torch import load
from torch import Tensor

_MAX_BYTES, _TIMEOUT_S = 64 << 20, 30.0
_LOG = logging.getLogger(__name__)


def download(url: str, sha256: str, instead: str) -> bytes:
    """The content of an address, if it has this digest. `instead` is what a user without access can give."""
    advice = f"fetch it on another machine, copy it here, and give {instead} instead of the name"
    _LOG.info("downloading %s", url)
    try:
        with urllib.request.urlopen(url, timeout=_TIMEOUT_S) as response:  # noqa: S310 (only the owner sets it)
            content: bytes = response.read(_MAX_BYTES)
    except (OSError, ValueError, http.client.HTTPException) as error:
        if isinstance(error, urllib.error.HTTPError):
            error.close()
        raise ValueError(f"cannot download {url} ({getattr(error, 'reason', error)}): {advice}") from None
    if (digest := hashlib.sha256(content).hexdigest()) != sha256:
        raise ValueError(f"expected the SHA-256 {sha256} of {url}, got {digest}: try again, or {advice}")
    return content


def read_file(path: Path, advice: str) -> bytes:
    """The content of a file of weights. `advice` is for a missing one."""
    try:
        if not path.is_file():
            raise ValueError(f"there is no file {path}: {advice}")
        if (size_bytes := path.stat().st_size) > _MAX_BYTES:
            raise ValueError(f"{path}: expected weights of at most {_MAX_BYTES >> 20} MiB, got {size_bytes >> 20} MiB")
        return path.read_bytes()
    except OSError as error:
        raise ValueError(f"cannot read {path}: {error.strerror}") from None


def load_tensors(content: bytes, name: str, checkpoints: Mapping[str, str]) -> dict[str, Tensor]:
    """The tensors of a safetensors file, or of one of the published `checkpoints`, which are digests by file name."""
    if hashlib.sha256(content).hexdigest() in checkpoints.values():  # a checkpoint is a pickle, so others stay closed
        stored = torch.load(io.BytesIO(content), map_location="cpu", weights_only=True)
        return dict(stored.get("params", stored))
    try:
        return {key: tensor.float() for key, tensor in load(content).items()}
    except (SafetensorError, KeyError):
        known = " or ".join(f"{file} (SHA-256 {sha256})" for file, sha256 in checkpoints.items())
        raise ValueError(
            f"{name} is neither the published {known} nor a safetensors file: download it again, or save your own "
            "weights with safetensors.torch.save_file"
        ) from None


def check_shapes(tensors: Mapping[str, Tensor], shapes: Mapping[str, tuple[int, ...]], network: str, file: str) -> None:
    """Require exactly the tensors of a `network` for a factor of 4. `file` is the published one."""
    for key in (*shapes, *tensors):
        found = tuple(tensors[key].shape) if key in tensors else None
        if found != shapes.get(key):
            problem = "is missing" if found is None else f"has the unexpected shape {found}"
            raise ValueError(f"expected {network} for a factor of 4, but the tensor {key[:80]!r} {problem}: use {file}")
