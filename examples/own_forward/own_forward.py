"""Trains a network of snnTorch, which has a forward method of its own, on two workers, and prints the cost.

.venv/bin/python -m pip install -e '.[interop]' ./examples/own_forward
python -m own_forward
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
import torch
import torch.nn.functional as F
from sklearn.datasets import load_digits
from torch import Tensor, nn

import neurofed
from neuro_engine.convert import from_snntorch
from neuro_engine.encoding import direct
from neuro_engine.network import SpikingNetwork
from workloads import partition
from workloads.base import Batch, Workload, evaluate_classifier
from workloads.plugin import Plugin

STEPS, BATCH, TEST = 8, 32, 360


def snntorch_network() -> nn.Module:
    """The network as its author wrote it: a loop over time, functions of torch, and a residual connection."""
    import snntorch as snn

    class Network(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.conv1, self.lif1 = nn.Conv2d(1, 16, 3, padding=1), snn.Leaky(beta=0.9)
            self.conv2, self.lif2 = nn.Conv2d(16, 16, 3, padding=1), snn.Leaky(beta=0.9)
            self.fc, self.lif3 = nn.Linear(16 * 4 * 4, 10), snn.Leaky(beta=0.9)

        def forward(self, x: Tensor) -> Tensor:
            mem1, mem2, mem3 = self.lif1.reset_mem(), self.lif2.reset_mem(), self.lif3.reset_mem()
            spikes = []
            for _ in range(STEPS):
                spk1, mem1 = self.lif1(self.conv1(x), mem1)
                spk2, mem2 = self.lif2(self.conv2(spk1), mem2)
                pooled = F.max_pool2d(spk1 + spk2, 2)
                spk3, mem3 = self.lif3(self.fc(pooled.flatten(1)), mem3)
                spikes.append(spk3)
            return torch.stack(spikes).mean(0)

    return Network()


@dataclass(frozen=True, slots=True)
class Settings:
    """Settings for `--set workload.KEY=VALUE`."""

    rounds: int = 3
    lr: float = 3e-3


class Digits:
    """Classifies handwritten digits."""

    epochs = 1
    precision = "fp16"

    def __init__(self, settings: Settings, seed: int) -> None:
        self._settings, self._seed = settings, seed
        digits = load_digits()
        self._images = torch.tensor(digits.images / 16, dtype=torch.float32).unsqueeze(1)
        self._labels = torch.tensor(digits.target)

    def build_model(self) -> SpikingNetwork:
        """A new initial model, the same at every call."""
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(self._seed)
            return from_snntorch(snntorch_network(), example=torch.zeros(2, 1, 8, 8), analog_input=True)

    def calibrate(self, model: SpikingNetwork) -> None:
        """Keep the initial weights of snnTorch."""

    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of pictures in each part."""
        return [len(part) for part in self._parts(partitions)]

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """One pass over a part, in random order."""
        rng = np.random.default_rng([self._seed, partition, round_number, epoch])
        yield from self._batches(rng.permutation(self._parts(partitions)[partition]))

    def loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Cross-entropy of the firing rates."""
        return F.cross_entropy(outputs * STEPS, targets)

    def optimizer(self, model: nn.Module) -> torch.optim.Optimizer:
        """A new optimizer for each round."""
        return torch.optim.Adam(model.parameters(), lr=self._settings.lr)

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Accuracy and loss on the last pictures."""
        return evaluate_classifier(model, self._batches(np.arange(len(self._labels))[-TEST:]), self.loss)

    def _parts(self, partitions: int) -> list[np.ndarray]:
        rng = np.random.default_rng([self._seed, partitions])
        return partition.iid(self._labels[:-TEST].numpy(), partitions, rng)

    def _batches(self, order: np.ndarray) -> Iterator[Batch]:
        for chosen in torch.as_tensor(order).split(BATCH):
            yield Batch(direct(self._images[chosen], STEPS), self._labels[chosen])


WORKLOAD: Workload[Settings] = Plugin(
    "own-forward", "handwritten digits, with a network of snnTorch", {"small": Settings()}, "own_forward:Digits"
)


if __name__ == "__main__":
    run = neurofed.run("own-forward", workers=2, progress=False)
    for row in run.rounds:
        print(f"round {row['round']}: accuracy {row['accuracy']:.1%}, {row['energy_j'] * 1e6:.0f} µJ on the chips")
    print(f"all rounds: {run.report['final']['energy_j'] * 1e6:.0f} µJ (modelled)")
