"""A plug-in that uses no built-in workload: a linear classifier of an image's mean colour."""

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
import torch
from PIL import Image

from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork
from workloads.data.dataset import file_splits
from workloads.dataset_task import ClassificationTask, parse_classes
from workloads.own_data import Layout
from workloads.plugin import Plugin
from workloads.pretrained.private.head import PrivateHead
from workloads.pretrained.private.sums import PrivateExamples
from workloads.settings import ClassificationSettings
from workloads.task import PrivateHeadMethod, SumsMethod


@dataclass(frozen=True, kw_only=True)
class Settings(ClassificationSettings):
    takes: ClassVar[Layout] = Layout(("images",))
    privacy_obstacle: ClassVar[str] = ""
    rounds: int = 2
    data: str = "own"
    classes: str = "left,right"
    lr: float = 0.2
    has_trained_start: bool = False
    """Replaces the sums by weights that come with the workload."""
    shift: float = 0.0
    """Moves the boundary of those weights. From 1 to 1.3, ever more images of the class `left` are wrong."""
    starts_wrong: bool = False
    learns_wrong: bool = False


def read_colour(path):
    with Image.open(path) as image:
        return np.asarray(image, np.float32).mean((0, 1)) / 64 - 1


@torch.no_grad()
def load_linear(model, weight, centre):
    model.layers["readout"].weight.copy_(torch.tensor(weight))
    model.layers["readout"].bias.copy_(torch.tensor(-weight @ centre))


class ColourTask(ClassificationTask):
    def datasets(self, own):
        return file_splits(own, parse_classes(self.settings.classes), read_colour)

    def encode(self, arrays, rng=None):
        return torch.tensor(arrays)[None]

    def create_model(self):
        return SpikingNetwork({"readout": Readout(3, 2, leak=0.0, analog_input=True)})

    def calibrate(self, model):
        sign = 1 if self.settings.has_trained_start and not self.settings.starts_wrong else -1
        load_linear(model, sign * np.array([[0.1, 0, -0.1], [-0.1, 0, 0.1]]), np.array([self.settings.shift, 0, 0]))

    def create_loss(self, model, context):
        return lambda outputs, targets: self.loss(outputs, 1 - targets if self.settings.learns_wrong else targets)

    def read_features(self):
        return np.stack([colour for colour, _ in self.data.train.read(range(len(self.data.train)))])

    def sums(self):
        def compute(_model, _step, _partition, _partitions, _report):
            rows = np.pad(self.read_features(), ((0, 0), (0, 1)), constant_values=1)
            return (1000 * np.eye(2)[self.data.train.labels].T @ rows).astype(np.int64).ravel()

        def apply_totals(model, _step, totals):
            means = totals.reshape(2, 4)[:, :3] / totals.reshape(2, 4)[:, 3:]
            load_linear(model, 0.1 * means, means.mean(0))

        return None if self.settings.has_trained_start else SumsMethod(lambda _model: [8], compute, apply_totals)

    def private_head(self):
        def read_examples(own):
            self.use_own_data(own)
            labels = self.data.train.labels
            return PrivateExamples(self.read_features(), labels, [[index] for index in range(len(labels))])

        return PrivateHeadMethod(
            read_examples,
            lambda: (PrivateExamples(np.eye(2, 3), np.arange(2), [[0], [1]]), None),
            lambda _model, release: PrivateHead.start(np.zeros(3), 1.0, np.ones(3), 2, release),
            lambda model, head: load_linear(model, head.logit_weight / head.scale, head.mean),
        )


WORKLOAD = Plugin("colours", "the mean colour of images", {"small": Settings()}, "support.linear_plugin:ColourTask")
