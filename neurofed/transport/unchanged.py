"""In an update, an empty array stands for a tensor that has the bits of the global model."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from neurofed.transport.tensors import Array, is_floating
from neurofed.v1.records_pb2 import Manifest

_PREVIEW_VALUES = 64
"""Most trained tensors already differ in these."""


def omit_unchanged(trained: Mapping[str, Array], start: Mapping[str, Array]) -> dict[str, Array]:
    """The update to send. Its tensors keep their names and their order."""
    return {
        name: np.empty(0, array.dtype) if name in start and _have_same_bits(array, start[name]) else array
        for name, array in trained.items()
    }


def restore_unchanged(update: Mapping[str, Array], start: Mapping[str, Array]) -> dict[str, Array]:
    """The inverse of `omit_unchanged`."""
    return {name: start[name] if name in start and array.shape == (0,) else array for name, array in update.items()}


def has_omissions(manifest: Manifest) -> bool:
    """Whether an update leaves out a tensor."""
    return any(list(spec.shape) == [0] for spec in manifest.tensors)


def restore_manifest(manifest: Manifest, start: Manifest) -> Manifest:
    """The manifest of the result of `restore_unchanged`."""
    known = {spec.name: spec for spec in start.tensors}
    return Manifest(tensors=[known.get(one.name, one) if list(one.shape) == [0] else one for one in manifest.tensors])


def _have_same_bits(first: Array, second: Array) -> bool:
    if not is_floating(first) or (first.shape, first.dtype) != (second.shape, second.dtype):
        return False
    a, b = (array.reshape(-1).view(f"u{array.itemsize}") for array in (first, second))
    return np.array_equal(a[:_PREVIEW_VALUES], b[:_PREVIEW_VALUES]) and np.array_equal(a, b)
