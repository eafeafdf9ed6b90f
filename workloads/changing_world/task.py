"""The task of image classification, with images of the old world or of the new one."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, fields, replace

import numpy as np
import torch
from torch import Tensor

from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from workloads.base import Batch, evaluate_classifier
from workloads.changing_world.changes import add_glare, tilt_camera
from workloads.changing_world.settings import Settings
from workloads.image_classification.settings import Settings as ImageSettings
from workloads.image_classification.task import ImageClassification
from workloads.prediction import FileInput
from workloads.task import RoundContext

OLD, NEW = "old", "new"
"""The worlds. Their scores are `accuracy/old` and `accuracy/new`."""
_TRAIN_STREAM, _TEST_STREAM = 501, 502
_NEW_CLASSES_FRACTION = 0.3


class ChangingWorld(ImageClassification):
    """Classifies images that change after a round. `settings` are those of the images, `world` has the change too."""

    def __init__(self, settings: Settings, seed: int) -> None:
        names = {field.name for field in fields(ImageSettings)}
        shared = {name: value for name, value in asdict(settings).items() if name in names}
        super().__init__(ImageSettings(data="folder" if settings.folder else "digits", **shared), seed)
        self.world = settings
        self._first_new_class = math.floor(len(self.classes) * (1 - _NEW_CLASSES_FRACTION))

    def batches_in_pass(self, partition: int, partitions: int) -> None:
        """Not known: it depends on the round."""

    def epoch_batches(self, context: RoundContext, epoch: int) -> Iterator[Batch]:
        """The partition as it looks in this round."""
        s = self.world
        worlds = (OLD,) if context.round_number <= s.change_after else (OLD, NEW) if s.keep_old else (NEW,)
        return self._mix_worlds(super().epoch_batches(context, epoch), worlds, context.rng(_TRAIN_STREAM, epoch))

    def evaluate(self, model: SpikingNetwork) -> dict[str, float]:
        """The accuracy in each world, and the means of accuracy and loss over both."""
        by_world = {}
        for world in (OLD, NEW):
            batches = self._mix_worlds(self.test_batches(), (world,), np.random.default_rng(_TEST_STREAM))
            by_world[world] = evaluate_classifier(model, batches, self.loss)
        means = {name: (by_world[OLD][name] + by_world[NEW][name]) / 2 for name in by_world[OLD]}
        return means | {f"{metrics.ACCURACY}/{world}": scores[metrics.ACCURACY] for world, scores in by_world.items()}

    def samples(self, model: SpikingNetwork) -> None:  # type: ignore[override]
        """None, because they would show only the old world."""

    def file_input(self) -> FileInput:
        """See `BaseTask`."""
        return replace(super().file_input(), settings=None)

    def _mix_worlds(self, batches: Iterable[Batch], worlds: Sequence[str], rng: np.random.Generator) -> Iterator[Batch]:
        """The images as they look in some worlds, shuffled into full batches."""
        changed = [self._change(batch.inputs[0], batch.targets, world, rng) for batch in batches for world in worlds]
        if not changed:
            return
        images, labels = (torch.cat(part) for part in zip(*changed, strict=True))
        order, size = torch.from_numpy(rng.permutation(len(labels))), self.settings.batch_size
        for start in range(0, len(order), size):
            chosen = order[start : start + size]
            yield Batch(images[chosen].expand(self.settings.steps, -1, -1, -1, -1), labels[chosen])

    def _change(self, images: Tensor, labels: Tensor, world: str, rng: np.random.Generator) -> tuple[Tensor, Tensor]:
        if self.world.change == "classes":
            present = (labels >= self._first_new_class) == (world == NEW)
            return images[present], labels[present]
        if world == OLD:
            return images, labels
        return tilt_camera(images) if self.world.change == "camera" else add_glare(images, rng), labels
