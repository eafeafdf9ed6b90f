"""The Datasets that the user's `load` makes of a worker's private folder."""

from __future__ import annotations

import hashlib
import random
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.utils._pytree import tree_leaves

from neurofed.errors import ConfigError
from neurofed.system.memory import is_shortage
from workloads.data.dataset import Dataset, Splits
from workloads.data.private.examples import LoadedRow
from workloads.data.private.file_digest import read_file_version
from workloads.data.torch_datasets import Collate, Pair, TorchDataset, is_class, split_batch, to_dataset
from workloads.own_data import Example, OwnData, is_held_out
from workloads.torch_module.class_lists import number_classes
from workloads.training.random_state import preserve_random_state

_MADE_UP_EXAMPLES = 32


class LoadedFolder(NamedTuple):
    """A folder's examples, where each is, and whether `load` has chosen the held-out ones. `key` shows changes."""

    key: object
    examples: Sequence[Example]
    rows: Mapping[str, LoadedRow]
    is_divided: bool


def load_folder(
    load: Callable[[Path], Any],
    folder: Path,
    classes: Sequence[str],
    collate: Collate | None,
    last: LoadedFolder | None,
) -> LoadedFolder:
    """Call the user's function, unless no file has changed since the `last` result.

    An example is named after its content. So it stays held out, or not, when others come and go.

    Raises:
        ConfigError: if the function fails, or returns no Datasets of these classes.
    """
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    key = tuple(classes), [(path, read_file_version(path)) for path in files]
    if last is not None and last.key == key:
        return last
    examples, rows, copies = [], {}, Counter[str]()
    with preserve_random_state(0):  # the function may shuffle or split at random
        parts = _name_parts(_call(load, folder))
        for position, (name, part) in enumerate(parts.items()):
            dataset = TorchDataset({name: number_classes(name, to_dataset(name, part), classes)}, collate)
            dataset.has_length_last = dataset.ends_in_length()
            for index, (digest, label) in enumerate(_describe_examples(dataset, collate)):
                copies[digest] += 1
                path = f"{digest}-{copies[digest]}"
                examples.append(Example(path, label, position > 0 if len(parts) > 1 else is_held_out(digest), digest))
                rows[path] = LoadedRow(dataset, index)
    return LoadedFolder(key, examples, rows, len(parts) > 1)


def _call(load: Callable[[Path], Any], folder: Path) -> Any:
    try:
        return load(folder)
    except Exception as error:  # the user's code may raise anything
        if isinstance(error, MemoryError) or is_shortage(error):
            raise
        raise ConfigError(f"load: failed on {folder}: {type(error).__name__}: {error}") from error


def _name_parts(loaded: Any) -> dict[str, Any]:
    is_pair = isinstance(loaded, tuple) and len(loaded) == 2 and not any(getattr(x, "ndim", 0) for x in loaded)
    return {"load(folder)[0]": loaded[0], "load(folder)[1]": loaded[1]} if is_pair else {"load(folder)": loaded}


def _describe_examples(dataset: TorchDataset, collate: Collate | None) -> Iterator[tuple[str, str]]:
    """The digest of each example's input, and its class; empty if the target is none."""
    for index in range(len(dataset)):
        torch.default_generator.manual_seed(0)  # a random transform must not depend on the example's position
        np.random.seed(0)
        random.seed(0)
        ((inputs, target),) = dataset.read([index])
        if collate:
            inputs, (target,) = split_batch(collate([inputs]))
        digest = hashlib.blake2b(digest_size=12)
        for leaf in tree_leaves(inputs):
            digest.update(np.asarray(leaf.detach() if torch.is_tensor(leaf) else leaf).tobytes())
        yield digest.hexdigest(), str(int(target)) if is_class(target) else ""


class _SiteDataset(Dataset[Pair]):
    """Some examples of the Datasets that were loaded."""

    def __init__(self, examples: Sequence[Example], rows: Mapping[str, LoadedRow]) -> None:
        self._rows = [rows[example.path] for example in examples]
        self.labels = np.array([int(example.label or 0) for example in examples], np.int64)

    def read(self, indices: Sequence[int], variation: int = 0) -> list[Pair]:
        rows = (self._rows[index] for index in indices)
        return [example for row in rows for example in row.dataset.read([row.position])]


def create_site_splits(own: OwnData | None, classes: tuple[str, ...]) -> Splits[Pair]:
    """The data of a task on a folder that was loaded. Without one, as on the aggregator, there are only the classes."""
    own = own or OwnData(Path(), ())
    return Splits(_SiteDataset(own.train, own.rows), _SiteDataset(own.test, own.rows), classes, partitioned=False)


def make_up_examples(input_shape: Sequence[int]) -> tuple[Any, Any]:
    """Arrays (X, y) with which every machine tries the module in the same way. They show nothing of any site."""
    inputs = np.random.default_rng(0).random((_MADE_UP_EXAMPLES, *input_shape), np.float32)
    return inputs, np.arange(_MADE_UP_EXAMPLES) % 2
