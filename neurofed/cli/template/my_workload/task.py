"""The task: its data and its model. Partitions, batches, the optimizer and evaluation come from the base class."""

import numpy as np
import torch

from my_workload import Settings
from my_workload.data import SIDE, load_splits, read_small
from neuro_engine.calibration import calibrate
from neuro_engine.encoding import direct
from neuro_engine.layers import Flatten, MaxPool2d, Readout, SpikingConv2d, SpikingLinear
from neuro_engine.network import SpikingNetwork
from workloads.data.dataset import Labelled, Splits
from workloads.dataset_task import ClassificationTask
from workloads.own_data import KINDS, Array, OwnData
from workloads.prediction import FileInput


class Classifier(ClassificationTask[Settings, SpikingNetwork]):
    """Classifies images. Results must depend only on `self.settings`, `self.seed` and the worker's private folder."""

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        """The examples for training and for testing."""
        return load_splits(self.settings, own)

    def encode(self, arrays: Array, rng: np.random.Generator | None = None) -> torch.Tensor:
        """Turn images (B, H, W) into the input (T, B, 1, H, W). Training batches get `rng`, for augmentation."""
        return direct(torch.from_numpy(arrays).unsqueeze(1) / 255, self.settings.steps)

    def create_model(self) -> SpikingNetwork:
        """The network. The base class has seeded torch."""
        layers = {
            "conv": SpikingConv2d(1, 8, 3, padding=1, analog_input=True),
            "pool": MaxPool2d(2),
            "flatten": Flatten(),
            "hidden": SpikingLinear(8 * (SIDE // 2) ** 2, self.settings.hidden),
            "readout": Readout(self.settings.hidden, len(self.classes)),
        }
        return SpikingNetwork(layers)

    def calibrate(self, model: SpikingNetwork) -> None:
        """Set the gains of the layers, on random images."""
        calibrate(model, self.encode(np.random.default_rng(self.seed).integers(256, size=(32, SIDE, SIDE))))

    def file_input(self) -> FileInput:
        """How `neurofed predict` reads an image."""
        return FileInput(self.classes, KINDS["images"], lambda path: self.encode(read_small(path)[None]))
