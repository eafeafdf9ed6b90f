"""Modules that keep their own forward method: their speed in longer rounds, and the error of the meter's sample."""

from __future__ import annotations

import copy
import math
import statistics
import tempfile
import time
from collections.abc import Callable, Mapping
from typing import Any
from unittest.mock import patch

import torch
from support.datasets import read_mnist
from support.user_networks import NETWORKS
from support.user_networks.by_hand import PlainLIF
from torch import Tensor, nn
from torch.utils.data import TensorDataset

import neurofed
from benchmarks.own_networks.hand_loop import BATCH, HandLoop
from benchmarks.support.ledger import Row

LEAST_SPEEDS = {16: 0.85, 64: 0.93}
"""By the steps of a client's round."""
UNCONVERTED = tuple(name for name, network in NETWORKS.items() if not network.converts)
_TIME_STEPS, _DIGIT_TIME_STEPS, _SIDE, _CLASSES = 20, 8, 28, 10
_TIMED_STEPS, _TRAINED_STEPS = 256, 192
"""Of each client, over all rounds."""


def time_unconverted(name: str, steps: int, *, quick: bool) -> Row:
    """The median over the rounds of `federate` but the first. A round of the loop follows each."""
    torch.manual_seed(0)
    network, batches = NETWORKS[name], (steps, steps, 2)
    *clients, test = (TensorDataset(*network.draw(count * BATCH, _TIME_STEPS)) for count in batches)
    module, rounds_s = network.build(), list[float]()
    loop, began_s = HandLoop(copy.deepcopy(module), clients, test), time.process_time()

    def take_turn(_numbers: Any) -> None:
        nonlocal began_s
        rounds_s.append(time.process_time() - began_s)
        with torch.random.fork_rng(devices=[]):
            loop.run_round()
        began_s = time.process_time()

    rounds = 2 if quick else 1 + max(3, _TIMED_STEPS // steps // 2)
    with tempfile.TemporaryDirectory() as folder:
        neurofed.federate(module, clients, test, rounds=rounds, progress=take_turn, out=folder)
    ratios = [hand_s / ours_s for hand_s, ours_s in zip(loop.rounds_s[1:], rounds_s[1:], strict=True)]
    medians = {"round_s": statistics.median(rounds_s[1:]), "hand_s": statistics.median(loop.rounds_s[1:])}
    return {**medians, "over_hand": statistics.median(ratios)}


class _DigitConvolutions(nn.Module):
    """Two convolutions with snnTorch's neurons, on (B, T, pixels)."""

    def __init__(self) -> None:
        import snntorch

        super().__init__()
        self.layers = nn.Sequential(
            nn.Unflatten(1, (1, _SIDE, _SIDE)),
            *(nn.Conv2d(1, 6, 4, 2), snntorch.Leaky(0.8, init_hidden=True)),
            *(nn.Conv2d(6, 12, 5, 2), snntorch.Leaky(0.8, init_hidden=True)),
            *(nn.Flatten(), nn.Linear(12 * 5 * 5, _CLASSES)),
        )

    def forward(self, x: Tensor) -> Tensor:
        return torch.stack([self.layers(frame) for frame in x.unbind(1)]).sum(0)


DIGIT_NETWORKS: Mapping[str, Callable[[], nn.Module]] = {
    "dense": lambda: PlainLIF(_SIDE**2, _CLASSES),
    "convolutions": _DigitConvolutions,
}


def measure_sample_error(name: str, steps: int, seed: int) -> Row:
    """A run on MNIST's test images, over the same run with each step counted."""
    images, labels = read_mnist("images-idx3", 16).view(-1, 1, _SIDE**2) / 255, read_mnist("labels-idx1", 8).long()
    torch.manual_seed(seed)
    sizes = [steps * BATCH, steps * BATCH, BATCH]
    parts = torch.randperm(len(labels))[: sum(sizes)].split(sizes)
    *clients, test = (TensorDataset(images[part].expand(-1, _DIGIT_TIME_STEPS, -1), labels[part]) for part in parts)
    module, rounds = DIGIT_NETWORKS[name](), min(10, _TRAINED_STEPS // steps)

    def train() -> dict[str, Any]:
        with tempfile.TemporaryDirectory() as folder:
            options: dict[str, Any] = {"rounds": rounds, "seed": seed, "own_forward": True, "progress": False}
            report = neurofed.federate(module, clients, test, out=folder, **options).report
        return {**report["final"], "spike_rate": statistics.fmean(row["spike_rate"] for row in report["rounds"])}

    sampled = train()
    with patch("worker.training.sampled_steps.LEAST_STEPS", math.inf):
        exact = train()
    return {
        "energy_error": abs(sampled["energy_j"] / exact["energy_j"] - 1),
        "rate_error": abs(sampled["spike_rate"] / exact["spike_rate"] - 1),
        "other_models": float(sampled["model_sha256"] != exact["model_sha256"]),
    }
