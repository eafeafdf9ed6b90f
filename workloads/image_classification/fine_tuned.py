"""Image classification with a backbone whose layers all train, on small, augmented images."""

from __future__ import annotations

import numpy as np
import torch
from torch import Tensor

from neuro_engine.models import prepare_input
from neuro_engine.trace import Trace
from workloads.data.dataset import Labelled, Splits
from workloads.data.distortion import distort, shift, warp, warp_or_shift
from workloads.data.transforms import Pixels, as_tensor
from workloads.image_classification.datasets import load_images
from workloads.image_classification.inference import choose_samples, draw_samples
from workloads.image_classification.model import TunedClassifier
from workloads.image_classification.on_backbone import BackboneClassification
from workloads.own_data import OwnData
from workloads.pretrained.calibration import calibrate_statistics
from workloads.pretrained.example_sums import apply_example_totals
from workloads.pretrained.statistics import Sums
from workloads.samples import Sample
from workloads.task import Loss, RoundContext, evaluation_mode
from workloads.tuning_recipe import TuningRecipe, trace_sums

_CONTRAST_FLOOR = 5.0
"""Grey levels that are added to an image's standard deviation, so that a plain image stays plain."""
_GRADUAL = TuningRecipe(head_lr_factor=2.0, whitening_rank=18, warms_up=True)
_RECIPES = {"direct": TuningRecipe(), "gradual": _GRADUAL, "plain": _GRADUAL}
_AUGMENTATIONS = {"direct": warp, "gradual": warp_or_shift, "plain": shift}


class FineTunedClassification(BackboneClassification[TunedClassifier]):
    """The task of the setting `fine_tune`. The examples of `data` are images."""

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        """A worker's private images, those in the setting `folder`, or handwritten digits."""
        return load_images(self.settings, own, self.classes if own else ())

    def scale_images(self, pixels: Tensor) -> Tensor:
        """As in the backbone's own training. The other recipes give each image the mean 0 and a contrast near 1."""
        images = pixels.movedim(3, 1).contiguous().float()
        if self.settings.recipe == "plain":
            return prepare_input(images / 255, self.backbone.info.input)[None]
        images = images - images.mean((1, 2, 3), keepdim=True)
        return (images / (images.std((1, 2, 3), keepdim=True) + _CONTRAST_FLOOR))[None]

    def encode(self, arrays: Pixels, rng: np.random.Generator | None = None) -> Tensor:
        """Images (B, S, S, 3) as the vectors (1, B, F) that the model also gets in a prediction."""
        s, pixels = self.settings, as_tensor(arrays)
        if rng and s.augment:
            mirror = s.mirror and s.data != "digits"
            if s.distort:
                pixels = as_tensor(distort(arrays, rng, mirror=mirror))
            else:
                pixels = _AUGMENTATIONS[s.recipe](pixels.movedim(3, 1).float(), rng, mirror).movedim(1, 3)
        return self.scale_images(pixels).flatten(2).half().float()

    def create_model(self) -> TunedClassifier:
        """The pretrained stages, with a random head."""
        return TunedClassifier(self.backbone, self.settings, self.classes)

    def calibrate(self, model: TunedClassifier) -> None:
        """Standardise the features as those of generated images. A round of sums replaces this."""
        with evaluation_mode(model):
            size = self.settings.size
            calibrate_statistics(model.statistics, size, lambda x: model.compute_features(self.encode(x.numpy())))

    def create_optimizer(self, model: TunedClassifier, context: RoundContext) -> torch.optim.Optimizer:
        """See `TuningRecipe`. A head that no sums have set has nothing to keep, and far to go."""
        recipe = _RECIPES[self.settings.recipe]
        if not model.has_sums:
            recipe = TuningRecipe(whitening_rank=recipe.whitening_rank)
        return recipe.create_optimizer(self, model, context)

    def create_loss(self, model: TunedClassifier, context: RoundContext) -> Loss:
        """See `TuningRecipe`."""
        return _RECIPES[self.settings.recipe].create_loss(self, context)

    def evaluate(self, model: TunedClassifier) -> dict[str, float]:
        """The scores on the test set, and the host's work for a step of the optimizer."""
        if scores := super().evaluate(model):
            scores.update(_RECIPES[self.settings.recipe].count_host_work(self, model))
        return scores

    def trace_backbone(self, partition: int, partitions: int) -> Trace | None:
        """Two passes for each image, one in each round of sums."""
        if not (method := self.sums()) or not method.after_training:
            return None
        return trace_sums(self, self.partition_indices(partitions)[partition][: self._batch_images].tolist(), passes=2)

    def apply_totals(self, model: TunedClassifier, step: int, totals: Sums) -> None:
        balanced = self.settings.balances_head
        if head := apply_example_totals(model.statistics, step, totals, balanced=balanced, discriminant=True):
            model.load_logits(head, on_trained_stages=self._has_trained_stages(model))

    def samples(self, model: TunedClassifier) -> list[Sample]:
        """A few test images, with the predicted class and the true one."""
        examples = self.data.test.read(choose_samples(len(self.data.test)))
        return draw_samples(self.describe_predictions(model, examples), [image for image, _ in examples])
