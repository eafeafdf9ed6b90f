"""The task of the setting `loose`."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, Final

import numpy as np
import torch
from torch import Tensor

from neuro_engine.trace import Trace
from workloads.base import Batch
from workloads.data.dataset import Labelled, Splits
from workloads.data.private.duplicates import group_by
from workloads.own_data import KINDS, Array, OwnData, format_class_names
from workloads.prediction import FileInput, TensorInput, WindowInput
from workloads.pretrained.features import FeatureDataset
from workloads.pretrained.frozen import find_digest
from workloads.pretrained.statistics import Sums
from workloads.progress import Progress
from workloads.readers.clips.windows import PREDICTION_WINDOWS, WINDOWS, WindowReader
from workloads.readers.exported.inputs import VideoInput
from workloads.readers.motion.change import FRAME_FORMAT
from workloads.readers.videos import VideoWindow
from workloads.samples import MAX_SAMPLES, Sample, png
from workloads.task import RoundContext, SumsMethod, SumsValidation, ValidationQuery, evaluation_mode
from workloads.tclsta.data.video_files import load_video_files
from workloads.tclsta.fine_tuned.model import MotionStages
from workloads.tclsta.fine_tuned.stream_task import MotionStreamTask
from workloads.tclsta.loose import sums
from workloads.tclsta.loose.model import CLASS_BUFFERS, WindowClassifier
from workloads.tclsta.loose.picture import draw_attention
from workloads.tclsta.loose.sums import Clip
from workloads.tclsta.loose.windows import compute_attention, count_prediction_windows
from workloads.tclsta.settings import Settings

_MAX_GROUP_WINDOWS: Final = 48 * len(WINDOWS)
"""A larger group is left out in parts, because the work grows with the cube of their size."""


class LooseTask(MotionStreamTask[WindowClassifier]):
    """An example has the maps of each window. In a training clip, the pretrained stages' features follow each map."""

    test_batch_size = 1  # clips differ in their number of windows

    def __init__(self, settings: Settings, seed: int) -> None:
        self._training_reader = WindowReader.from_settings(settings)
        self._map_bytes = math.prod(self._training_reader.shape)
        self._choice_weights: Tensor | None = None
        super().__init__(settings, seed)

    @cached_property
    def _pretrained_stages(self) -> MotionStages:
        return MotionStages(self.backbone, self.settings).eval()

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        clips = load_video_files(self.settings, own, self._training_reader)
        key = f"and the motion stream of {find_digest(self.settings, 'backbone')} at {self.settings.size} pixels"
        train = FeatureDataset(clips.train, self._append_features, key, batch_size=1)
        # With the same reader, a held-out clip is found in the cache after a check or another split
        test = FeatureDataset(clips.test, self._keep_prediction_windows, "for a prediction", batch_size=1)
        return replace(clips, train=train, test=test)

    def _keep_prediction_windows(self, clips: Array) -> Array:
        return clips[:, : count_prediction_windows(clips.shape[1])]

    @torch.no_grad()
    def _append_features(self, clips: Array) -> Array:
        parts = np.split(clips, clips.shape[1] // len(WINDOWS), 1)  # limits the memory
        features = [self._pretrained_stages(self.encode_windows(part)).reshape(*part.shape[:2], -1) for part in parts]
        feature_bytes = torch.cat(features, 1).half().numpy().view(np.uint8)
        return np.concatenate([clips.reshape(*clips.shape[:2], -1), feature_bytes], 2)

    def _select_maps(self, clip: Array) -> Array:
        return clip.reshape(len(clip), -1)[:, : self._map_bytes].reshape(-1, *self.reader.shape)

    def _select_prediction_maps(self, clip: Array) -> Array:
        """A test clip whole. A training clip gives only its first span, by which a replay buffer recognises it."""
        if clip[0].size == self._map_bytes:
            return clip
        spans = len(clip) // len(WINDOWS)
        return self._select_maps(clip[::spans][:PREDICTION_WINDOWS])

    def _select_features(self, clip: Array) -> Tensor:
        return torch.tensor(clip[:, self._map_bytes :]).view(torch.float16).float()

    def encode_windows(self, clips: Array | Tensor) -> Tensor:
        """The maps of clips (B, W, steps, S, S) as their images (1, B, W intervals size size)."""
        images = self.encode(clips.reshape(-1, *self.reader.shape))
        return images.reshape(1, clips.shape[0], -1)

    def begin_round(self, model: WindowClassifier, context: RoundContext) -> None:
        """The global model chooses the windows that train."""
        self._choice_weights = model.choice_weights.cpu().clone()

    def collate(self, examples: Sequence[Labelled], rng: np.random.Generator | None = None) -> Batch:
        labels = torch.tensor([label for _, label in examples])
        if rng is None:
            clips = [self._select_prediction_maps(clip) for clip, _ in examples]
            return Batch(self.encode_windows(np.stack(clips)), labels)
        windows = [self._select_maps(clip)[self._choose_window(clip, label, rng)] for clip, label in examples]
        return Batch(self.encode(np.stack(windows), rng), labels)

    def _choose_window(self, clip: Array, label: int, rng: np.random.Generator) -> int:
        """The one with the most attention, or any one if the class has had no sums."""
        if self._choice_weights is None or not self._choice_weights[label].any():
            return int(rng.integers(len(clip)))
        return int(compute_attention(self._select_features(clip) @ self._choice_weights[label]).argmax())

    def create_model(self) -> WindowClassifier:
        """The pretrained stages, with random heads."""
        stages = MotionStages(self.backbone, self.settings)
        return WindowClassifier(stages, stages.features, self.backbone.info.max_spikes, self.classes)

    def head_names(self, model: WindowClassifier) -> list[str]:
        readouts = [f"layers.{layer}.{name}" for layer in ("mean", "readout") for name in ("weight", "bias")]
        return [*readouts, *CLASS_BUFFERS]

    def trace_backbone(self, partition: int, partitions: int) -> Trace | None:
        """A pass for each window of a clip, and another in the sums after training."""
        reads = (self.data.train.read([index]) for index in self.partition_indices(partitions)[partition].tolist())
        examples = next(filter(None, reads), None)
        if examples is None:
            return None
        inputs = self.encode(self._select_maps(examples[0][0]))
        model = self.build_model()
        trace = Trace()
        with evaluation_mode(model), model.recording(trace):
            for _ in range(2 if self.sums() else 1):
                model.compute_features(inputs)
        trace.steps = 1
        trace.samples = 1
        return trace

    # -- the rounds of sums

    def list_notes(self) -> Sequence[str]:
        if not self.sums():
            return ()
        return ["the accuracy may fall while the motion stream trains; the last round fits the attention to it again"]

    def sums(self) -> SumsMethod[WindowClassifier] | None:
        if self.settings.start != "ridge":
            return None
        return SumsMethod(
            sums.list_sizes,
            self.compute_sums,
            self.apply_totals,
            after_training=True,
            in_bursts=True,
            count_classes=lambda model, totals: model.statistics.count_classes(totals),
            validation=SumsValidation(self.create_query, self.answer_query),
            first_repeated_step=sums.FIRST_WEIGHTED_STEP,
        )

    def compute_sums(
        self, model: WindowClassifier, step: int, partition: int, partitions: int, report: Progress
    ) -> Sums:
        return sums.compute_sums(model, step, self._read_groups(model, partition, partitions, report))

    def apply_totals(self, model: WindowClassifier, step: int, totals: Sums) -> None:
        sums.apply_totals(model, step, totals, is_trained=self.is_trained(model))

    def create_query(self, model: WindowClassifier, totals: Sums) -> ValidationQuery | None:
        """Round 0 learns the ratio of the heads. It stays, because trained stages know all training clips."""
        if self.is_trained(model):
            return super().create_query(model, totals)
        return ValidationQuery({}, sums.VALIDATION_SIZE, partial(sums.apply_validation, model))

    def answer_query(
        self, model: WindowClassifier, arrays: Mapping[str, Any], partition: int, partitions: int, report: Progress
    ) -> Sums:
        if self.is_trained(model):
            return super().answer_query(model, arrays, partition, partitions, report)
        return sums.compute_validation_sums(model, self._read_groups(model, partition, partitions, report))

    def _read_groups(
        self, model: WindowClassifier, partition: int, partitions: int, report: Progress
    ) -> Iterator[Sequence[Clip]]:
        """The model's features of a worker's training clips, without those that cannot be read."""
        indices = self.partition_indices(partitions)[partition].tolist()
        groups = self.data.train.groups or ()
        find = self.create_feature_finder(model)
        done = 0
        for members in group_by(indices, lambda index: groups[index]).values():
            clips: list[Clip] = []
            for index in members:
                clips += [Clip(find(clip), label) for clip, label in self.data.train.read([index])]
                done += 1
                report(done, len(indices))
                if sum(len(clip.features) for clip in clips) >= _MAX_GROUP_WINDOWS:
                    yield clips
                    clips = []
            if clips:
                yield clips

    def create_feature_finder(self, model: WindowClassifier) -> Callable[[Array], Tensor]:
        """A function from a training clip to the model's features (W, F)."""
        if not self.is_trained(model):
            return self._select_features
        self._features.use_weights(model.layers["stages"])

        def compute(clip: Array) -> Tensor:
            parts = np.split(self._select_maps(clip), len(clip) // len(WINDOWS))
            return torch.cat([model.compute_features(self.encode(part)) for part in parts]).half().cpu()

        return lambda clip: self._features.find(clip, compute).float()

    # -- a trained model

    def samples(self, model: WindowClassifier) -> list[Sample]:
        """The attention on a few test clips, with the predicted class and the true one."""
        clips = len(self.data.test)
        samples = []
        for example in self.data.test.read(np.linspace(0, clips - 1, min(clips, MAX_SAMPLES), dtype=int).tolist()):
            picture = self._draw_attention(model, self.collate([example]).inputs)
            (caption,) = self.describe_predictions(model, [example])
            samples.append(Sample(f"{caption} (the window with most attention)", picture))
        return samples

    def _draw_attention(self, model: WindowClassifier, inputs: Tensor) -> Array:
        with evaluation_mode(model):
            weights = model.attend(model.extract_windows(inputs))
        return draw_attention(weights, inputs.view(len(weights), -1, self.settings.size, self.settings.size).cpu())

    def file_input(self) -> FileInput:
        reader = replace(self._training_reader, windows=PREDICTION_WINDOWS, cuts_pauses=True)

        def read_window(window: VideoWindow) -> Tensor:
            maps = reader.read_window(window)
            return self.encode_windows(maps[None]) if len(maps) else torch.empty(0)

        description = f"(N, windows x spans, steps, rows, columns): the frame differences of {reader!r}"
        return FileInput(
            self.classes,
            KINDS["clips"],
            lambda path: self.encode_windows(reader(path)[None]),
            replace(self.settings, data="own", folder="", classes=format_class_names(self.classes)),
            attention=lambda model, inputs: png(self._draw_attention(model, inputs)),
            classify=WindowClassifier.classify,
            tensor=TensorInput(
                "changes",
                (reader.windows, *reader.shape),
                description,
                "uint8",
                self.encode_windows,
                reader=VideoInput(reader),
                free_axis="windows",
            ),
            windows=WindowInput(FRAME_FORMAT, read_window, span_s=self.settings.span_s or math.inf),
        )
