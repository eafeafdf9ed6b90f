"""Downloads and reads the weights of published networks. Each function raises a `ValueError` that says what to do."""

from __future__ import annotations

import hashlib
import http.client
import io
import urllib.error
import urllib.request
from collections.abc import Mapping
from pathlib import Path

import torch
from safetensors import SafetensorError
from safetensors.torch import load
from torch import Tensor

from neuro_engine.models.pretrained.downloads import announce_download

_MAX_BYTES, _TIMEOUT_S = 64 << 20, 30.0
_CHECKPOINT_STARTS = (b"PK\x03\x04", b"\x80\x02\x8a\x0a")
"""Of a ZIP archive, and of torch's older format."""
_WEIGHT_KEYS = ("params_ema", "params", "state_dict")
_SAFE_TORCH = "2.10"
"""Earlier restricted loaders have a known hole (CVE-2026-24747)."""


def download(url: str, sha256: str, instead: str) -> bytes:
    """The content of an address, if it has this digest. `instead` is what a user without access can give."""
    advice = f"fetch it on another machine, copy it here, and give {instead} instead of the name"
    try:
        with urllib.request.urlopen(url, timeout=_TIMEOUT_S) as response:  # noqa: S310 (only the owner sets it)
            size = response.headers.get("Content-Length", "")
            announce_download(url.rpartition("/")[2], min(int(size), _MAX_BYTES) if size.isdecimal() else 0)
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
    """The tensors of a safetensors file or of torch's checkpoint. `checkpoints` has the digests of published ones."""
    if is_checkpoint(content):
        return _load_checkpoint(content, name, is_published=hashlib.sha256(content).hexdigest() in checkpoints.values())
    try:
        return {key: tensor.float() for key, tensor in load(content).items()}
    except (SafetensorError, KeyError):
        raise ValueError(
            f"{name} is neither a safetensors file nor a checkpoint of torch (.pth): get the network in one of these "
            "formats, or copy it again if it is damaged"
        ) from None


def is_checkpoint(content: bytes) -> bool:
    """Whether a file begins as those of `torch.save` do."""
    return content.startswith(_CHECKPOINT_STARTS)


def _load_checkpoint(content: bytes, name: str, *, is_published: bool) -> dict[str, Tensor]:
    """A checkpoint is a pickle. Torch's restricted loader builds only tensors and plain containers from it."""
    advice = "save its weights with safetensors.torch.save_file"
    if not is_published and torch.__version__ < _SAFE_TORCH:
        raise ValueError(f"{name}: torch before {_SAFE_TORCH} cannot open a checkpoint safely: update it, or {advice}")
    try:
        stored = torch.load(io.BytesIO(content), map_location="cpu", weights_only=True)
    except Exception:
        raise ValueError(f"{name} is damaged, or has more than tensors, and no code is run from it: {advice}") from None
    if isinstance(stored, Mapping):
        stored = next((stored[key] for key in _WEIGHT_KEYS if key in stored), stored)
    if not isinstance(stored, Mapping) or not all(map(_is_plain_tensor, stored.values())):
        raise ValueError(f"{name} is not a network's state_dict: {advice}")
    if (values := sum(tensor.numel() for tensor in stored.values())) > _MAX_BYTES:  # a view can repeat one value
        raise ValueError(f"{name}: expected at most {_MAX_BYTES:,} weights, got {values:,}")
    return {str(key).removeprefix("module."): tensor.detach().float() for key, tensor in stored.items()}


def _is_plain_tensor(value: object) -> bool:
    return isinstance(value, Tensor) and value.layout == torch.strided and value.is_cpu and not value.is_quantized


def check_shapes(tensors: Mapping[str, Tensor], shapes: Mapping[str, tuple[int, ...]], network: str, file: str) -> None:
    """Require exactly the tensors of a `network` for a factor of 4. `file` is the published one."""
    for key in (*shapes, *tensors):
        found = tuple(tensors[key].shape) if key in tensors else None
        if found != shapes.get(key):
            problem = "is missing" if found is None else f"has the unexpected shape {found}"
            raise ValueError(f"expected {network} for a factor of 4, but the tensor {key[:80]!r} {problem}: use {file}")
