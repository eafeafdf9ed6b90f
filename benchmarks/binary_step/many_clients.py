"""`federate` with many clients and a tiny network of snnTorch: its start, and its rounds beside a loop in snnTorch."""

from __future__ import annotations

import itertools
import statistics
import tempfile
import time
import warnings
from collections.abc import Callable, Sequence
from typing import cast

import torch
from support.results import Row
from torch import Tensor, nn
from torch.utils.data import Dataset, TensorDataset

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


class _OwnDataset(Dataset[tuple[Tensor, ...]]):
    """A user's class may compute each example, so NeuroFed must read them one by one."""

    def __init__(self, *tensors: Tensor) -> None:
        self.tensors = tensors

    def __len__(self) -> int:
        return len(self.tensors[0])

    def __getitem__(self, index: int) -> tuple[Tensor, ...]:
        return tuple(tensor[index] for tensor in self.tensors)


def _draw_clients(count: int) -> list[TensorDataset]:
    torch.manual_seed(0)
    inputs, labels = torch.rand(count, _EXAMPLES, _FEATURES), torch.randint(_CLASSES, (count, _EXAMPLES))
    return [TensorDataset(*pair) for pair in zip(inputs, labels, strict=True)]


def _federate(
    clients: Sequence[TensorDataset | _OwnDataset],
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


def _time_first_round_s(count: int, kind: type[TensorDataset | _OwnDataset] = TensorDataset) -> float:
    clients, ends_s = [kind(*client.tensors) for client in _draw_clients(count)], list[float]()
    began_s = time.process_time()
    _federate(clients, 1, lambda: ends_s.append(time.process_time()))
    return ends_s[0] - began_s


def measure_start(few: int) -> Row:
    """The CPU time until the first round has ended, with so many clients and with ten times as many.

    The latter are also timed in Datasets whose examples are checked one by one.
    """
    _time_first_round_s(PER_ROUND)  # it imports the modules
    few_s, many_s = (_time_first_round_s(count) for count in (few, 10 * few))
    singly_s = _time_first_round_s(10 * few, _OwnDataset)
    times = {"few_s": few_s, "many_s": many_s, "one_by_one_s": singly_s}
    return {"clients": few, **times, "start_growth": many_s / few_s, "over_one_by_one": many_s / singly_s}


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


def measure_rounds(count: int, rounds: int, *, counts: bool = False) -> Row:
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
