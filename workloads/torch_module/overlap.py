"""Notices test examples that are training examples too. It compares objects and indices, and reads no example."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from typing import Any

import numpy as np
import torch
from torch.utils.data import ConcatDataset, Subset, TensorDataset


def describe_overlap(train_parts: Iterable[Any], test_parts: Iterable[Any]) -> str:
    """A note for the user; empty if no example is known to be on both sides."""
    tested = [key for part in test_parts for key in _identify(part, range(_count(part)))]
    trained = {key for part in train_parts for key in _identify(part, range(_count(part)))}
    if not (shared := sum(key in trained for key in tested)):
        return ""
    return (
        f"{shared} of the {len(tested)} test examples are training examples too, so the scores are too good: split "
        "the data, as with torch.utils.data.random_split"
    )


def _count(data: Any) -> int:
    return len(data[0]) if _is_arrays(data) else len(data)


def _is_arrays(data: Any) -> bool:
    return isinstance(data, tuple) and all(getattr(x, "ndim", 0) for x in data)


def _identify(data: Any, indices: Sequence[int]) -> list[Hashable]:
    """A key for each of these examples, in any order. It is the same in all Subsets and slices that have it."""
    if type(data) is Subset:
        positions = np.asarray(data.indices).astype(np.int64) % _count(data.dataset)
        return _identify(data.dataset, positions[np.asarray(indices, np.int64)].tolist())
    if type(data) is ConcatDataset:
        rows, starts = np.asarray(indices, np.int64), [0, *data.cumulative_sizes]
        parts = np.searchsorted(starts, rows, "right") - 1
        by_part = ((data.datasets[part], rows[parts == part] - starts[part]) for part in np.unique(parts))
        return [key for part, positions in by_part for key in _identify(part, positions.tolist())]
    inputs = data.tensors[0] if type(data) is TensorDataset else data[0] if _is_arrays(data) else None
    if torch.is_tensor(inputs):
        row_bytes = inputs.stride(0) * inputs.element_size()
        return _list_places(inputs.data_ptr(), row_bytes, tuple(inputs.shape[1:]), indices)
    if isinstance(inputs, np.ndarray):
        return _list_places(inputs.ctypes.data, inputs.strides[0], inputs.shape[1:], indices)
    if type(data) is list:
        return [id(data[index]) for index in indices]
    return [(id(data if inputs is None else inputs), index) for index in indices]


def _list_places(address: int, row_bytes: int, shape: tuple[int, ...], indices: Sequence[int]) -> list[Hashable]:
    return [(address + index * row_bytes, shape) for index in indices]
