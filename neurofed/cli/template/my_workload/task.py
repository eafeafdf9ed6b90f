"""The task: the model, its training, and the distribution of the data over the workers.

The aggregator and each worker create the task from the settings and the seed. All results here must depend only on
these, and on the worker's private folder.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from my_workload import Settings
from my_workload.data import DIGITS, NO_PICTURES, SIDE, Pictures, digits, in_folder, small
from neuro_engine.calibration import calibrate
from neuro_engine.encoding import direct
from neuro_engine.layers import Flatten, MaxPool2d, Readout, SpikingConv2d, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neurofed.errors import ConfigError
from workloads import partition
from workloads.base import Batch, evaluate_classifier
from workloads.own_data import KINDS, OwnData, parse_class_names
from workloads.prediction import FileInput

_BATCH = 32
_PARTITION, _ORDER = 1, 2


class Classifier:
    """Classifies pictures.

    Satisfies `workloads.base.FederatedTask` and `CountsBatches`, and `workloads.own_data.TakesOwnData`.
    """

    epochs = 1
    precision = "fp16"

    def __init__(self, settings: Settings, seed: int) -> None:
        self._settings, self._seed = settings, seed
        self._classes = parse_class_names(settings.classes) or DIGITS
        self._own = False
        self._train, self._test = (NO_PICTURES, NO_PICTURES) if settings.classes else digits()

    def use_own_data(self, own: OwnData) -> None:
        """Use this worker's private pictures for training and evaluation."""
        own.keep_classes(self._classes)
        self._own = True
        self._train, self._test = (in_folder(own, part, self._classes) for part in (own.train, own.test))

    def build_model(self) -> SpikingNetwork:
        """A new initial model, the same at every call."""
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(self._seed)
            return SpikingNetwork(
                {
                    "conv": SpikingConv2d(1, 8, 3, padding=1, analog_input=True),
                    "pool": MaxPool2d(2),
                    "flatten": Flatten(),
                    "hidden": SpikingLinear(8 * (SIDE // 2) ** 2, self._settings.hidden),
                    "readout": Readout(self._settings.hidden, len(self._classes)),
                }
            )

    def calibrate(self, model: SpikingNetwork) -> None:
        """Set the gains of the layers, with random input from a fixed seed."""
        noise = torch.rand(32, 1, SIDE, SIDE, generator=torch.Generator().manual_seed(self._seed))
        calibrate(model, direct(noise, self._settings.steps))

    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of pictures in each part."""
        return [len(part) for part in self._parts(partitions)]

    def batches_in_pass(self, partition: int, partitions: int) -> int:
        """Number of batches of `train_batches`. Thanks to this method, a worker creates them one by one."""
        return math.ceil(self.partition_sizes(partitions)[partition] / _BATCH)

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """One pass over a part. The order depends only on the arguments and the seed."""
        rng = np.random.default_rng([self._seed, _ORDER, partition, round_number, epoch])
        order = rng.permutation(self._parts(partitions)[partition])
        return self._batches(self._train, order)

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Mean cross-entropy."""
        return nn.functional.cross_entropy(outputs, targets)

    def optimizer(self, model: nn.Module) -> torch.optim.Optimizer:
        """A new optimizer for each round."""
        return torch.optim.Adam(model.parameters(), lr=self._settings.lr)

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Accuracy and loss on the held-out pictures; empty if there are none."""
        every = np.arange(len(self._test.labels))
        return evaluate_classifier(model, self._batches(self._test, every), self.loss) if len(every) else {}

    def file_input(self) -> FileInput:
        """How `neurofed predict` reads a picture."""
        return FileInput(self._classes, KINDS["images"], self._input)

    def _input(self, path: Path) -> torch.Tensor:
        return direct(torch.from_numpy(small(path))[None, None] / 255, self._settings.steps)

    def _parts(self, partitions: int) -> list[NDArray[np.int64]]:
        """The pictures of each part. With private data, each part has all pictures."""
        labels = self._train.labels
        if self._own:
            return [np.arange(len(labels))] * partitions
        if self._settings.classes:
            raise ConfigError("setting 'classes': expected --data NAME with it, because the digits have fixed classes")
        return partition.iid(labels, partitions, np.random.default_rng([self._seed, _PARTITION, partitions]))

    def _batches(self, pictures: Pictures, order: NDArray[np.int64]) -> Iterator[Batch]:
        for start in range(0, len(order), _BATCH):
            chosen = order[start : start + _BATCH]
            pixels = torch.from_numpy(pictures.pixels[chosen]).unsqueeze(1) / 255
            yield Batch(direct(pixels, self._settings.steps), torch.from_numpy(pictures.labels[chosen]))
