"""`federate` with many clients and a tiny network of snnTorch: its start, and its rounds beside a loop in snnTorch.

The module `start` also runs this file with version 0.10, so it imports nothing of the benchmarks.
"""

from __future__ import annotations

import itertools
import statistics
import tempfile
import time
import warnings
from collections.abc import Callable, Sequence
from typing import cast

import torch
from torch import Tensor, nn
from torch.utils.data import TensorDataset

import neurofed

PER_ROUND = 50
_EXAMPLES, _BATCH, _FEATURES, _CLASSES, _STEPS, _LR = 20, 10, 64, 10, 4, 0.1


class TinyNetwork(nn.Module):
    """One hidden layer, as a user of snnTorch writes it."""

    def __init__(self) -> None:
        import snntorch

        super().__init__()
        self.hidden, self.readout = nn.Linear(_FEATURES, 128), nn.Linear(128, _CLASSES)
        self.neurons = snntorch.Leaky(beta=0.9)

    def forward(self, x: Tensor) -> Tensor:
        """The sum of the outputs of all time steps."""
        membrane, total = self.neurons.init_leaky(), cast(Tensor, 0)
        for _ in range(_STEPS):
            spikes, membrane = self.neurons(self.hidden(x), membrane)
            total = total + self.readout(spikes)
        return total


def _draw_clients(count: int) -> list[TensorDataset]:
    torch.manual_seed(0)
    inputs, labels = torch.rand(count, _EXAMPLES, _FEATURES), torch.randint(_CLASSES, (count, _EXAMPLES))
    return [TensorDataset(*pair) for pair in zip(inputs, labels, strict=True)]


def _federate(
    clients: Sequence[TensorDataset],
    rounds: int,
    after_round: Callable[[], object],
    *,
    counts: bool = False,
) -> None:
    inputs, labels = clients[0].tensors
    test = TensorDataset(1 - inputs, labels)  # a run does not score training examples
    with tempfile.TemporaryDirectory() as out, warnings.catch_warnings(action="ignore"):
        neurofed.federate(
            TinyNetwork(), clients, test, per_round=PER_ROUND, rounds=rounds, lr=_LR, optimizer="sgd",
            momentum=0.0, batch_size=_BATCH, trace=counts, out=out, progress=lambda _: after_round(),
        )  # fmt: skip


def time_start_s(count: int) -> float:
    """The CPU time until the first round has ended, without that of imports."""
    _federate(_draw_clients(PER_ROUND), 1, lambda: None)
    clients = _draw_clients(count)
    ends_s: list[float] = []
    began_s = time.process_time()
    _federate(clients, 1, lambda: ends_s.append(time.process_time()))
    return ends_s[0] - began_s


def _run_round_by_hand(network: nn.Module, clients: list[TensorDataset]) -> None:
    parameters = list(network.parameters())
    model, sums = [p.detach().clone() for p in parameters], [torch.zeros_like(p) for p in parameters]
    for client in torch.randperm(len(clients))[:PER_ROUND].tolist():
        for parameter, mean in zip(parameters, model, strict=True):
            parameter.data.copy_(mean)
        optimizer = torch.optim.SGD(parameters, _LR)
        for inputs, labels in zip(*(x.split(_BATCH) for x in clients[client].tensors), strict=True):
            optimizer.zero_grad()
            nn.functional.cross_entropy(network(inputs), labels).backward()
            optimizer.step()
        for total, parameter in zip(sums, parameters, strict=True):
            total.add_(parameter.data)
    for parameter, total in zip(parameters, sums, strict=True):
        parameter.data.copy_(total / PER_ROUND)


def measure_rounds(count: int, rounds: int, *, counts: bool = False) -> dict[str, float]:
    """After each round of the simulator, the loop makes one. With `counts`, the simulator also models the cost."""
    clients, network, stamps_s = _draw_clients(count), TinyNetwork(), list[float]()

    def take_turn() -> None:
        stamps_s.append(time.process_time())
        with torch.enable_grad():
            _run_round_by_hand(network, clients)
        stamps_s.append(time.process_time())

    _federate(clients, rounds + 1, take_turn, counts=counts)
    spans_s = [end - begin for begin, end in itertools.pairwise(stamps_s[1:])]
    ours_s, hand_s = spans_s[::2], spans_s[1::2]
    figures = {
        "round_s": statistics.median(ours_s),
        "hand_s": statistics.median(hand_s),
        "over_hand": statistics.median(a / b for a, b in zip(ours_s, hand_s, strict=True)),
    }
    return {"clients": count, **{f"counted_{name}" if counts else name: value for name, value in figures.items()}}
