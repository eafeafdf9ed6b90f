"""A hand-written network classifies MNIST's digits: converted in `federate`, and as it is in the hand loop."""

from __future__ import annotations

import copy
import tempfile

import torch
from support.datasets import read_mnist
from support.user_networks.by_hand import PlainLIF
from torch.utils.data import TensorDataset

import neurofed
from benchmarks.own_networks.hand_loop import HandLoop
from benchmarks.support.ledger import Row

_PIXELS, _CLASSES, _ROUNDS, _TIME_STEPS = 28 * 28, 10, 10, 10
_CLIENT_EXAMPLES, _TEST_EXAMPLES = 2000, 2000


def compare_accuracy(seed: int) -> Row:
    """Both begin with the same weights, and have the default settings. The images are those of MNIST's test set."""
    images, labels = read_mnist("images-idx3", 16).view(-1, 1, _PIXELS) / 255, read_mnist("labels-idx1", 8).long()
    sequences = images.expand(-1, _TIME_STEPS, -1)
    torch.manual_seed(seed)
    sizes = [_CLIENT_EXAMPLES, _CLIENT_EXAMPLES, _TEST_EXAMPLES]
    parts = torch.randperm(len(labels))[: sum(sizes)].split(sizes)
    *clients, test = (TensorDataset(sequences[part], labels[part]) for part in parts)
    module = PlainLIF(_PIXELS, _CLASSES)
    loop = HandLoop(copy.deepcopy(module), clients, test)
    theirs = [loop.run_round() for _ in range(_ROUNDS)]
    with tempfile.TemporaryDirectory() as folder:
        run = neurofed.federate(module, clients, test, rounds=_ROUNDS, seed=seed, progress=False, out=folder)
        if notes := [note for note in run.report["notes"] if "was not converted" in note]:
            raise SystemExit(notes[0])
        return {"accuracy": run.rounds[-1]["accuracy"], "hand_accuracy": theirs[-1]}
