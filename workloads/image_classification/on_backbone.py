"""What the classifiers on a backbone share, frozen or fine-tuned: the backbone, the rounds of sums, prediction."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, TypeVar

from torch import Tensor

from neurofed import metrics
from workloads.backbones import blame_setting
from workloads.data.dataset import Labelled
from workloads.dataset_task import ClassificationTask
from workloads.image_classification.advice import advise_on_preset
from workloads.image_classification.inference import describe_file_input
from workloads.image_classification.model import PretrainedClassifier, build_frozen_stages
from workloads.image_classification.settings import Settings
from workloads.prediction import BatchedBackbone, FileInput
from workloads.pretrained.backbone import FrozenBackbone
from workloads.pretrained.classifier import SummedClassifier
from workloads.pretrained.confidence import CONFIDENCE_SIZE, fit_logit_factor, sum_batch_confidences
from workloads.pretrained.example_sums import ExampleReader, list_sum_sizes, sum_examples
from workloads.pretrained.family import Backbone
from workloads.pretrained.statistics import Sums
from workloads.task import SumsMethod, SumsValidation, ValidationQuery

_BATCH_PIXELS, _MAX_BATCH_IMAGES = 10 * 128**2, 20
"""The size of a batch in the backbone. It limits the memory."""
H = TypeVar("H", bound=SummedClassifier)


class BackboneClassification(ClassificationTask[Settings, H]):
    """A classifier whose head is set by summed statistics of a backbone's features."""

    def __init__(self, settings: Settings, seed: int) -> None:
        by_memory = min(max(1, _BATCH_PIXELS // settings.size**2), _MAX_BATCH_IMAGES)
        self._batch_images = min(by_memory, settings.micro_batch or by_memory)
        self.frozen = FrozenBackbone(settings, lambda: build_frozen_stages(self.backbone, settings))
        super().__init__(settings, seed)
        if settings.trained_stages:
            self.test_batch_size = self._batch_images

    @cached_property
    def backbone(self) -> Backbone:
        """The converted backbone. Errors are those of `open_backbone`, also if it has too few stages."""
        backbone = self.frozen.converted
        with blame_setting("stages"):
            backbone.info.check_stage(self.settings.stages)
        return backbone

    @abstractmethod
    def scale_images(self, pixels: Tensor) -> Tensor:
        """Turn images (B, S, S, 3) with values up to 255 into the input of the whole network (1, B, 3, S, S)."""

    def constant_names(self, model: H) -> list[str]:
        """The statistics."""
        return model.list_constant_names()

    def sums(self) -> SumsMethod[H] | None:
        if self.settings.start != "ridge":
            return None
        return SumsMethod(
            self.sum_sizes,
            self.compute_sums,
            self.apply_totals,
            needs_training=self.settings.needs_training,
            after_training=self.settings.trained_stages > 0,
            in_bursts=True,
            advise_after_run=self._advise_after_run,
            validation=self.create_validation(),
            count_classes=lambda model, totals: model.statistics.count_classes(totals),
        )

    def create_validation(self) -> SumsValidation[H]:
        """Calibrates the confidence on the held-out examples, because trained stages have seen all others."""
        return SumsValidation(self._create_held_out_query, self._sum_held_out)

    def _create_held_out_query(self, model: H, _totals: Sums) -> ValidationQuery | None:
        # Without private data, the only other examples are the test data. Training expects the logits of the sums
        if self.settings.data != "own" or not self._has_trained_stages(model):
            return None
        return ValidationQuery({}, CONFIDENCE_SIZE, lambda totals: model.scale_logits(fit_logit_factor(totals)))

    def _sum_held_out(
        self,
        model: H,
        _arrays: Mapping[str, Any],
        _partition: int,
        _partitions: int,
        report: Callable[[int, int], None],
    ) -> Sums:
        return sum_batch_confidences(model, self.test_batches(), lambda done: report(done, len(self.data.test)))

    def sum_sizes(self, model: H) -> Sequence[int]:
        """See `SumsMethod.list_sizes`."""
        return list_sum_sizes(model.statistics)

    def _advise_after_run(self, before: Mapping[str, float], after: Mapping[str, float]) -> str:
        if metrics.ACCURACY not in before or metrics.ACCURACY not in after:
            return ""
        fine_tunes = self.settings.trained_stages > 0
        return advise_on_preset(before[metrics.ACCURACY], after[metrics.ACCURACY], fine_tunes=fine_tunes)

    def compute_sums(
        self, model: H, step: int, partition: int, partitions: int, report: Callable[[int, int], None]
    ) -> Sums:
        """See `SumsMethod.compute`."""
        return sum_examples(model.statistics, step, self._create_reader(model, partition, partitions, report))

    @abstractmethod
    def apply_totals(self, model: H, step: int, totals: Sums) -> None:
        """See `SumsMethod.apply_totals`."""

    def _create_reader(
        self, model: H, partition: int, partitions: int, report: Callable[[int, int], None]
    ) -> ExampleReader:
        indices = self.partition_indices(partitions)[partition].tolist()
        own = self._own_data
        added = {index for index, example in enumerate(own.train) if example.path in own.added} if own else ()

        def compute(examples: Sequence[Labelled]) -> Tensor:
            return model.compute_features(self.collate(examples).inputs)

        return ExampleReader(self.data.train, indices, compute, self._batch_images, report, added)

    def _has_trained_stages(self, model: H) -> bool:
        return self.settings.trained_stages > 0 and not model.has_same_stages(self.build_model())

    def file_input(self) -> FileInput:
        return replace(
            describe_file_input(self.settings, self.classes, self.scale_images),
            complete=partial(PretrainedClassifier, self.backbone, self.settings),
            classify=PretrainedClassifier.classify,
            batched=BatchedBackbone(
                self._batch_images, PretrainedClassifier.extract_vectors, PretrainedClassifier.classify_vectors
            ),
        )
