"""The CPU time of a round of `federate` with a hand-written neuron, over that of an epoch of a plain torch loop.

`federate` keeps the forward method, so the meter counts. Its round includes aggregation, checkpoint and evaluation. The
loop runs between its rounds, in the same process and on the same random data.

python -m support.interoperability.own_neuron
"""

from __future__ import annotations

import itertools
import tempfile
import time
from collections.abc import Callable, Mapping
from statistics import median
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset

import neurofed
from support.results import finish, must, parse_arguments

_EXAMPLES, _BATCH, _CLASSES, _LIMIT = 960, 32, 10, 1.3
Row = dict[str, Any]


class HandWritten(nn.Module):
    """Layers with LIF neurons in plain torch between them. Each is called in each time step."""

    def __init__(self, steps: int, *layers: nn.Module) -> None:
        super().__init__()
        self.steps, self.hidden, self.last = steps, nn.ModuleList(layers[:-1]), layers[-1]

    def forward(self, x: Tensor) -> Tensor:
        """The mean of the last layer's outputs over time."""
        membranes: list[Any] = [0] * len(self.hidden)
        total: Any = 0
        for _ in range(self.steps):
            spikes = x
            for index, layer in enumerate(self.hidden):
                membrane = 0.9 * membranes[index] + layer(spikes)
                soft = torch.sigmoid(4 * (membrane - 1))
                spikes = (membrane > 1).float() + (soft - soft.detach())
                membranes[index] = membrane - spikes.detach()
            total = total + self.last(spikes)
        mean: Tensor = total / self.steps
        return mean


def _build_mlp() -> nn.Module:
    return HandWritten(25, nn.Linear(64, 256), nn.Linear(256, _CLASSES))


def _build_convolutional() -> nn.Module:
    last = nn.Sequential(nn.Flatten(), nn.Linear(32 * 8 * 8, _CLASSES))
    return HandWritten(8, nn.Conv2d(1, 16, 3, padding=1), nn.Conv2d(16, 32, 3, stride=2, padding=1), last)


_NETWORKS: Mapping[str, tuple[Callable[[], nn.Module], tuple[int, ...]]] = {
    "MLP 64-256-10, 25 time steps": (_build_mlp, (64,)),
    "two convolutions on 16x16, 8 time steps": (_build_convolutional, (1, 16, 16)),
}


def measure(quick: bool) -> tuple[list[Row], list[Row]]:
    """A row and a target for each network."""
    threads = torch.get_num_threads()
    torch.set_num_threads(1)  # a waiting thread would count as CPU time
    try:
        rows = [_compare(name, *network, rounds=2 if quick else 16) for name, network in _NETWORKS.items()]
    finally:
        torch.set_num_threads(threads)
    name = "CPU time of a round with a hand-written neuron over a plain loop"
    return rows, [must(f"{name}: {row['network']}", row["ratio"], "<=", _LIMIT) for row in rows]


def _compare(name: str, build: Callable[[], nn.Module], shape: tuple[int, ...], rounds: int) -> Row:
    torch.manual_seed(0)
    inputs = torch.rand(_EXAMPLES, *shape)
    data = TensorDataset(inputs, inputs.flatten(1)[:, :_CLASSES].argmax(1))
    network, plain = build(), build()
    epochs: list[tuple[float, float]] = []

    def train_plain_epoch(_: object) -> None:
        began_s, optimizer = time.process_time(), torch.optim.Adam(plain.parameters())
        for x, y in DataLoader(data, _BATCH, shuffle=True, generator=torch.Generator().manual_seed(len(epochs))):
            optimizer.zero_grad()
            nn.functional.cross_entropy(plain(x), y).backward()
            optimizer.step()
        epochs.append((began_s, time.process_time()))

    with tempfile.TemporaryDirectory() as out:
        inputs, labels = data[:_BATCH]
        test = TensorDataset(inputs.flip(-1), labels)  # a run does not score training examples
        neurofed.federate(network, [data], test, rounds=rounds, progress=train_plain_epoch, out=out, own_forward=True)
    plain_s = [end - begin for begin, end in epochs[1:]]
    round_s = [after[0] - before[1] for before, after in itertools.pairwise(epochs)]
    return {
        "source": "hand-written neuron, measured",
        "network": name,
        "round_cpu_s": median(round_s),
        "plain_loop_cpu_s": median(plain_s),
        "ratio": median(ours / theirs for ours, theirs in zip(round_s, plain_s, strict=True)),
    }


def main() -> None:
    """Measure this part alone."""
    options = parse_arguments(__doc__)
    finish("own_neuron", options, [0], *measure(options.quick))


if __name__ == "__main__":
    main()
