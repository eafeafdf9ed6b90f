"""The Datasets of a workload that `define_workload` has made."""

from __future__ import annotations

from typing import Any, NamedTuple

from workloads.data.torch_datasets import TorchDataset, list_clients


class ModuleData(NamedTuple):
    """The examples of all clients, and those for testing.

    Attributes:
        train: the clients' examples, one client after the other.
        test: the test examples.
        clients: number of clients; 0 if `train` is one Dataset that a run divides.
    """

    train: TorchDataset
    test: TorchDataset
    clients: int


def load_data(clients: Any, test: Any) -> ModuleData:
    """Load the arguments of `define_workload`. Raises `ConfigError` if they are no Datasets."""
    clients, test = (x() if callable(x) and not hasattr(x, "__len__") else x for x in (clients, test))
    parts = list_clients(clients)
    train = {"clients": clients} if parts is None else {f"clients[{n}]": part for n, part in enumerate(parts)}
    return ModuleData(TorchDataset(train), TorchDataset({"test": test}), len(parts or ()))
