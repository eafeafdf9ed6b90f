"""Numbers, text and tensors, also in lists and dicts, as two arrays that a state file can hold. Nothing is pickled."""

from __future__ import annotations

import json
from collections import OrderedDict
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch import Tensor

from neuro_engine.nesting import parse_json, require_shallow_json
from neurofed.transport.tensors import Array

_LAYOUT, _BYTES = "attributes/layout", "attributes/bytes"
"""JSON with the plain values, and the bytes of all arrays: a checkpoint limits the number and types of tensors."""
_SEQUENCES = {kind.__name__: kind for kind in (list, tuple, set)}
_MAPPINGS = {kind.__name__: kind for kind in (dict, OrderedDict)}
STORABLE = "numbers, text and tensors, also in lists and dicts"


class NotStorableError(Exception):
    """A value has a type that cannot be stored. The text names both."""


def pack_values(values: Mapping[str, Any]) -> dict[str, Array]:
    """Values by name as arrays. Raises `NotStorableError` for a value of another type."""
    data, encoded = bytearray(), {}
    for name, value in values.items():
        try:
            encoded[name] = _encode(value, data)
            require_shallow_json(json.dumps({"values": {name: encoded[name]}}).encode())  # or it could not be read
        except (ValueError, RecursionError):
            raise NotStorableError(f"{name!r} holds lists or dicts that are nested too deeply") from None
        except NotStorableError as error:
            raise NotStorableError(f"{name!r} holds a value of the type {error}") from None
    return _join({"values": encoded}, data)


def pack_problem(text: str) -> dict[str, Array]:
    """Arrays without values, which only say why there are none."""
    return _join({"problem": text}, bytearray())


def unpack_values(arrays: Mapping[str, Array]) -> dict[str, Any]:
    """The inverse of `pack_values`. Empty without its arrays."""
    return {name: _decode(encoded, arrays) for name, encoded in _read_layout(arrays).get("values", {}).items()}


def unpack_problem(arrays: Mapping[str, Array]) -> str:
    """The text of `pack_problem`; empty for other arrays."""
    return str(_read_layout(arrays).get("problem", ""))


def _join(layout: Mapping[str, Any], data: bytearray) -> dict[str, Array]:
    return {_BYTES: np.frombuffer(data, np.uint8), _LAYOUT: np.frombuffer(json.dumps(layout).encode(), np.uint8)}


def _read_layout(arrays: Mapping[str, Array]) -> dict[str, Any]:
    return dict(parse_json(arrays[_LAYOUT].tobytes())) if _LAYOUT in arrays else {}


def _encode(value: Any, data: bytearray) -> Any:
    kind = type(value)
    if value is None or kind in (bool, int, float, str):
        return value
    if kind in _SEQUENCES.values():
        return [kind.__name__, [_encode(item, data) for item in value]]
    if kind in _MAPPINGS.values():
        return [kind.__name__, [[_encode(key, data), _encode(item, data)] for key, item in value.items()]]
    if kind is Tensor and not value.requires_grad and value.is_cpu and value.dtype != torch.bfloat16:
        form, array = "tensor", value.numpy()
    elif (kind is np.ndarray or isinstance(value, np.generic)) and value.dtype.kind in "biuf":
        form, array = "array" if kind is np.ndarray else "scalar", np.asarray(value)
    else:
        raise NotStorableError(kind.__name__)
    start = len(data)
    data += array.tobytes()
    return [form, [start, len(data), array.dtype.name, array.shape]]


def _decode(encoded: Any, arrays: Mapping[str, Array]) -> Any:
    if not isinstance(encoded, list):
        return encoded
    form, content = encoded
    if form in _SEQUENCES:
        return _SEQUENCES[form](_decode(item, arrays) for item in content)
    if form in _MAPPINGS:
        return _MAPPINGS[form]((_decode(key, arrays), _decode(item, arrays)) for key, item in content)
    start, end, dtype, shape = content
    array = np.frombuffer(arrays[_BYTES][start:end].tobytes(), dtype).reshape(shape).copy()
    if form == "tensor":
        return torch.from_numpy(array)
    if form == "scalar":
        return array[()]
    return array
