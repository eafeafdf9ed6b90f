"""The Datasets of a workload that `define_workload` has made."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from neurofed.errors import ConfigError
from workloads.data.torch_datasets import Collate, TorchDataset, list_clients, to_dataset
from workloads.torch_module.class_lists import match_classes
from workloads.torch_module.overlap import find_unseen
from workloads.torch_module.pixel_scale import PixelScale
from workloads.torch_module.survey import SurveyedDataset


@dataclass(frozen=True)
class ModuleData:
    """The examples of all clients, and those for testing.

    Attributes:
        train: the clients' examples, one client after the other.
        test: the test examples. With a test set for each client, these are its parts.
        clients: number of clients; 0 if `train` is one Dataset that a run divides.
        has_client_tests: whether each client has a test set.
        class_names: the class of each number; empty if the Datasets name none.
        class_note: how the classes of the Datasets differ; empty if they agree.
        class_conflict: how they contradict each other, if they cannot be matched by name.
        pixel_scale: scales their images.
    """

    train: SurveyedDataset
    test: SurveyedDataset
    clients: int
    has_client_tests: bool
    class_names: tuple[str, ...]
    class_note: str
    class_conflict: str
    pixel_scale: PixelScale

    @cached_property
    def unseen(self) -> frozenset[int]:
        """The test examples that are scored, because no client trains on them. Raises `ExampleError` for none."""
        return frozenset(find_unseen(self.train.all_facts, self.test.all_facts))

    @cached_property
    def digest(self) -> str:
        """Of all examples in their order, and of their division into clients and test sets."""
        digest = hashlib.sha256()
        for data in (self.train, self.test):
            for facts in data.all_facts:
                digest.update(f"{facts.source} {facts.content} {facts.label}\n".encode())
        return digest.hexdigest()[:12]

    def list_notes(self) -> list[str]:
        """How the examples that were read differ from those of the Datasets."""
        return [*filter(None, [self.class_note]), *self.pixel_scale.list_notes()]


def load_data(clients: Any, test: Any, collate: Collate | None = None) -> ModuleData:
    """Load the arguments of `define_workload`. Raises `ConfigError` if they are no Datasets.

    Without `clients`, each worker loads its own, and the test examples stand in for them.
    """
    has_clients = clients is not None
    clients, test = (x() if callable(x) and not hasattr(x, "__len__") else x for x in (clients, test))
    clients = clients if has_clients else test
    if isinstance(clients, dict) and isinstance(test, dict):
        if clients.keys() != test.keys():
            raise ConfigError(f"test: expected the keys of `clients`, {list(clients)}, got {list(test)}")
        test = [test[name] for name in clients]
    tests = _list_tests(test, list_clients(clients))
    test_parts = _name_parts("test", test, tests)
    parts = list_clients(clients, _count_axes(TorchDataset(test_parts, collate).read([0])[0][0]))
    if tests is not None and len(tests) != len(parts or ()):
        raise ConfigError(
            f"test: expected one Dataset, or one for each of {len(parts or ())} clients, got {len(tests)}"
        )
    train_parts = _name_parts("clients", clients, parts)
    matched = match_classes(train_parts | test_parts)
    scale = PixelScale(list(matched.parts.values()))
    train = SurveyedDataset({name: matched.parts[name] for name in train_parts}, collate, scale.find_white)
    test_set = SurveyedDataset({name: matched.parts[name] for name in test_parts}, collate, scale.find_white)
    train.has_length_last = test_set.has_length_last = test_set.ends_in_length()
    names = matched.names or train.class_names
    return ModuleData(
        train, test_set, len(parts or ()), tests is not None, names, matched.note, matched.conflict, scale
    )


def _list_tests(test: Any, clients: list[Any] | None) -> list[Any] | None:
    """The test set of each client. A list of pairs of arrays has examples, unless there is one for each client."""
    parts = list_clients(test) if not isinstance(test, list | tuple | dict) or test else None
    are_pairs = parts and isinstance(parts[0], tuple)
    return None if parts and are_pairs and len(parts) != len(clients or ()) else parts


def _name_parts(name: str, whole: Any, parts: list[Any] | None) -> dict[str, Any]:
    named = {name: whole} if parts is None else {f"{name}[{n}]": part for n, part in enumerate(parts)}
    return {key: to_dataset(key, part) for key, part in named.items()}


def _count_axes(inputs: Any) -> int | None:
    shape = getattr(inputs[0] if isinstance(inputs, tuple) else inputs, "shape", None)
    return None if shape is None else len(shape)
