"""The task of the setting `loose`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, Final

import numpy as np
import torch
from torch import Tensor

from neuro_engine.trace import Trace
from workloads.data.dataset import Labelled, Splits
from workloads.data.motion.change import FRAME_FORMAT
from workloads.data.private.duplicates import group_by
from workloads.dataset_task import ClassificationTask
from workloads.own_data import KINDS, Array, OwnData, format_class_names
from workloads.prediction import FileInput, TensorInput, WindowInput
from workloads.pretrained.calibration import calibrate_statistics
from workloads.pretrained.family import Backbone
from workloads.pretrained.features import FeatureDataset
from workloads.pretrained.frozen import find_digest
from workloads.pretrained.settings import open_backbone
from workloads.pretrained.statistics import Sums
from workloads.progress import Progress
from workloads.samples import MAX_SAMPLES, Sample, png
from workloads.task import SumsMethod, SumsValidation, ValidationQuery, evaluation_mode
from workloads.tclsta.data.video_files import load_video_files
from workloads.tclsta.fine_tuned.images import compose_images, make_moving_maps
from workloads.tclsta.fine_tuned.model import MotionStages
from workloads.tclsta.loose import sums
from workloads.tclsta.loose.clips import WindowReader
from workloads.tclsta.loose.model import WindowClassifier, WindowNetwork, extract_features
from workloads.tclsta.loose.picture import draw_attention
from workloads.tclsta.loose.sums import Clip
from workloads.tclsta.loose.windows import PREDICTION_WINDOWS
from workloads.tclsta.settings import Settings

_MAX_GROUP_CLIPS: Final = 48
"""A larger group is left out in parts, because the work grows with the cube of their size."""


class LooseTask(ClassificationTask[Settings, WindowClassifier]):
    """Sums set the model. An example is the features of a clip's windows (W, F)."""

    def __init__(self, settings: Settings, seed: int) -> None:
        self.reader = WindowReader.from_settings(settings)
        self._shown_maps: dict[int, Array] = {}
        super().__init__(settings, seed)

    @cached_property
    def backbone(self) -> Backbone:
        """The converted backbone. Errors are those of `open_backbone`."""
        return open_backbone(self.settings)

    @cached_property
    def stages(self) -> MotionStages:
        """The frozen motion stream."""
        return MotionStages(self.backbone, self.settings).eval()

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        clips = load_video_files(self.settings, own, self.reader)
        key = f"motion stream of {find_digest(self.settings, 'backbone')} at {self.settings.size} pixels"
        self._train = FeatureDataset(clips.train, self._extract, key, batch_size=1)
        self._test = FeatureDataset(clips.test, self._extract, key, batch_size=1)
        self._shown_maps = {}
        return replace(clips, train=self._train, test=self._test)

    @torch.no_grad()
    def _extract(self, clips: Array) -> Array:
        features = extract_features(self.stages, self.encode_maps(clips))
        return features.reshape(*clips.shape[:2], -1).numpy()

    def encode_maps(self, clips: Array | Tensor) -> Tensor:
        """The maps of clips (B, W, steps, S, S) as their images (1, B, W intervals size size)."""
        maps = clips if isinstance(clips, Tensor) else torch.tensor(clips)
        images = compose_images(maps.flatten(0, 1), self.settings.size)
        return images.reshape(1, -1, maps.shape[1] * self.settings.frames * self.settings.size**2).half().float()

    def encode(self, arrays: Array, rng: np.random.Generator | None = None) -> Tensor:
        return torch.tensor(arrays[:, :PREDICTION_WINDOWS]).float().flatten(1)[None]

    def create_model(self) -> WindowClassifier:
        """Random heads."""
        return WindowClassifier(self.stages.features, self.backbone.info.max_spikes, self.classes)

    def calibrate(self, model: WindowClassifier) -> None:
        """Standardise the features as those of generated images that move. A round of sums replaces this."""

        def compute(images: Tensor) -> Tensor:
            maps = make_moving_maps(images, self.reader.steps)
            return torch.from_numpy(self._extract(maps.numpy()[None])[0]).float()

        calibrate_statistics(model.statistics, self.reader.side, compute)

    def constant_names(self, model: WindowClassifier) -> list[str]:
        """The statistics, and the regressions of the sums."""
        return model.list_constant_names()

    def head_names(self, model: WindowClassifier) -> list[str]:
        readouts = [f"layers.{layer}.{name}" for layer in ("mean", "readout") for name in ("weight", "bias")]
        return [*readouts, "ridge_weights", "ridge_biases", "deviations"]

    def trace_backbone(self, partition: int, partitions: int) -> Trace | None:
        """A pass for each window of a clip."""
        clips = self._train.read_source_batch(self.partition_indices(partitions)[partition].tolist())
        if not clips:
            return None
        trace = Trace()
        network = WindowNetwork(MotionStages(self.backbone, self.settings), self.build_model())
        with evaluation_mode(network), network.recording(trace):
            extract_features(network.layers["backbone"], self.encode_maps(np.stack(clips)))
        trace.steps = 1
        trace.samples = len(clips)
        return trace

    # -- the round of sums

    def sums(self) -> SumsMethod[WindowClassifier] | None:
        if self.settings.start != "ridge":
            return None
        return SumsMethod(
            sums.list_sizes,
            self.compute_sums,
            sums.apply_totals,
            needs_training=False,
            in_bursts=True,
            validation=SumsValidation(_create_query, self._answer_query),
            first_repeated_step=sums.FIRST_WEIGHTED_STEP,
        )

    def compute_sums(
        self, model: WindowClassifier, step: int, partition: int, partitions: int, report: Progress
    ) -> Sums:
        return sums.compute_sums(model, step, self._read_groups(partition, partitions, report))

    def _answer_query(
        self, model: WindowClassifier, _arrays: Mapping[str, Any], partition: int, partitions: int, report: Progress
    ) -> Sums:
        return sums.compute_validation_sums(model, self._read_groups(partition, partitions, report))

    def _read_groups(self, partition: int, partitions: int, report: Progress) -> Iterator[Sequence[Clip]]:
        """A worker's training clips, without those that cannot be read."""
        indices = self.partition_indices(partitions)[partition].tolist()
        groups = self._train.groups or ()
        done = 0
        for members in group_by(indices, lambda index: groups[index]).values():
            for start in range(0, len(members), _MAX_GROUP_CLIPS):
                clips = []
                for index in members[start : start + _MAX_GROUP_CLIPS]:
                    clips += [Clip(torch.tensor(x).float(), label) for x, label in self._train.read([index])]
                    done += 1
                    report(done, len(indices))
                if clips:
                    yield clips

    # -- a trained model

    def samples(self, model: WindowClassifier) -> list[Sample]:
        """The attention on a few test clips, with the predicted class and the true one."""
        clips = len(self._test)
        samples = []
        for index in np.linspace(0, clips - 1, min(clips, MAX_SAMPLES), dtype=int).tolist():
            examples = self._test.read([index])
            if examples and (maps := self._read_shown_maps(index)) is not None:
                with evaluation_mode(model):
                    weights = model.attend(self.collate(examples).inputs.to(model.deviations.device))
                picture = draw_attention(weights, compose_images(torch.tensor(maps), self.settings.size))
                (caption,) = self.describe_predictions(model, examples)
                samples.append(Sample(f"{caption} (the window with most attention)", picture))
        return samples

    def _read_shown_maps(self, index: int) -> Array | None:
        """They are kept, because the cache has only features."""
        if index not in self._shown_maps:
            for maps in self._test.read_source_batch([index]):
                self._shown_maps[index] = maps[:PREDICTION_WINDOWS].copy()
        return self._shown_maps.get(index)

    def file_input(self) -> FileInput:
        reader = replace(self.reader, windows=PREDICTION_WINDOWS)
        description = (
            f"(N, windows, steps, rows, columns): maps of change, as {WindowReader.__module__}.{reader!r} reads"
        )
        return FileInput(
            self.classes,
            KINDS["clips"],
            lambda path: self.encode_maps(reader(path)[None]),
            replace(self.settings, data="own", folder="", classes=format_class_names(self.classes)),
            attention=self._draw_attention,
            complete=lambda trained: WindowNetwork(MotionStages(self.backbone, self.settings), trained),
            classify=WindowNetwork.classify,
            tensor=TensorInput("changes", (reader.windows, *reader.shape), description, "uint8", self.encode_maps),
            windows=WindowInput(FRAME_FORMAT, lambda window: self.encode_maps(reader.read_window(window)[None])),
        )

    def _draw_attention(self, network: WindowNetwork, inputs: Tensor) -> bytes:
        images = inputs.view(PREDICTION_WINDOWS, -1, self.settings.size, self.settings.size)
        return png(draw_attention(network.attend(inputs), images))


def _create_query(model: WindowClassifier, _totals: Sums) -> ValidationQuery:
    return ValidationQuery({}, sums.VALIDATION_SIZE, partial(sums.apply_validation, model))
