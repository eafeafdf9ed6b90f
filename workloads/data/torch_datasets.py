"""Reads the data sets of torch, Tonic and flwr-datasets, which it recognises by their methods, and arrays (X, y)."""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from typing import Any, NamedTuple, TypeAlias

import numpy as np
import torch
from PIL import Image
from torch import Tensor

from neuro_engine.kernels import buffers
from neurofed.errors import ConfigError
from workloads.data.dataset import Indices
from workloads.data.pil_inputs import ColourImage, FindWhite, GreyImage, convert_image, get_nominal_white

Pair: TypeAlias = tuple[Any, Any]
"""An example: its input and its target, as arrays or numbers. Several inputs are a tuple or a dictionary of arrays."""
Collate: TypeAlias = Callable[[list[Any]], Any]
"""Makes a batch of examples, as the `collate_fn` of a DataLoader does."""
_LENGTH_SAMPLES = 32
_TORCH_TYPES = {np.float32: torch.float32, np.bool_: torch.bool, np.int64: torch.int64}
_NUMPY_TYPES = frozenset(
    (torch.bool, torch.uint8, torch.int8, torch.int16, torch.int32, torch.int64, torch.half, torch.float, torch.double)
)
_TARGET_COLUMNS = ("label", "labels", "target", "targets", "class", "y")


class ArrayExamples(NamedTuple):
    """Some `rows` of a data set's `inputs` (N, ...) and `classes` (N,)."""

    inputs: np.ndarray[Any, Any]
    classes: np.ndarray[Any, Any]
    rows: list[int]


class TorchDataset:
    """Data sets with `len` and an index, one after the other.

    Args:
        parts: the data sets by their names in error messages. An example is a tuple (inputs ..., target), or a
            dictionary. A pair (X, y) of arrays or lists is a data set too.
        collate: if given, examples stay as they are for this function, and `read` returns None as their targets.
        find_white: gives the scale of PIL images with more than 8 bits.

    Raises:
        ConfigError: if a part is no such data set, or empty.
    """

    def __init__(
        self, parts: Mapping[str, Any], collate: Collate | None = None, find_white: FindWhite = get_nominal_white
    ) -> None:
        self._names, self._parts = list(parts), [to_dataset(name, part) for name, part in parts.items()]
        self._starts = [0, *itertools.accumulate(map(len, self._parts))]
        self._collate = collate
        self._find_white = find_white
        self.has_length_last = False
        """Whether examples are (sequence, target, length), see `ends_in_length`."""

    def __len__(self) -> int:
        return self._starts[-1]

    def list_parts(self) -> list[Indices]:
        """The indices of each part."""
        return [np.arange(start, end) for start, end in itertools.pairwise(self._starts)]

    def locate(self, index: int) -> tuple[str, int]:
        """The name of an example's part, and its index there."""
        part, position = self._find_part(index)
        return self._names[part], position

    def group_by_part(self, indices: Sequence[int]) -> list[list[int]]:
        """Divide indices wherever the next one belongs to another part."""
        parts = np.searchsorted(self._starts, indices, side="right")
        return [group.tolist() for group in np.split(np.asarray(indices), np.flatnonzero(np.diff(parts)) + 1)]

    def _find_part(self, index: int) -> tuple[int, int]:
        part = bisect.bisect_right(self._starts, index) - 1
        return part, int(index) - self._starts[part]

    def read(self, indices: Sequence[int]) -> list[Pair]:
        """Read some examples. Transforms of the data sets apply at each call."""
        if len(indices) > 1 and (found := self.find_arrays(indices)):
            return [(found.inputs[row, ...], found.classes[row, ...]) for row in found.rows]
        examples: list[Pair] = []
        for index in indices:
            part, position = self._find_part(index)
            example = self._parts[part][position]
            if self.has_length_last and len(example) == 3:
                example = example[0], example[2], example[1]
            if self._collate:
                examples.append((example, None))
            else:
                examples.append(split_example(example, f"{self._names[part]}[{position}]", self._find_white))
        return examples

    def find_arrays(self, indices: Sequence[int]) -> ArrayExamples | None:
        """Where some examples are, if they are of one part, and that is just an array of inputs and one of classes."""
        part, _ = self._find_part(min(indices))
        if self._collate or not 0 <= min(indices) <= max(indices) < self._starts[min(part + 1, len(self._parts))]:
            return None
        data, positions = self._parts[part], [index - self._starts[part] for index in indices]
        while type(data) is torch.utils.data.Subset:
            positions = [int(data.indices[position]) for position in positions]
            data = data.dataset
        columns = data.tensors if type(data) in (_Rows, torch.utils.data.TensorDataset) else ()
        if len(columns) != 2 or not all(map(_is_plain_array, columns)):
            return None
        inputs, targets = (x.numpy(force=True) if type(x) is Tensor else x for x in columns)
        has_classes = targets.ndim == 1 and targets.dtype.kind in "biu"
        return ArrayExamples(inputs, targets, positions) if has_classes and inputs.size else None

    def ends_in_length(self) -> bool:
        """Whether the last of an example's three parts is the length of its first, and so is not the target."""
        first = None if self._collate else self._parts[0][0]
        if not (isinstance(first, tuple | list) and len(first) == 3):
            return False
        examples = self.read(range(0, len(self), max(1, len(self) // _LENGTH_SAMPLES)))
        middle, last = zip(*((_is_length(n, x), _is_length(m, x)) for (x, n), m in examples), strict=True)
        return all(last) and not all(middle)

    @cached_property
    def class_names(self) -> tuple[str, ...]:
        """The names that the first data set has for its classes; empty if it has none."""
        return _read_class_names(_find_named(self._parts[0]))


def _is_plain_array(column: object) -> bool:
    if type(column) is Tensor:
        is_dense = column.layout is torch.strided and not column.is_nested
        return is_dense and column.is_cpu and column.dtype in _NUMPY_TYPES
    return type(column) is np.ndarray and column.dtype.kind in "biuf" and column.dtype.isnative


def spread_indices(size: int, count: int) -> list[int]:
    """Up to `count` indices below `size`, evenly spaced from the first to the last."""
    return [round(position) for position in np.linspace(0, size - 1, min(size, count))]


def find_class_numbers(dataset: Any, *, unwrap: bool = True) -> dict[str, int]:
    """The number of each class of a data set, or with `unwrap` of the one inside it. Empty if it names none."""
    named = _find_named(dataset) if unwrap else dataset
    numbers = getattr(named, "class_to_idx", None)
    if isinstance(numbers, Mapping) and not _maps_targets(named) and all(map(is_class, numbers.values())):
        return {str(name): int(number) for name, number in numbers.items()}
    return {name: number for number, name in enumerate(_read_class_names(named))}


def _find_named(dataset: Any) -> Any:
    while not hasattr(dataset, "classes") and hasattr(dataset, "dataset") and not _maps_targets(dataset):
        dataset = dataset.dataset  # a Subset, or one of Tonic's caches
    return dataset


def _read_class_names(dataset: Any) -> tuple[str, ...]:
    if _maps_targets(dataset):
        return ()
    names = getattr(dataset, "classes", ())
    if isinstance(features := getattr(dataset, "features", None), Mapping):
        columns = [key for key, feature in features.items() if hasattr(feature, "names")]
        columns = [key for key in features if key in _TARGET_COLUMNS] or columns
        if len(columns) == 1:
            names = getattr(features[columns[0]], "names", names)
    return tuple(map(str, names)) if isinstance(names, list | tuple) else ()


def _maps_targets(dataset: Any) -> bool:
    return getattr(dataset, "target_transform", None) is not None


def _is_length(value: Any, sequence: Any) -> bool:
    """Whether a number is the length of a sequence, which may be padded with zeros."""
    return is_class(value) and sequence.ndim > 0 and 0 < value <= len(sequence) and not sequence[int(value) :].any()


def list_clients(clients: Any, example_axes: int | None = None) -> list[Any] | None:
    """The data set of each client, from a list, a dictionary, or a partitioner of flwr-datasets. None for one data set.

    Args:
        clients: the data.
        example_axes: number of axes of an example's input, if it is known. A list of pairs of arrays with more axes has
            the (X, y) of each client, and not examples with a target for each time step.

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
    if not isinstance(parts, list | tuple) or has_columns(clients):
        return None
    if not parts:
        raise ConfigError("clients: the list is empty; pass a Dataset for each client")
    if has_columns(parts[0]) and _has_same_lengths(parts[0]):
        is_client = example_axes is None or _has_inputs(parts[0][0], example_axes)
        return list(parts) if is_client else None
    return None if _is_example(parts[0]) else list(parts)


def has_columns(value: object) -> bool:
    """Whether a value is a tuple such as (X, y) or (X1, X2, y), of arrays, tensors, lists or tables of pandas."""
    if not (isinstance(value, tuple) and len(value) > 1):
        return False
    if not all(getattr(x, "shape", ()) or (type(x) is list and x) for x in value):
        return False
    return type(value[-1]) is not list or _is_target(value[-1][0])  # two lists of examples are two data sets


def _is_target(value: object) -> bool:
    return all(map(np.isscalar, value)) if type(value) is list else np.isscalar(value) or hasattr(value, "shape")


def _has_inputs(column: Any, example_axes: int) -> bool:
    """Whether an array or a list has the inputs of several examples, and is not one input."""
    if type(column) is not list:
        return len(column.shape) > example_axes
    return isinstance(column[0], Image.Image | tuple | Mapping) or np.ndim(column[0]) >= example_axes


def _count_rows(column: Any) -> int:
    return len(column) if type(column) is list else int(column.shape[0])


def _has_same_lengths(columns: Sequence[Any]) -> bool:
    return len(set(map(_count_rows, columns))) == 1


def _is_example(value: object) -> bool:
    is_tuple = isinstance(value, tuple) and len(value) > 1 and not isinstance(value[-1], tuple | Mapping)
    return is_tuple or type(value) is dict


class _Rows:
    """Arrays or lists of the same length as a data set."""

    def __init__(self, arrays: Sequence[Any]) -> None:
        self.tensors = [x if isinstance(x, Tensor | list) else np.asarray(x) for x in arrays]

    def __len__(self) -> int:
        return len(self.tensors[0])

    def __getitem__(self, index: int) -> tuple[Any, ...]:
        return tuple(array[index] for array in self.tensors)


def to_dataset(name: str, data: Any) -> Any:
    """Data as an object with a length and an index. Raises `ConfigError` if they are empty, or no data set."""
    if isinstance(data, torch.utils.data.DataLoader):
        raise ConfigError(f"{name}: expected a Dataset, got a DataLoader: pass its attribute `dataset`")
    if has_columns(data):
        if not _has_same_lengths(data):
            raise ConfigError(f"{name}: expected (X, y) of the same length, got {[*map(_count_rows, data)]} rows")
        data = _Rows(data)
    indexed = hasattr(data, "__getitem__") and hasattr(data, "__len__") and not hasattr(data, "iloc")
    if not indexed or isinstance(data, str | Mapping | Tensor | np.ndarray | torch.utils.data.IterableDataset):
        raise ConfigError(
            f"{name}: expected a Dataset with a length and an index, or a tuple of arrays (X, y), got "
            f"{type(data).__name__}"
        )
    if not len(data):
        raise ConfigError(f"{name}: the Dataset is empty")
    return data


def split_example(example: Any, name: str, find_white: FindWhite = get_nominal_white) -> Pair:
    """The input and the target of an example, or of a batch. `name` is for error messages.

    Raises:
        ConfigError: if it has no such parts.
    """
    inputs, target = _separate_target(example, name)
    convert = partial(_to_array, name=name, find_white=find_white)
    if isinstance(inputs, Mapping):
        inputs = {key: convert(x) for key, x in inputs.items() if not isinstance(x, str | None)}
        inputs = inputs if len(inputs) > 1 else convert(next(iter(inputs.values()), None))
    elif isinstance(inputs, tuple) and not all(map(np.isscalar, inputs)):
        inputs = tuple(map(convert, inputs))
    else:
        inputs = convert(inputs)
    return inputs, _to_text(target) if _is_text(target) else convert(target)


def _is_text(target: Any) -> bool:
    """Whether a target is the name of a class, which may be in a column."""
    is_column = len(target) == 1 if type(target) is list else getattr(target, "shape", ()) == (1,)
    return isinstance(target[0] if is_column else target, str | bytes)


def _to_text(target: Any) -> np.ndarray[Any, Any]:
    text = np.asarray(target).item()
    return np.asarray(text.decode() if isinstance(text, bytes) else text)


def split_batch(batch: Any) -> tuple[Any, Tensor]:
    """The inputs and the targets in what a user's collate function returns.

    Raises:
        ConfigError: if it has no such parts.
    """
    inputs, targets = _separate_target(batch, "collate")
    if not isinstance(targets, Tensor) or not targets.dim():
        raise ConfigError(f"collate: expected a tensor of targets (B, ...) as the last part, got {targets!r:.60}")
    return inputs, targets


def find_target_key(example: Any, name: str) -> Any:
    """The column or index of an example's target. Raises `ConfigError` if it has none."""
    if isinstance(example, Mapping):
        return _choose_target_column(example, name)
    if not isinstance(example, tuple | list) or len(example) < 2:
        got = f"{len(example)} parts" if isinstance(example, tuple | list) else type(example).__name__
        raise ConfigError(f"{name}: expected a pair (input, target), got {got}")
    return -1


def _separate_target(example: Any, name: str) -> Pair:
    column = find_target_key(example, name)
    if isinstance(example, Mapping):
        inputs = {key: value for key, value in example.items() if key != column}
        return inputs if len(inputs) > 1 else next(iter(inputs.values())), example[column]
    return example[0] if len(example) == 2 else tuple(example[:-1]), example[column]


def _choose_target_column(example: Mapping[str, Any], name: str) -> str:
    single = [key for key, value in example.items() if np.isscalar(value) or getattr(value, "ndim", None) == 0]
    targets = [key for key in example if key in _TARGET_COLUMNS] or single
    if len(targets) == 1 < len(example):
        return targets[0]
    if len(example) == 2:
        return list(example)[1]
    raise ConfigError(
        f"{name}: cannot tell input and target among the columns {', '.join(map(str, example))}: name the target's "
        "column `label`, or keep two with select_columns"
    )


def _to_array(value: Any, name: str, find_white: FindWhite) -> np.ndarray[Any, Any]:
    """A PIL image becomes (C, H, W) from 0 to 1, as with torchvision's ToTensor. All other values stay as they are."""
    if isinstance(value, Image.Image):
        return convert_image(value, find_white)
    if isinstance(value, GreyImage | ColourImage):
        return value
    try:
        array = value.numpy(force=True) if isinstance(value, Tensor) else np.asarray(value)
    except (TypeError, ValueError) as error:
        raise ConfigError(f"{name}: expected one array of numbers: {error}") from None
    if array.dtype.names:
        raise ConfigError(f"{name}: expected frames, got events: give the Dataset a transform such as tonic's ToFrame")
    if array.dtype.kind not in "biuf":
        raise ConfigError(f"{name}: expected numbers, got {value!r:.60}")
    return array


def is_class(target: Any) -> bool:
    """Whether a target is the number of a class."""
    array = np.asarray(target)
    return array.ndim == 0 and array.dtype.kind in "biu"


def stack_inputs(inputs: Sequence[Any], *, whole_numbers: bool = False, padding: float = 0.0) -> Tensor:
    """A batch (B, ...) in float32. Sequences of different lengths are padded at their end, as by Tonic's PadTensors.

    Args:
        inputs: an array for each example.
        whole_numbers: whether whole numbers become int64 instead, and truth values stay.
        padding: the value that pads floating-point numbers. Other types get zeros.

    Raises:
        ConfigError: if the shapes differ in another axis than the first.
    """
    kind = np.asarray(inputs[0]).dtype.kind if whole_numbers else "f"
    dtype = {"f": np.float32, "b": np.bool_}.get(kind, np.int64)
    arrays: list[np.ndarray[Any, Any]] = [np.asarray(x, dtype) for x in inputs]
    if len(shapes := {x.shape for x in arrays}) == 1:
        # New pages of memory would take longer than the copy
        flat = buffers.empty_strided((len(arrays) * arrays[0].size,), (1,), _TORCH_TYPES[dtype])
        batch = flat.view(len(arrays), *arrays[0].shape)
        np.stack(arrays, out=batch.numpy())
        return batch
    tensors = [torch.from_numpy(x.copy()) for x in arrays]
    if len({shape[1:] for shape in shapes}) > 1 or not all(shapes):
        raise ConfigError(
            f"the examples of a batch differ in shape, such as {min(shapes)} and {max(shapes)}: resize them, or pass "
            "collate="
        )
    return torch.nn.utils.rnn.pad_sequence(tensors, batch_first=True, padding_value=padding if kind == "f" else 0)


def stack_targets(targets: Sequence[Any]) -> Tensor:
    """A batch of targets (B, ...): whole numbers as int64, others as float32.

    Raises:
        ConfigError: if their shapes differ.
    """
    if len(shapes := {np.shape(target) for target in targets}) > 1:
        raise ConfigError(f"the targets differ in shape, such as {min(shapes)} and {max(shapes)}: pad them in collate=")
    stacked = np.stack(targets)
    return torch.from_numpy(stacked.astype(np.float32 if stacked.dtype.kind == "f" else np.int64))
