"""The attributes of a user's object as the memory of a rule, so that checkpoints have them. Nothing is pickled."""

from __future__ import annotations

import inspect
import json
from collections import OrderedDict
from typing import Any

import numpy as np
import torch
from torch import Tensor

from neurofed.errors import ConfigError
from server.aggregation.base import Memory

_LAYOUT, _BYTES = "attributes/layout", "attributes/bytes"
"""JSON with the plain values, and the bytes of all arrays: a checkpoint limits the number and types of tensors."""
_SEQUENCES = {kind.__name__: kind for kind in (list, tuple, set)}
_MAPPINGS = {kind.__name__: kind for kind in (dict, OrderedDict)}


class _NotStorableError(Exception):
    """A value has a type that no checkpoint holds."""


def store_attributes(owner: object) -> Memory:
    """The object's attributes, those of its class included. If one cannot be stored, the result has only the reason."""
    data = bytearray()
    layout: dict[str, Any] = {"values": {}}
    for name, value in _list_attributes(owner).items():
        try:
            layout["values"][name] = _encode(value, data)
        except _NotStorableError as error:
            data, layout = bytearray(), {"problem": f"its attribute {name!r} holds a value of the type {error}"}
            break
    return {_BYTES: np.frombuffer(data, np.uint8), _LAYOUT: np.frombuffer(json.dumps(layout).encode(), np.uint8)}


def require_stored(memory: Memory, name: str, advice: str) -> None:
    """Raise `ConfigError` if `store_attributes` could not store an object."""
    if problem := _read_layout(memory).get("problem"):
        raise ConfigError(
            f"resume: no checkpoint has the state of {name}, because {problem}; checkpoints hold numbers, text and "
            f"tensors, also in lists and dicts: {advice}"
        )


def restore_attributes(owner: object, memory: Memory) -> None:
    """Give the object the attributes that `store_attributes` has stored. An empty memory changes nothing."""
    for name, encoded in _read_layout(memory).get("values", {}).items():
        object.__setattr__(owner, name, _decode(encoded, memory))  # also for a frozen dataclass


def _read_layout(memory: Memory) -> dict[str, Any]:
    return dict(json.loads(memory[_LAYOUT].tobytes())) if _LAYOUT in memory else {}


def _list_attributes(owner: object) -> dict[str, Any]:
    """Methods, properties and other functions are code, which the script has."""
    found = {name: inspect.getattr_static(owner, name) for name in dir(owner) if not name.startswith(("__", "_abc_"))}
    return {
        name: getattr(owner, name)
        for name, value in found.items()
        if (inspect.ismemberdescriptor(value) and hasattr(owner, name))
        or not (inspect.isroutine(value) or inspect.isdatadescriptor(value) or inspect.isclass(value))
    }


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
        raise _NotStorableError(kind.__name__)
    start = len(data)
    data += array.tobytes()
    return [form, [start, len(data), array.dtype.name, array.shape]]


def _decode(encoded: Any, memory: Memory) -> Any:
    if not isinstance(encoded, list):
        return encoded
    form, content = encoded
    if form in _SEQUENCES:
        return _SEQUENCES[form](_decode(item, memory) for item in content)
    if form in _MAPPINGS:
        return _MAPPINGS[form]((_decode(key, memory), _decode(item, memory)) for key, item in content)
    start, end, dtype, shape = content
    array = np.frombuffer(memory[_BYTES][start:end].tobytes(), dtype).reshape(shape).copy()
    if form == "tensor":
        return torch.from_numpy(array)
    if form == "scalar":
        return array[()]
    return array
