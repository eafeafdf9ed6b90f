"""The federated task: that of image classification, with images of the old world or of the new one."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

import numpy as np
import torch
from torch import Tensor, nn

from neurofed import metrics
from workloads.base import Batch, evaluate_classifier
from workloads.changing_world.changes import other_camera, other_light
from workloads.changing_world.settings import Settings
from workloads.image_classification.settings import Settings as ImageSettings
from workloads.image_classification.task import ImageClassification
from workloads.prediction import FileInput

OLD, NEW = "old", "new"
"""The worlds. Their scores are `accuracy/old` and `accuracy/new`."""
_TRAIN, _TEST = 501, 502
_NEW_CLASSES = 0.3
_SHARED = ("rounds", "folder", "size", "steps", "channels", "lr", "batch_size", "local_epochs")


class ChangingWorld:
    """Classifies images that change after a round; satisfies `workloads.base.FederatedTask`."""

    def __init__(self, settings: Settings, seed: int) -> None:
        self._settings, self._seed = settings, seed
        plain = ImageSettings(data="folder" if settings.folder else "digits", augment=False)
        plain = replace(plain, **{name: getattr(settings, name) for name in _SHARED})
        self._images = images = ImageClassification(plain, seed)
        self.epochs, self.precision = images.epochs, images.precision
        self.build_model, self.calibrate = images.build_model, images.calibrate
        self.partition_sizes, self.loss, self.optimizer = images.partition_sizes, images.loss, images.optimizer
        self._first_new = math.floor(len(images.file_input().classes) * (1 - _NEW_CLASSES))

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """One pass over a partition, as it looks in this round."""
        s = self._settings
        worlds = (OLD,) if round_number <= s.change_after else (OLD, NEW) if s.keep_old else (NEW,)
        rng = np.random.default_rng([self._seed, _TRAIN, partition, round_number, epoch])
        return self._batches(self._images.train_batches(partition, partitions, round_number, epoch), worlds, rng)

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """The accuracy in each world, and the means of accuracy and loss over both."""
        found = {}
        for world in (OLD, NEW):
            batches = self._batches(self._images.test_batches(), (world,), np.random.default_rng(_TEST))
            found[world] = evaluate_classifier(model, batches, self.loss)
        means = {name: (found[OLD][name] + found[NEW][name]) / 2 for name in found[OLD]}
        return means | {f"{metrics.ACCURACY}/{world}": scores[metrics.ACCURACY] for world, scores in found.items()}

    def file_input(self) -> FileInput:
        """See `workloads.prediction.ClassifiesFiles`."""
        return replace(self._images.file_input(), settings=None)

    def _batches(self, plain: Iterable[Batch], worlds: Sequence[str], rng: np.random.Generator) -> Iterator[Batch]:
        """The images of some worlds, shuffled into full batches."""
        seen = [self._seen(batch.inputs[0], batch.targets, world, rng) for batch in plain for world in worlds]
        if not seen:
            return
        images, labels = (torch.cat(part) for part in zip(*seen, strict=True))
        order, size = torch.from_numpy(rng.permutation(len(labels))), self._settings.batch_size
        for start in range(0, len(order), size):
            some = order[start : start + size]
            yield Batch(images[some].expand(self._settings.steps, -1, -1, -1, -1), labels[some])

    def _seen(self, images: Tensor, labels: Tensor, world: str, rng: np.random.Generator) -> tuple[Tensor, Tensor]:
        if self._settings.change == "classes":
            present = (labels >= self._first_new) == (world == NEW)
            return images[present], labels[present]
        if world == OLD:
            return images, labels
        return other_camera(images) if self._settings.change == "camera" else other_light(images, rng), labels
