"""The task of image classification, with images of the old world or of the new one."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, fields, replace
from functools import cache, partial

import numpy as np
import torch
from torch import Tensor

from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from neurofed.scoring.scores import Evaluation, Tally
from workloads.base import Batch, evaluate_classifier
from workloads.changing_world.changes import add_glare, tilt_camera
from workloads.changing_world.settings import Settings
from workloads.dataset_task import AugmentedBatch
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
        if context.round_number <= s.change_after:
            worlds = [OLD]
        elif s.keep_old:
            worlds = [OLD, NEW]
        else:
            worlds = [NEW]
        return self._mix_worlds(super().epoch_batches(context, epoch), worlds, context.rng(_TRAIN_STREAM, epoch))

    def evaluate(self, model: SpikingNetwork) -> dict[str, float]:
        """The accuracy in each world, and the means of accuracy and loss over both.

        If the worlds have different classes, that mean is no fraction of the images. Then it has no counts.
        """
        by_world, tally = {}, Tally()
        for world in (OLD, NEW):
            batches = self._mix_worlds(self.test_batches(), (world,), np.random.default_rng(_TEST_STREAM))
            by_world[world] = evaluate_classifier(model, batches, self.loss, tally)
        means = {name: (by_world[OLD][name] + by_world[NEW][name]) / 2 for name in by_world[OLD]}
        parts = {f"{metrics.ACCURACY}/{world}": scores[metrics.ACCURACY] for world, scores in by_world.items()}
        return Evaluation(means | parts, None if self.world.change == "classes" else tally.compute_scores(self.classes))

    def samples(self, model: SpikingNetwork) -> None:  # type: ignore[override]
        """None, because they would show only the old world."""

    def file_input(self) -> FileInput:
        return replace(super().file_input(), settings=None)

    def _mix_worlds(self, batches: Iterable[Batch], worlds: Sequence[str], rng: np.random.Generator) -> Iterator[Batch]:
        """The images as they look in some worlds, shuffled into full batches."""
        pairs = [(batch, world) for batch in batches for world in worlds]
        if not pairs:
            return
        changed = [self._change(batch, world, rng) for batch, world in pairs]
        images, labels = (torch.cat(part) for part in zip(*changed, strict=True))

        @cache
        def originals() -> Tensor:
            # The offset tells an image of the new world from the same one in the old world
            stored = ((self._select(batch.without_augmentation(), world), world) for batch, world in pairs)
            return torch.cat([images + (world == NEW) for (images, _), world in stored])

        def batch_of(images: Tensor, chosen: Tensor) -> Batch:
            return Batch(images[chosen].expand(self.settings.steps, -1, -1, -1, -1), labels[chosen])

        for chosen in torch.from_numpy(rng.permutation(len(labels))).split(self.settings.batch_size):
            batch = batch_of(images, chosen)
            if batch.size:
                read_originals = partial(lambda c: batch_of(originals(), c), chosen)
                # In the evaluation, an image has the same index in both worlds: they are one group.
                yield AugmentedBatch(batch.inputs, batch.targets, read_originals, groups=chosen.tolist())

    def _select(self, batch: Batch, world: str) -> tuple[Tensor, Tensor]:
        """The images and labels of the classes that a world has."""
        if self.world.change != "classes":
            return batch.inputs[0], batch.targets
        present = (batch.targets >= self._first_new_class) == (world == NEW)
        return batch.inputs[0][present], batch.targets[present]

    def _change(self, batch: Batch, world: str, rng: np.random.Generator) -> tuple[Tensor, Tensor]:
        images, labels = self._select(batch, world)
        if world == OLD or self.world.change == "classes":
            return images, labels
        return tilt_camera(images) if self.world.change == "camera" else add_glare(images, rng), labels
