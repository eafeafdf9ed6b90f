"""Accuracy against time steps of a ReLU network that `from_ann` made a spiking one, on CIFAR-10 (JPEG).

The network has four convolutions with batch norms, and max pools. It trains for two passes. 256 training images
calibrate the thresholds. Accuracy is measured on 2,000 test images.

python -m benchmarks.from_ann --json benchmarks/records/from_ann.json
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import torch
from support import datasets
from support.results import finish, parse_arguments
from torch import Tensor, nn

from neuro_engine.convert import from_ann
from neuro_engine.encoding import direct

STEPS = {1: (1, 2, 4, 8, 16, 32, 64), 4: (1, 2, 4, 8)}
"""Time steps, by the most spikes in a step."""


def train_relu_network(train: datasets.LabelledImages, seed: int) -> nn.Module:
    """The ReLU network."""
    torch.manual_seed(seed)

    def conv(inputs: int, outputs: int) -> nn.Module:
        return nn.Sequential(nn.Conv2d(inputs, outputs, 3, padding=1, bias=False), nn.BatchNorm2d(outputs), nn.ReLU())

    pool = nn.MaxPool2d(2)
    body = conv(3, 16), pool, conv(16, 32), pool, conv(32, 32), pool, conv(32, 64)
    network = nn.Sequential(*body, nn.Flatten(), nn.Linear(64 * 4 * 4, 10))
    batches = torch.cat([torch.randperm(len(train.labels)) for _ in range(2)]).split(64)
    optimizer = torch.optim.Adam(network.parameters())
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 5e-3, len(batches))
    for x, labels in map(train.batch, batches):
        optimizer.zero_grad()
        torch.autograd.backward(nn.functional.cross_entropy(network(x), labels))
        optimizer.step()
        schedule.step()
    return network.eval()


@torch.no_grad()
def accuracies(network: Any, x: Tensor, labels: Tensor, steps: Sequence[int]) -> dict[str, float]:
    """The accuracy after each number of steps, from one run of the largest."""
    list(network.layers.values())[-1].mean = False
    sums = torch.cat([network(direct(part, max(steps))).cumsum(0) for part in x.split(4)], 1)
    return {f"steps_{n}": float((sums[n - 1].argmax(1) == labels).double().mean()) for n in steps}


def main() -> None:
    """Train, convert and evaluate with each seed."""
    options = parse_arguments(__doc__)
    torch.set_num_threads(1)
    seeds, (data, train, test) = [0] if options.quick else [0, 1, 2], datasets.load_cifar10(options.quick)
    (x, labels), rows = test.batch(torch.arange(len(test.labels))[:2000]), []
    for seed in seeds:
        relu = train_relu_network(train, seed)
        with torch.no_grad():
            exact = float((relu(x).argmax(1) == labels).double().mean())
        for most, steps in STEPS.items():
            found = accuracies(from_ann(relu, train.batch(torch.arange(256))[0], max_spikes=most), x, labels, steps)
            rows.append({"data": data, "seed": seed, "max_spikes": most, "relu": exact, **found})
    finish("from_ann", options, seeds, rows, [])


if __name__ == "__main__":
    main()
