"""The contestants, by the name that they have in the rows."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import torch

from benchmarks.support.snn.nets import Net, batch
from benchmarks.support.snn.ours import VARIANTS, OurTrainer, Variant
from benchmarks.support.snn.peers import ANN, PeerTrainer, installed_libraries
from benchmarks.support.snn.trainers import Trainer

_SEED = 0


def names(variants: Iterable[Variant]) -> list[str]:
    """The installed libraries, the non-spiking network for comparison, and variants of ours."""
    return [*installed_libraries(), ANN, *map(str, variants)]


def trainer(name: str, net: Net, parameters: Path | None = None) -> Trainer:
    """Make a contestant, the same at every call.

    Args:
        name: one of `names()`.
        net: the topology.
        parameters: file in which `save_parameters` stored the parameters of ours; None to calibrate again.
    """
    torch.manual_seed(_SEED)
    for variant in VARIANTS:
        if str(variant) == name:
            sample = batch(net)[0] if parameters is None else torch.load(parameters, mmap=True, weights_only=True)
            return OurTrainer(variant, net, sample)
    return PeerTrainer(name, net)


@contextmanager
def save_parameters(made: Trainer) -> Iterator[Path | None]:
    """Save the parameters in a file while the block runs. Gives None for other libraries, which start from the seed."""
    if not isinstance(made, OurTrainer):
        yield None
        return
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "parameters"
        torch.save(made.model.state_dict(), path)
        yield path
