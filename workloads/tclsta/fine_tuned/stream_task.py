"""What all tasks that train the motion stream share: its input, its recipe, and the calibration after training.

A subclass reads the clips, creates the model, and defines its sums. This class turns their maps of change into images.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import Any, Final, TypeVar

import numpy as np
import torch
from torch import Tensor

from workloads.dataset_task import ClassificationTask
from workloads.own_data import Array
from workloads.pretrained.calibration import calibrate_statistics
from workloads.pretrained.classifier import SummedClassifier
from workloads.pretrained.confidence import CONFIDENCE_SIZE, fit_logit_factor, sum_batch_confidences
from workloads.pretrained.family import Backbone
from workloads.pretrained.settings import open_backbone
from workloads.pretrained.statistics import Sums
from workloads.progress import Progress
from workloads.readers.clips.changes import ChangeReader
from workloads.task import Loss, RoundContext, ValidationQuery, evaluation_mode
from workloads.tclsta.fine_tuned.feature_cache import FeatureCache
from workloads.tclsta.fine_tuned.images import compose_images, compose_varied_images, make_moving_maps
from workloads.tclsta.settings import Settings
from workloads.tuning_recipe import TuningRecipe

_RECIPE: Final = TuningRecipe(sample_examples=8, head_lr_factor=1.0, whitening_rank=18)
M = TypeVar("M", bound=SummedClassifier)


class MotionStreamTask(ClassificationTask[Settings, M]):
    """Sums set the head, rounds train all layers, and sums set the head again."""

    def __init__(self, settings: Settings, seed: int) -> None:
        self.reader = ChangeReader.from_settings(settings)
        self._features = FeatureCache()
        super().__init__(settings, seed)

    @cached_property
    def backbone(self) -> Backbone:
        """The converted backbone. Errors are those of `open_backbone`."""
        return open_backbone(self.settings)

    def encode(self, arrays: Array | Tensor, rng: np.random.Generator | None = None) -> Tensor:
        """One view of each clip (B, steps, S, S) as its images (1, B, intervals size size)."""
        maps = arrays if isinstance(arrays, Tensor) else torch.tensor(arrays)
        if rng is not None and self.settings.augment:
            images = compose_varied_images(maps, self.settings.size, rng)
        else:
            images = compose_images(maps, self.settings.size)
        return images.flatten(1)[None].half().float()

    def calibrate(self, model: M) -> None:
        """Standardise the features as those of generated images that move. A round of sums replaces this."""

        def compute(images: Tensor) -> Tensor:
            return model.compute_features(self.encode(make_moving_maps(images, self.reader.steps)))

        with evaluation_mode(model):
            calibrate_statistics(model.statistics, self.reader.side, compute)

    def constant_names(self, model: M) -> list[str]:
        """The statistics."""
        return model.list_constant_names()

    def create_optimizer(self, model: M, context: RoundContext) -> torch.optim.Optimizer:
        """See `TuningRecipe`."""
        return _RECIPE.create_optimizer(self, model, context)

    def create_loss(self, model: M, context: RoundContext) -> Loss:
        """See `TuningRecipe`."""
        return _RECIPE.create_loss(self, context)

    def evaluate(self, model: M) -> dict[str, float]:
        """The scores of a classifier, and the work of the optimizer on the host."""
        if scores := super().evaluate(model):
            scores.update(_RECIPE.count_host_work(self, model))
        return scores

    def is_trained(self, model: M) -> bool:
        """Whether the stages have seen training clips."""
        return not model.has_same_stages(self.build_model())

    def create_query(self, model: M, totals: Sums) -> ValidationQuery | None:
        """Held-out clips calibrate the confidence of a trained model. A published set has only its test clips."""
        if self.settings.data != "own" or not self.is_trained(model):
            return None
        return ValidationQuery({}, CONFIDENCE_SIZE, lambda sums: model.scale_logits(fit_logit_factor(sums)))

    def answer_query(
        self, model: M, arrays: Mapping[str, Any], partition: int, partitions: int, report: Progress
    ) -> Sums:
        """A worker's sums for `create_query`."""
        return sum_batch_confidences(model, self.test_batches(), lambda done: report(done, len(self.data.test)))
