"""The task of TCLSTA with the setting `backbone`."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, cast

import numpy as np
import torch
from torch import Tensor

from neuro_engine.trace import Trace
from neurofed import metrics
from workloads.data.dataset import Labelled, Splits
from workloads.data.private.duplicates import group_by
from workloads.own_data import KINDS, Array, OwnData, format_class_names
from workloads.prediction import FileInput, TensorInput, WindowInput
from workloads.pretrained.confidence import CONFIDENCE_SIZE, fit_logit_factor, sum_confidences
from workloads.pretrained.features import FeatureDataset
from workloads.pretrained.statistics import Sums
from workloads.readers.clips.views import LEVELS, ClipViews
from workloads.readers.exported.inputs import VideoInput
from workloads.samples import Sample, png
from workloads.task import RoundContext, SumsMethod, SumsValidation, ValidationQuery
from workloads.tclsta.advice import advise_after_poor_run
from workloads.tclsta.data.video_files import load_video_files
from workloads.tclsta.pretrained import descriptors, features
from workloads.tclsta.pretrained.extractor import FeatureExtractor
from workloads.tclsta.pretrained.fusion import EQUAL_WEIGHT, Session, fit_fusion
from workloads.tclsta.pretrained.model import FeatureStreams, VideoClassifier
from workloads.tclsta.settings import Settings
from workloads.tclsta.two_streams.model import TwoStreams
from workloads.tclsta.two_streams.plots import draw_key_frames, draw_views
from workloads.tclsta.two_streams.task import StreamsTask

_CHANNEL_DROPOUT = 0.3
_MAX_SESSION_CLIPS = 256
"""A longer session is left out in parts, because the work grows with the cube of their length."""


class PretrainedTclsta(StreamsTask[FeatureStreams]):
    """Decodes each video and runs it through the backbone once. The examples of `data` are the features."""

    test_batch_size = 20
    _mirrors = False
    """Whether augmentation mirrors clips. Only the linear heads could then tell left from right."""

    def __init__(self, settings: Settings, seed: int) -> None:
        self._extractor = FeatureExtractor(settings)
        self._reader = self._extractor.reader
        self._backbone = self._extractor.backbone
        super().__init__(settings, seed)

    @property
    def _layout(self) -> features.FeatureLayout:
        return self._extractor.layout

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        """The features of a worker's private videos, or of a published data set."""
        clips = load_video_files(self.settings, own, self._reader)
        self._train, self._test = (
            FeatureDataset(part, self.extract_features, self._extractor.key, batch_size=1)
            for part in (clips.train, clips.test)
        )
        self._shown_clips: dict[int, list[Array]] = {}
        return replace(clips, train=self._train, test=self._test)

    def extract_features(self, clips: Array) -> Array:
        """See `FeatureExtractor.extract`."""
        return self._extractor.extract(clips)

    def encode(self, arrays: Array | Tensor, rng: np.random.Generator | None = None) -> Tensor:
        """Features (B, ...) as one time step. Augmentation drops the backbone's channels, and varies fine motion."""
        s = self.settings
        vectors = torch.tensor(np.asarray(arrays)) / LEVELS
        if rng is not None and s.augment:
            _, static, motion = self._layout.unpack(vectors)
            if self._backbone:
                static *= torch.from_numpy(rng.random((len(static), 1, static.shape[2], 1, 1)) >= _CHANNEL_DROPOUT)
            if s.features == "fine":
                motion.copy_(descriptors.vary(motion, rng, mirrors=self._mirrors))
        return vectors[None]

    def begin_round(self, model: TwoStreams, context: RoundContext) -> None:
        super().begin_round(model, context)
        self._mirrors = cast(FeatureStreams, model).linear.has_sums

    def create_model(self) -> FeatureStreams:
        """The part that trains."""
        return FeatureStreams(self._layout, self.settings, self.classes)

    def calibrate(self, model: FeatureStreams) -> None:
        """Nothing: the layers scale their input, and their initial weights suit it."""

    def head_names(self, model: FeatureStreams) -> list[str]:
        fusion = ["fusion"] if self.settings.collaboration in ("per-class", "both") else []
        coincidences = model.coincidences.state_dict(prefix="coincidences.") if model.coincidences else ()
        return [*super().head_names(model), "linear.weight", "linear.shares", *fusion, *coincidences]

    def constant_names(self, model: FeatureStreams) -> list[str]:
        """The linear heads."""
        return list(model.linear.state_dict(prefix="linear."))

    def count_host_work(self, model: TwoStreams) -> dict[str, float]:
        """See `StreamsTask`. Each pass also has the linear heads, and inference the backbone's attention pool."""
        s = self.settings
        layout = self._layout
        inference = f"{metrics.HOST_MACS}/inference"
        more = len(self.classes) * sum(layout.summary_sizes) + cast(FeatureStreams, model).count_coincidence_macs()
        work = {name: count + more for name, count in super().count_host_work(model).items()}
        if self._backbone and layout.embeds:
            info = self._backbone.converted.info
            side = math.ceil(s.size / info.stride(info.stages))
            work[inference] += 2 * layout.static[0] * info.count_embedding_macs(side, side)
        return work | {metrics.HOST_FLOW_PIXELS: float(self._reader.flow_pixels)}

    def trace_backbone(self, partition: int, partitions: int) -> Trace | None:
        if not self._backbone:
            return None
        for index in self.partition_indices(partitions)[partition].tolist():
            if trace := self._train.read_counts(index, self._backbone.trace):
                return trace
        return None

    def sums(self) -> SumsMethod[FeatureStreams] | None:
        """Sessions that are left out also calibrate the confidence."""
        if self.settings.start != "ridge":
            return None
        return SumsMethod(
            self.sum_sizes,
            self.compute_sums,
            self.apply_totals,
            needs_training=self.settings.needs_training,
            in_bursts=True,
            advise_after_run=advise_after_poor_run,
            validation=SumsValidation(self._create_query, self._sum_confidences),
            count_classes=lambda model, totals: model.linear.count_classes(totals),
        )

    def sum_sizes(self, model: FeatureStreams) -> Sequence[int]:
        """See `SumsMethod.list_sizes`."""
        return model.linear.sum_sizes

    def compute_sums(
        self, model: FeatureStreams, step: int, partition: int, partitions: int, report: Callable[[int, int], None]
    ) -> Sums:
        """See `SumsMethod.compute`."""
        return model.linear.compute_sums(step, self._read_sessions(partition, partitions, report))

    def _create_query(self, model: FeatureStreams, _moments: Sums) -> ValidationQuery:
        arrays = {"fusion": model.fusion_weights.detach().numpy()}
        return ValidationQuery(
            arrays, CONFIDENCE_SIZE, lambda totals: model.linear.scale_scores(fit_logit_factor(totals))
        )

    def _sum_confidences(
        self,
        model: FeatureStreams,
        arrays: Mapping[str, Any],
        partition: int,
        partitions: int,
        report: Callable[[int, int], None],
    ) -> Sums:
        sessions = self._read_sessions(partition, partitions, report)
        if not sessions:
            return np.zeros(CONFIDENCE_SIZE, np.int64)
        scores, labels, _ = model.linear.leave_sessions_out(sessions)
        return sum_confidences(model.compute_linear_logits(scores, torch.tensor(arrays["fusion"])), labels)

    def _read_sessions(self, partition: int, partitions: int, report: Callable[[int, int], None]) -> list[Session]:
        indices = self.partition_indices(partitions)[partition].tolist()
        groups = self._train.groups or ()
        sessions = list[Session]()
        done = 0
        for members in group_by(indices, lambda index: (self._train.labels[index], groups[index])).values():
            summaries = []
            for index in members:
                examples = self._train.read([index])
                summaries += [torch.cat(self._layout.unpack(torch.tensor(x)).summaries) for x, _ in examples]
                report(done := done + 1, len(indices))
            if summaries:
                for part in torch.stack(summaries).split(_MAX_SESSION_CLIPS):
                    labels = torch.full((len(part),), int(self._train.labels[members[0]]))
                    sessions.append(((part / LEVELS).split(self._layout.summary_sizes, 1), labels))
        return sessions

    def apply_totals(self, model: FeatureStreams, step: int, totals: Sums) -> None:
        """See `SumsMethod.apply_totals`."""
        products = model.linear.apply_totals(step, totals)
        if products is not None and model.fusion is not None:
            weights = fit_fusion(products, "global" if self.settings.collaboration == "global" else "per-class")
            model.fusion.detach().copy_(weights[: len(model.fusion)] - EQUAL_WEIGHT)

    def plot_test_clips(self, model: FeatureStreams, indices: Sequence[int]) -> list[Sample]:
        samples = []
        for index in indices:
            if index not in self._shown_clips:  # decoding them again would take longer than a round
                self._shown_clips[index] = self._test.read_source_batch([index])
            for example, clip in zip(self._test.read([index]), self._shown_clips[index], strict=False):
                views = self._select_views(self._reader.unpack(torch.tensor(clip)))
                image = draw_key_frames(*views, model.compute_outputs(self.collate([example]).inputs))
                caption = self.describe_predictions(model, [example])[0]
                samples.append(Sample(f"{caption} (frame, static attention, motion attention)", image))
        return samples

    def _select_views(self, clip: ClipViews) -> tuple[Tensor, Tensor, slice, slice]:
        """The frames and their region in grey, and which of them each stream sees."""
        return clip.whole.mean(3), clip.region.mean(3), self._layout.static_frames, self._layout.motion_frames

    def file_input(self) -> FileInput:
        reader = self._reader
        backbone = self._backbone
        return FileInput(
            self.classes,
            KINDS["clips"],
            lambda path: _to_input(reader(path)),
            replace(self.settings, data="own", folder="", classes=format_class_names(self.classes)),
            attention=lambda network, x: png(
                draw_views(*self._select_views(reader.unpack(x[0, 0])), network.compute_outputs(x))
            ),
            complete=lambda trained: VideoClassifier(backbone.converted if backbone else None, reader, trained),
            classify=VideoClassifier.classify,
            windows=WindowInput(reader.frame_format, lambda window: _to_input(reader.read_window(window))),
            tensor=TensorInput(
                "clip",
                (reader.length,),
                f"(1, bytes): the frames and the flow of {reader!r}",
                "uint8",
                lambda clips: clips[None],
                reader=VideoInput(reader),
                batched=False,
            ),
        )


def _to_input(clip: Array) -> Tensor:
    return torch.from_numpy(clip)[None, None]
