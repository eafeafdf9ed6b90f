"""The federated task: which worker trains on which images, and how."""

from __future__ import annotations

import dataclasses
import functools
import itertools
import math
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import torch
from torch import nn

from neuro_engine import models
from neuro_engine.calibration import calibrate
from neuro_engine.network import SpikingNetwork
from neurofed.errors import ConfigError
from workloads import partition
from workloads.base import Batch, evaluate_classifier
from workloads.data.image_datasets import ImageFolder, Images, Indices
from workloads.data.transforms import CenterCrop, Pixels, augment, encode
from workloads.image_classification.datasets import DIGITS, digits, leaves_in_colour
from workloads.image_classification.model import build
from workloads.image_classification.settings import Settings
from workloads.optimizers import adam_or_sgd
from workloads.own_data import KINDS, OwnData, listed, names_of, text_of
from workloads.prediction import FileInput
from workloads.samples import Sample, describe_prediction
from workloads.settings import data_folder, require

# Each stream of random numbers has a number of its own after the seed, so that no two streams are the same.
_PARTITION, _ORDER, _LEAVES = 101, 102, 103
_CALIBRATION_IMAGES = 16
_DROP = 5
"""Factor by which the learning rate drops."""
_TEST_FRAMES = 200
"""Number of images in a test batch times time steps. It limits the memory."""
_SAMPLES = 8
_SAMPLE_SIDE = 96
"""Least number of rows and columns of a published sample, in pixels."""


class ImageClassification:
    """Classifies images; satisfies `workloads.base.FederatedTask` and `workloads.own_data.TakesOwnData`.

    With data `own` it has no images until `use_own_data` is called, but its model can be built and calibrated.
    """

    def __init__(self, settings: Settings, seed: int) -> None:
        self._settings, self._seed = settings, seed
        self._shared = settings.data != "own"
        self._lr, self._drops = settings.lr, _rounds(settings.lr_drops)
        folder = data_folder(settings.folder, settings.data, used=settings.data == "folder")
        self._classes = _named(settings.classes)
        self._train: Images
        self._test: Images
        if settings.data == "digits":
            require(
                not self._classes, f"setting 'classes': digits have fixed classes, got {settings.classes!r}: remove it"
            )
            self._classes = DIGITS
            self._train, self._test = digits(settings.size)
        else:
            common = OwnData(folder, listed(folder, settings.takes) if self._shared else ())
            self._classes = self._classes or tuple(sorted({example.label for example in common.train}))
            self._take(common)
        require(
            len(self._classes) > 1,
            f"expected images of at least two classes, got {', '.join(self._classes) or 'none'}: "
            "put each class into its own folder, or name the classes in workload.classes",
        )

    @property
    def epochs(self) -> int:
        """Number of passes over its images that a worker makes in each round."""
        return self._settings.local_epochs

    @property
    def precision(self) -> str:
        """Number format in which workers train."""
        return self._settings.precision

    @property
    def micro_batch(self) -> int:
        """Number of images of a batch that are in memory at once; 0 means all."""
        return self._settings.micro_batch

    def use_own_data(self, own: OwnData) -> None:
        """Train and evaluate on these images. Images of other classes are left out."""
        self._shared = False
        self._take(own)

    def build_model(self) -> SpikingNetwork:
        """Build the initial model, the same at every call. Torch's random generator does not change."""
        s, classes = self._settings, len(self._classes)
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(self._seed)
            if s.model == "conv3":
                return build(classes=classes, size=s.size, channels=s.channels, leak=s.leak, norm=s.norm)
            try:
                return models.build(
                    s.model, classes=classes, channels=3, side=s.size, width=s.width, norm=s.norm, leak=s.leak
                )
            except ValueError as error:
                raise ConfigError(f"setting 'size': {error}") from None

    def calibrate(self, model: SpikingNetwork) -> None:
        """Set the gains of the layers in place, on generated images."""
        calibrate(model, encode(_leaves(self._seed, self._settings.size), self._settings.steps))

    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of images in each partition.

        Raises:
            ConfigError: if there are fewer images than partitions.
        """
        return [len(part) for part in self._parts(partitions)]

    def batches_in_pass(self, partition: int, partitions: int) -> int:
        """Number of batches that `train_batches` returns. It returns fewer if no image of a batch can be read."""
        return math.ceil(self.partition_sizes(partitions)[partition] / self._settings.batch_size)

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """One pass over a partition. The order depends only on the seed and the four arguments."""
        s = self._settings
        self._lr = s.lr / _DROP ** sum(round_number > drop for drop in self._drops)
        rng = np.random.default_rng([self._seed, _ORDER, partition, round_number, epoch])
        order = rng.permutation(self._parts(partitions)[partition])
        for start in range(0, len(order), s.batch_size):
            pixels, labels = self._train.read(order[start : start + s.batch_size])
            if s.augment:
                pixels = augment(pixels, rng, mirror=s.mirror and s.data != "digits")
            if len(labels):
                yield self._batch(pixels, labels)

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Mean cross-entropy in nats, from logits (B, classes) and class numbers (B,)."""
        return nn.functional.cross_entropy(outputs, targets)

    def optimizer(self, model: nn.Module) -> torch.optim.Optimizer:
        """Make a new optimizer for all parameters. `train_batches` sets its learning rate for the round."""
        return adam_or_sgd(self._settings.optimizer, model, lambda: self._lr, self._settings.momentum)

    def test_batches(self) -> Iterator[Batch]:
        """The test images, in order."""
        count = len(self._test.labels)
        each = max(1, _TEST_FRAMES // self._settings.steps)
        for start in range(0, count, each):
            pixels, labels = self._test.read(np.arange(start, min(start + each, count)))
            if len(labels):
                yield self._batch(pixels, labels)

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Accuracy and loss on the test images. Empty if there are none."""
        batches = self.test_batches()
        first = next(batches, None)
        return {} if first is None else evaluate_classifier(model, itertools.chain([first], batches), self.loss)

    def samples(self, model: nn.Module) -> list[Sample]:
        """A few test images, with the class that the model predicts and the true class."""
        count = len(self._test.labels)
        chosen = np.random.default_rng(0).permutation(count)[:_SAMPLES]
        pixels, labels = self._test.read(np.sort(chosen))
        if not len(labels):
            return []
        training = model.training
        model.eval()
        with torch.no_grad():
            sure, named = model(self._batch(pixels, labels).inputs).softmax(dim=1).max(dim=1)
        model.train(training)
        zoom = math.ceil(_SAMPLE_SIDE / self._settings.size)
        rows = zip(pixels.repeat(zoom, 1).repeat(zoom, 2), labels, named, sure.tolist(), strict=True)
        return [
            Sample(describe_prediction(self._classes[true], self._classes[said], p), image)
            for image, true, said, p in rows
        ]

    def file_input(self) -> FileInput:
        """See `workloads.prediction.ClassifiesFiles`."""
        s, square = self._settings, CenterCrop(self._settings.size)

        def read(path: Path) -> torch.Tensor:
            return encode(square(path)[None], s.steps)

        alone = dataclasses.replace(s, data="own", folder="", classes=text_of(self._classes))
        return FileInput(self._classes, KINDS["images"], read, alone)

    def _take(self, own: OwnData) -> None:
        own.keep_classes(self._classes)
        self._train, self._test = (
            ImageFolder(own, examples, self._classes, self._settings.size) for examples in (own.train, own.test)
        )

    def _parts(self, partitions: int) -> list[Indices]:
        """The indices of the images in each partition. With a worker's own data, each has all of them."""
        s, labels = self._settings, self._train.labels
        if not self._shared:
            return [np.arange(len(labels))] * partitions
        require(1 <= partitions <= len(labels), f"expected from 1 to {len(labels)} workers, got {partitions}")
        rng = np.random.default_rng([self._seed, _PARTITION, partitions])
        return partition.divide(s.partition, labels, partitions, rng, alpha=s.alpha, classes=s.classes_per_worker)

    def _batch(self, pixels: Pixels, labels: Indices) -> Batch:
        return Batch(encode(pixels, self._settings.steps), torch.from_numpy(labels))


@functools.cache
def _leaves(seed: int, size: int) -> Pixels:
    rng = np.random.default_rng([seed, _LEAVES])
    return np.stack([leaves_in_colour(rng, size) for _ in range(_CALIBRATION_IMAGES)])


def _rounds(text: str) -> tuple[int, ...]:
    try:
        return tuple(int(number) for number in text.split(",")) if text else ()
    except ValueError:
        raise ConfigError(f"setting 'lr_drops': expected rounds such as 40,60, got {text!r}") from None


def _named(classes: str) -> tuple[str, ...]:
    try:
        return names_of(classes)
    except ValueError as error:
        raise ConfigError(f"setting 'classes': {error}") from None
