"""State files with tensors and JSON data, for checkpoints and workers' states. They are written atomically.

The format is safetensors. The header has the JSON data, and a checksum of data and tensors to find damage. There is no
pickle, because a state file may come from an untrusted source.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
import safetensors

from neuro_engine.nesting import parse_json
from neurofed.errors import DataError
from neurofed.storage.files import write_atomically
from neurofed.transport.buffers import Checksum

Array = npt.NDArray[Any]

_DTYPES = {
    "float64": "F64", "float32": "F32", "float16": "F16", "bfloat16": "BF16", "bool": "BOOL",
    "int64": "I64", "int32": "I32", "int16": "I16", "int8": "I8",
    "uint64": "U64", "uint32": "U32", "uint16": "U16", "uint8": "U8",
}  # fmt: skip
"""Names of types in the format."""
_ALIGNMENT = 8


def write(path: Path, arrays: Mapping[str, Array], facts: Mapping[str, Any]) -> None:
    """Write a state file. An existing one is replaced atomically.

    Args:
        path: the file.
        arrays: tensors by name.
        facts: data for JSON.

    Raises:
        StorageError: if the file cannot be written; the old file is kept.
    """
    ordered = sorted(arrays, key=lambda name: (-arrays[name].itemsize, name))  # so that each is aligned to its type
    rows = {name: np.asarray(arrays[name], arrays[name].dtype.newbyteorder("<"), order="C") for name in ordered}
    text, order = json.dumps(facts, sort_keys=True), json.dumps(list(arrays))
    header = _build_header(rows, {"facts": text, "order": order, "xxh3_128": _compute_checksum(text + order, rows)})
    write_atomically(path, [header, *(row.reshape(-1).view(np.uint8).data for row in rows.values())])


def _build_header(arrays: Mapping[str, Array], metadata: Mapping[str, str]) -> bytes:
    """The header of a safetensors file, before the bytes of the tensors.

    The `save` of the safetensors package copies all tensors twice, which would need much memory. Its `save_file` does
    not distinguish a full disk from other errors.
    """
    entries: dict[str, Any] = {"__metadata__": metadata}
    offset = 0
    for name, array in arrays.items():
        stop = offset + array.nbytes
        entries[name] = {"dtype": _DTYPES[array.dtype.name], "shape": array.shape, "data_offsets": [offset, stop]}
        offset = stop
    text = json.dumps(entries).encode()
    text += b" " * (-len(text) % _ALIGNMENT)
    return len(text).to_bytes(8, "little") + text


def read(path: Path) -> tuple[dict[str, Array], dict[str, Any]]:
    """Read the tensors, in their original order, and the JSON data of a state file.

    Raises:
        DataError: if the file does not exist or is damaged.
    """
    try:
        with safetensors.safe_open(os.fspath(path), framework="numpy") as file:
            header = file.metadata() or {}
            order = parse_json(header["order"])
            arrays = {name: file.get_tensor(name) for name in order}
            whole = len(arrays) == len(file.keys())
        if not whole or _compute_checksum(header["facts"] + header["order"], arrays) != header["xxh3_128"]:
            raise ValueError("the checksum is wrong")
        return arrays, parse_json(header["facts"])
    except (OSError, ValueError, KeyError, TypeError, safetensors.SafetensorError) as error:
        raise DataError(f"the state file {path} is missing or damaged: {error}") from error


def read_facts_text(path: Path) -> str:
    """The JSON data of a state file as text, without reading or checking its tensors. Empty for any other file."""
    try:
        with safetensors.safe_open(os.fspath(path), framework="numpy") as file:
            return str((file.metadata() or {}).get("facts", ""))
    except (OSError, safetensors.SafetensorError):
        return ""


def read_names(path: Path) -> list[str]:
    """The names of a state file's tensors, without reading or checking these. Empty for a damaged file."""
    try:
        with safetensors.safe_open(os.fspath(path), framework="numpy") as file:
            return list(file.keys())
    except (OSError, safetensors.SafetensorError):
        return []


def is_state_file(path: Path) -> bool:
    """Whether a file has the header of one. Model files do, and the weights of other programs do not."""
    return bool(read_facts_text(path))


def _compute_checksum(facts: str, arrays: Mapping[str, Array]) -> str:
    """The checksum of the data and tensors of a state file, in hexadecimal."""
    checksum = Checksum(facts.encode())
    for name in sorted(arrays):
        array = arrays[name]
        checksum.update(f"\n{name}\n{array.dtype.str}\n{array.shape}\n".encode())
        checksum.update(np.ascontiguousarray(array).data if array.size else b"")
    return checksum.hexdigest()
