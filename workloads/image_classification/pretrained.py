"""Image classification on the features of a pretrained backbone."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

import numpy as np
import torch
from torch import Tensor

from neuro_engine.models import prepare_input
from neuro_engine.trace import Trace
from neurofed import metrics
from workloads.data.dataset import Labelled, Splits
from workloads.data.transforms import Pixels
from workloads.image_classification import private
from workloads.image_classification.datasets import load_images
from workloads.image_classification.inference import choose_samples, draw_samples
from workloads.image_classification.model import FeatureClassifier, uses_embedding
from workloads.image_classification.on_backbone import BackboneClassification
from workloads.own_data import Array, OwnData
from workloads.pretrained.calibration import calibrate_statistics
from workloads.pretrained.example_sums import apply_example_totals, compute_ridge_path
from workloads.pretrained.features import FeatureDataset
from workloads.pretrained.ridge_validation import (
    VALIDATION_SIZE,
    choose_ridge_and_factor,
    pack_path,
    sum_left_out,
)
from workloads.pretrained.statistics import Sums
from workloads.samples import Sample
from workloads.task import PrivateHeadMethod, RoundContext, SumsValidation, ValidationQuery
from workloads.training.optimizers import create_optimizer
from workloads.training.parameters import state_arrays

_RANDOM_START_LR_FACTORS = {"hidden": 10, "readout": 30}
_FEATURES_VERSION = 1
"""Raise it when the same backbone and image give other features, so that caches are renewed."""


class PretrainedClassification(BackboneClassification[FeatureClassifier]):
    """Runs each image through the frozen stages once. The examples of `data` are their output, in float16."""

    @cached_property
    def _features_key(self) -> str:
        s = self.settings
        return f"features {_FEATURES_VERSION} {self.frozen.digest} {s.first_trained_stage} {s.train_stages > 0}"

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        """The features of a worker's private images, of those in the setting `folder`, or of handwritten digits."""
        images = load_images(self.settings, own, self.classes if own else ())
        self._train, self._test = (
            FeatureDataset(part, self.extract_features, self._features_key, self._batch_images)
            for part in (images.train, images.test)
        )
        return replace(images, train=self._train, test=self._test)

    def scale_images(self, pixels: Tensor) -> Tensor:
        """As in the backbone's own training."""
        return prepare_input(pixels.movedim(3, 1) / 255, self.backbone.info.input)[None]

    @torch.no_grad()
    def extract_features(self, pixels: Pixels) -> Array:
        """The output of the frozen stages (B, F) for images (B, S, S, 3)."""
        vectors: Tensor = self.frozen.network(self.scale_images(torch.tensor(pixels)))
        return vectors[0].half().numpy()

    def encode(self, arrays: Array, rng: np.random.Generator | None = None) -> Tensor:
        """Features (B, F) as one time step. The model repeats it."""
        return torch.from_numpy(arrays).float()[None]

    def create_model(self) -> FeatureClassifier:
        """The part that trains, with a random head."""
        return FeatureClassifier(self.backbone, self.settings, self.classes)

    def calibrate(self, model: FeatureClassifier) -> None:
        """Standardise the features as those of generated images. A round of sums replaces this."""

        def compute(images: Tensor) -> Tensor:
            batches = (self.extract_features(part.numpy()) for part in images.split(self._batch_images))
            return torch.cat([model.compute_features(self.encode(batch)) for batch in batches])

        calibrate_statistics(model.statistics, self.settings.size, compute)

    def upgrade_weights(self, weights: Mapping[str, Any]) -> Mapping[str, Any]:
        """See `BaseTask`. More classes can need more hidden neurons. These are new, and have no effect at first."""
        new, readout = state_arrays(self.build_model()), "layers.readout.weight"
        hidden = [name for name in new if name.startswith("layers.hidden.")]
        if not all(name in weights for name in (readout, *hidden)):
            return weights
        if (added := new[readout].shape[1] - weights[readout].shape[1]) <= 0 or any(
            weights[name].shape[1:] != new[name].shape[1:] for name in hidden
        ):
            return weights
        wider = {name: np.concatenate([weights[name], new[name][-added:]]) for name in hidden}
        return {**weights, **wider, readout: np.pad(weights[readout], ((0, 0), (0, added)))}

    def create_optimizer(self, model: FeatureClassifier, context: RoundContext) -> torch.optim.Optimizer:
        """The optimizer of the settings. A head that no sums have set has further to go, and takes larger steps."""
        lr = self.settings.lr_in_round(context.round_number)
        factors = {} if model.has_sums else _RANDOM_START_LR_FACTORS
        groups = [
            {"params": parameters, "lr": lr * factors.get(name, 1)}
            for name, layer in model.layers.items()
            if (parameters := list(layer.parameters()))
        ]
        return create_optimizer(groups, self.settings, lr)

    def evaluate(self, model: FeatureClassifier) -> dict[str, float]:
        """The scores on the test set, and the host's work for an embedding."""
        scores, info = super().evaluate(model), self.backbone.info
        if scores and uses_embedding(info, self.settings):
            side = math.ceil(self.settings.size / info.stride(info.stages))
            scores[f"{metrics.HOST_MACS}/inference"] = float(info.count_embedding_macs(side, side))
        return scores

    def trace_backbone(self, partition: int, partitions: int) -> Trace | None:
        if self.settings.first_trained_stage == 1:
            return None
        return self._train.trace_first_batch(self.partition_indices(partitions)[partition].tolist(), self.frozen.trace)

    def apply_totals(self, model: FeatureClassifier, step: int, totals: Sums) -> None:
        if ridge := apply_example_totals(model.statistics, step, totals, balanced=self.settings.balances_head):
            model.load_ridge(ridge, on_trained_stages=self._has_trained_stages(model))

    def create_validation(self) -> SumsValidation[FeatureClassifier]:
        """On a frozen backbone, cross-validation chooses the ridge term and calibrates the confidence."""
        if self.settings.trained_stages:
            return super().create_validation()
        return SumsValidation(self._create_ridge_query, self._sum_left_out)

    def _create_ridge_query(self, model: FeatureClassifier, moments: Sums) -> ValidationQuery:
        path = compute_ridge_path(model.statistics, moments)

        def apply_totals(totals: Sums) -> None:
            ridge, factor = choose_ridge_and_factor(path, totals)
            model.load_ridge(path.solve(ridge, balanced=self.settings.balances_head))
            model.scale_logits(factor)

        return ValidationQuery(pack_path(path, balanced=self.settings.balances_head), VALIDATION_SIZE, apply_totals)

    def _sum_left_out(
        self,
        model: FeatureClassifier,
        arrays: Mapping[str, Any],
        partition: int,
        partitions: int,
        report: Callable[[int, int], None],
    ) -> Sums:
        reader = self._create_reader(model, partition, partitions, report)
        return sum_left_out(model.statistics, arrays, reader, model.estimate_logits)

    def private_head(self) -> PrivateHeadMethod[FeatureClassifier]:
        return PrivateHeadMethod(
            read_examples=partial(private.read_examples, self),
            make_public_examples=partial(private.make_public_examples, self, self.extract_features),
            start=partial(private.start_head, self),
            load=private.load_head,
        )

    def samples(self, model: FeatureClassifier) -> list[Sample]:
        """A few test images, with the predicted class and the true one."""
        found = [(self._test.read([i]), self._test.read_source_batch([i])) for i in choose_samples(len(self._test))]
        readable = [(examples[0], images[0]) for examples, images in found if examples and images]
        captions = self.describe_predictions(model, [example for example, _ in readable])
        return draw_samples(captions, [image for _, image in readable])
