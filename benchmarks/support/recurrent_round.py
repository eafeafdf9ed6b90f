"""The CPU time of a round of a recurrent network with many time steps: under the meter, and in a hand-written loop."""

from __future__ import annotations

import copy
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from itertools import pairwise
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy
from torch.overrides import TorchFunctionMode
from torch.utils.data import DataLoader, TensorDataset

import neurofed
from neuro_engine.meter.coverage import Coverage
from neuro_engine.meter.step import record_module
from neuro_engine.precision import FP32
from neuro_engine.trace import Trace

_INPUTS, _NEURONS, _CLASSES = 700, 256, 20
"""The sizes of the usual network for Spiking Heidelberg Digits."""
_BATCH, _LR = 32, 0.01
BY_HAND = "hand-written FedAvg loop"
_Tick = Callable[[Any], None]


class _Spike(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, excess: Tensor) -> Tensor:
        ctx.save_for_backward(excess)
        return (excess > 0).float()

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> Tensor:
        (excess,) = ctx.saved_tensors
        return gradient / (1 + 10 * excess.abs()) ** 2  # type: ignore[no-any-return]


class _Recurrent(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.hidden = nn.Linear(_INPUTS, _NEURONS)
        self.feedback = nn.Linear(_NEURONS, _NEURONS, bias=False)
        self.scores = nn.Linear(_NEURONS, _CLASSES)

    def forward(self, events: Tensor) -> Tensor:
        membrane = spikes = torch.zeros(len(events), _NEURONS)
        total = torch.zeros(())
        for current in self.hidden(events).unbind(1):
            membrane = 0.9 * membrane * (1 - spikes.detach()) + current + self.feedback(spikes)
            spikes = _Spike.apply(membrane - 1)  # type: ignore[no-untyped-call]
            total = total + self.scores(spikes)
        return total / events.shape[1]


def _train_by_hand(
    network: nn.Module, clients: Sequence[TensorDataset], test: TensorDataset, rounds: int, tick: _Tick
) -> None:
    model, local = copy.deepcopy(network), copy.deepcopy(network)
    for _ in range(rounds):
        states = []
        for data in clients:
            local.load_state_dict(model.state_dict())
            optimizer = torch.optim.SGD(local.parameters(), _LR, momentum=0.9)
            for inputs, targets in DataLoader(data, _BATCH, shuffle=True):
                optimizer.zero_grad()
                cross_entropy(local(inputs), targets).backward()
                optimizer.step()
            states.append(copy.deepcopy(local.state_dict()))
        model.load_state_dict({name: sum(state[name] for state in states) / len(states) for name in states[0]})
        with torch.no_grad():
            for inputs, _ in DataLoader(test, _BATCH):
                model(inputs)
        tick(None)


def _federate(
    network: nn.Module, clients: Sequence[TensorDataset], test: TensorDataset, rounds: int, tick: _Tick, *, trace: bool
) -> None:
    with tempfile.TemporaryDirectory() as folder:
        options: dict[str, Any] = {"optimizer": "sgd", "lr": _LR, "batch_size": _BATCH, "trace": trace}
        neurofed.federate(network, clients, test, rounds=rounds, progress=tick, out=folder, own_forward=True, **options)


def time_rounds(*, steps: int, batches: int, rounds: int, turns: int) -> dict[str, float]:
    """The median CPU seconds of a round with two clients of so many batches. The first round of a turn is left out."""
    torch.manual_seed(0)

    def draw(examples: int) -> TensorDataset:
        return TensorDataset((torch.rand(examples, steps, _INPUTS) < 0.05).float(), torch.arange(examples) % _CLASSES)

    arguments = _Recurrent(), [draw(batches * _BATCH) for _ in range(2)], draw(2 * _BATCH), rounds
    forms: dict[str, Callable[..., None]] = {
        BY_HAND: _train_by_hand,
        "federate": partial(_federate, trace=True),
        "federate(trace=False)": partial(_federate, trace=False),
    }
    seconds: dict[str, list[float]] = {name: [] for name in forms}
    for _ in range(turns):
        for name, train in forms.items():
            ends: list[float] = []
            train(*arguments, lambda _, ends=ends: ends.append(time.process_time()))
            seconds[name] += [end - start for start, end in pairwise(ends)]
    return {name: statistics.median(times) for name, times in seconds.items()}


class _EmptyMode(TorchFunctionMode):
    """What any Python code pays to see torch's calls."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        return func(*args, **(kwargs or {}))


def profile_step(*, steps: int, turns: int) -> dict[str, tuple[float, ...]]:
    """The median CPU seconds of one step's forward pass, its backward pass, and the counting after them."""
    torch.manual_seed(0)
    network, coverage = _Recurrent(), Coverage()
    inputs, targets = (torch.rand(_BATCH, steps, _INPUTS) < 0.05).float(), torch.arange(_BATCH) % _CLASSES
    forms: dict[str, Callable[[], AbstractContextManager[object]]] = {
        "torch alone": nullcontext,
        "a function mode that does nothing": _EmptyMode,
        "counted": lambda: record_module(network, Trace(), coverage, FP32),
    }
    seconds: dict[str, list[list[float]]] = {name: [] for name in forms}
    for _ in range(turns + 1):
        for name, watch in forms.items():
            times = [time.process_time()]
            with watch():
                loss = cross_entropy(network(inputs), targets)
                times.append(time.process_time())
                loss.backward()
                times.append(time.process_time())
            seconds[name].append([end - start for start, end in pairwise([*times, time.process_time()])])
    return {name: tuple(map(statistics.median, zip(*rows[1:], strict=True))) for name, rows in seconds.items()}
