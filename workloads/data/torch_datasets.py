"""Reads the data sets of torch, Tonic and flwr-datasets, which it recognises by their methods."""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, TypeAlias

import numpy as np
import torch
from PIL import Image
from torch import Tensor

from neurofed.errors import ConfigError
from workloads.data.dataset import Dataset, Indices

Pair: TypeAlias = tuple[Any, Any]
"""An example: its input and its target, as arrays or numbers."""
_TARGET_COLUMNS = ("label", "labels", "target", "targets", "class", "y")


class TorchDataset(Dataset[Pair]):
    """Data sets with `len` and an index, one after the other.

    Args:
        parts: the data sets by their names in error messages. An example is a pair (input, target), or a dictionary.

    Raises:
        ConfigError: if a part is no such data set, or empty.
    """

    def __init__(self, parts: Mapping[str, Any]) -> None:
        for name, part in parts.items():
            _require_dataset(name, part)
        self._names, self._parts = list(parts), list(parts.values())
        self._starts = [0, *itertools.accumulate(map(len, self._parts))]

    def __len__(self) -> int:
        return self._starts[-1]

    def list_parts(self) -> list[Indices]:
        """The indices of each part."""
        return [np.arange(start, end) for start, end in itertools.pairwise(self._starts)]

    def read(self, indices: Sequence[int], variation: int = 0) -> list[Pair]:
        """See `Dataset`. Transforms of the data sets apply at each call."""
        examples = []
        for index in indices:
            part = bisect.bisect_right(self._starts, index) - 1
            position = int(index) - self._starts[part]
            examples.append(split_example(self._parts[part][position], f"{self._names[part]}[{position}]"))
        return examples

    @cached_property
    def labels(self) -> Indices:  # type: ignore[override]
        """The class of each example; 0 for targets that are no classes. This reads all examples once."""
        targets = (self.read([index])[0][1] for index in range(len(self)))
        return np.array([target if is_class(target) else 0 for target in targets], np.int64)

    @cached_property
    def class_names(self) -> tuple[str, ...]:
        """The names that the first data set has for its classes; empty if it has none."""
        part = self._parts[0]
        while not hasattr(part, "classes") and hasattr(part, "dataset") and not _maps_targets(part):
            part = part.dataset  # a Subset, or one of Tonic's caches
        features = getattr(part, "features", None)
        columns = [x.names for x in features.values() if hasattr(x, "names")] if isinstance(features, Mapping) else []
        names = columns[0] if len(columns) == 1 else getattr(part, "classes", ())
        return tuple(map(str, names)) if isinstance(names, list | tuple) and not _maps_targets(part) else ()


def _maps_targets(dataset: Any) -> bool:
    return getattr(dataset, "target_transform", None) is not None


def list_clients(clients: Any) -> list[Any] | None:
    """The data set of each client, from a list, a dictionary, or a partitioner of flwr-datasets. None for one data set.

    Raises:
        ConfigError: if there is no client, or several splits are partitioned.
    """
    if hasattr(clients, "partitioners"):  # a FederatedDataset
        if len(clients.partitioners) != 1:
            raise ConfigError("clients: several splits are partitioned; pass one, such as fds.partitioners['train']")
        (clients,) = clients.partitioners.values()
    if hasattr(clients, "load_partition"):
        return [clients.load_partition(index) for index in range(clients.num_partitions)]
    parts = list(clients.values()) if isinstance(clients, Mapping) else clients
    if not isinstance(parts, list | tuple):
        return None
    if not parts:
        raise ConfigError("clients: the list is empty; pass a Dataset for each client")
    return None if _is_example(parts[0]) else list(parts)


def _is_example(value: object) -> bool:
    is_pair = isinstance(value, tuple) and len(value) == 2 and not isinstance(value[1], tuple | Mapping)
    return is_pair or type(value) is dict


def _require_dataset(name: str, dataset: Any) -> None:
    if isinstance(dataset, torch.utils.data.DataLoader):
        raise ConfigError(f"{name}: expected a Dataset, got a DataLoader: pass its attribute `dataset`")
    indexed = hasattr(dataset, "__getitem__") and hasattr(dataset, "__len__")
    if not indexed or isinstance(dataset, str | Mapping | Tensor | np.ndarray | torch.utils.data.IterableDataset):
        raise ConfigError(
            f"{name}: expected a Dataset with a length and an index, such as TensorDataset(inputs, labels), got "
            f"{type(dataset).__name__}"
        )
    if not len(dataset):
        raise ConfigError(f"{name}: the Dataset is empty")


def split_example(example: Any, name: str) -> Pair:
    """The input and the target of an example, or of a batch. `name` is for error messages.

    Raises:
        ConfigError: if it has other parts.
    """
    if isinstance(example, Mapping):
        example = [example[column] for column in _choose_columns(example, name)]
    if not isinstance(example, tuple | list) or len(example) != 2:
        got = f"{len(example)} parts" if isinstance(example, tuple | list) else type(example).__name__
        raise ConfigError(f"{name}: expected a pair (input, target), got {got}")
    return _to_array(example[0], name), _to_array(example[1], name)


def _choose_columns(example: Mapping[str, Any], name: str) -> list[str]:
    """The columns of input and target. Other columns may have single values, such as a speaker's name."""
    single = [key for key, value in example.items() if np.isscalar(value) or getattr(value, "ndim", None) == 0]
    targets = [key for key in example if key in _TARGET_COLUMNS] or single
    inputs = [key for key in example if key not in (*targets, *single)]
    if len(inputs) == len(targets) == 1:
        return [*inputs, *targets]
    if len(example) == 2:
        return list(example)
    raise ConfigError(
        f"{name}: cannot tell input and target among the columns {', '.join(map(str, example))}: name the target's "
        "column `label`, or keep two with select_columns"
    )


def _to_array(value: Any, name: str) -> np.ndarray[Any, Any]:
    """A PIL image becomes (C, H, W) from 0 to 1, as with torchvision's ToTensor. All other values stay as they are."""
    if isinstance(value, Image.Image):
        pixels = np.asarray(value if value.mode in ("L", "RGB") else value.convert("RGB"), np.float32)
        return np.atleast_3d(pixels).transpose(2, 0, 1) / np.float32(255)
    try:
        array = value.numpy(force=True) if isinstance(value, Tensor) else np.asarray(value)
    except (TypeError, ValueError) as error:
        raise ConfigError(f"{name}: expected one array of numbers: {error}") from None
    if array.dtype.names:
        raise ConfigError(f"{name}: expected frames, got events: give the Dataset a transform such as tonic's ToFrame")
    if array.dtype.kind not in "biuf":
        raise ConfigError(f"{name}: expected numbers, got {value!r:.60}; classes must be numbers from 0")
    return array


def is_class(target: Any) -> bool:
    """Whether a target is the number of a class."""
    array = np.asarray(target)
    return array.ndim == 0 and array.dtype.kind in "biu"


def stack_inputs(inputs: Sequence[Any]) -> Tensor:
    """A batch (B, ...) in float32. Sequences of different lengths get zeros at their end, as with Tonic's PadTensors.

    Raises:
        ConfigError: if the shapes differ in another axis than the first.
    """
    tensors = [torch.from_numpy(np.array(x, np.float32)) for x in inputs]
    if len(shapes := {tuple(x.shape) for x in tensors}) == 1:
        return torch.stack(tensors)
    if len({shape[1:] for shape in shapes}) > 1 or min(map(len, shapes)) < 2:
        raise ConfigError(
            f"the examples of a batch differ in shape, such as {min(shapes)} and {max(shapes)}: resize them"
        )
    return torch.nn.utils.rnn.pad_sequence(tensors, batch_first=True)


def stack_targets(targets: Sequence[Any]) -> Tensor:
    """A batch of targets (B, ...): whole numbers as int64, others as float32."""
    stacked = np.stack(targets)
    return torch.from_numpy(stacked.astype(np.float32 if stacked.dtype.kind == "f" else np.int64))
