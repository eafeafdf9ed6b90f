"""The file of a teacher or an upscaler: binary16 weights, plain or packed without loss.

The low byte of a trained weight is noise, and its high byte has few frequent values. A packed file stores the two
apart, and the high bytes in a Huffman code. It is 8 % smaller than a plain file in a ZIP archive, such as a wheel.
"""

from __future__ import annotations

import json
import math
import zlib
from collections.abc import Mapping
from pathlib import Path

import torch
from safetensors import SafetensorError, safe_open
from safetensors.torch import save
from torch import Tensor

from neuro_engine.nesting import parse_json
from neurofed.storage.files import write_atomically

FAST_HEADER_KEY = "fast-network"
"""The entry of the header that marks a network with integer spikes."""
_SHAPES = "packed-shapes"


def write_weights(path: Path, weights: Mapping[str, Tensor], header: Mapping[str, str], *, packed: bool) -> None:
    """Write the file, completely or not at all. Raises `StorageError` if it cannot be written."""
    tensors = {name: tensor.detach().cpu().half().contiguous() for name, tensor in weights.items()}
    if packed:
        header = {**header, _SHAPES: json.dumps({name: list(tensor.shape) for name, tensor in tensors.items()})}
        values = torch.cat([tensor.flatten() for tensor in tensors.values()])
        low, high = values.view(torch.uint8).view(-1, 2).T.contiguous()
        coder = zlib.compressobj(strategy=zlib.Z_HUFFMAN_ONLY)
        tensors = {"low": low.clone(), "high": _to_tensor(coder.compress(high.numpy().tobytes()) + coder.flush())}
    write_atomically(path, save(tensors, dict(header)))


def read_weights(path: Path) -> tuple[dict[str, Tensor], dict[str, str]]:
    """The weights and the header of a file.

    Raises:
        SafetensorError: if it is no safetensors file.
        ValueError: if its packed weights are damaged.
    """
    with safe_open(path, framework="pt") as file:
        header, tensors = file.metadata() or {}, {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118
    if _SHAPES not in header:
        return tensors, header
    try:
        shapes = dict(parse_json(header[_SHAPES]))
        low = tensors["low"]
        high = zlib.decompressobj().decompress(tensors["high"].numpy().tobytes(), low.numel() + 1)
        values = torch.stack((low, _to_tensor(high)), dim=1).view(torch.float16).flatten()
        parts = values.split([math.prod(shape) for shape in shapes.values()])
        return {name: part.view(shape) for (name, shape), part in zip(shapes.items(), parts, strict=True)}, header
    except (zlib.error, RuntimeError, KeyError, TypeError) as error:
        raise ValueError(f"its packed weights are damaged: {error}") from None


def is_fast_network(path: Path) -> bool:
    """Whether `save_fast_network` wrote this file."""
    try:
        with safe_open(path, framework="pt") as file:
            return FAST_HEADER_KEY in (file.metadata() or {})
    except (SafetensorError, OSError):
        return False


def _to_tensor(data: bytes) -> Tensor:
    return torch.frombuffer(bytearray(data), dtype=torch.uint8)
