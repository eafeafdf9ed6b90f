"""The task of the setting `fine_tune`."""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.trace import Trace
from workloads.base import Batch
from workloads.data.dataset import Labelled, Splits
from workloads.data.private.duplicates import group_by
from workloads.own_data import KINDS, Array, OwnData, format_class_names
from workloads.prediction import FileInput, TensorInput, WindowInput
from workloads.pretrained.statistics import Sums
from workloads.progress import Progress
from workloads.readers.clips.changes import MAX_VIEWS
from workloads.readers.exported.inputs import VideoInput
from workloads.readers.motion.change import FRAME_FORMAT
from workloads.samples import MAX_SAMPLES, Sample, png
from workloads.task import SumsMethod, SumsValidation, evaluation_mode
from workloads.tclsta.advice import advise_after_poor_run
from workloads.tclsta.data.video_files import load_video_files
from workloads.tclsta.fine_tuned.images import draw_images
from workloads.tclsta.fine_tuned.model import MotionClassifier
from workloads.tclsta.fine_tuned.stream_task import MotionStreamTask
from workloads.tclsta.settings import COLOURS, Settings
from workloads.tuning_recipe import trace_sums

_VARIED_COPIES: Final = 4
"""The sums have so many augmented copies of each clip, because there are more features than clips."""
_COPY_STREAM: Final = 105
_MAX_SESSION_CLIPS: Final = 128
_TRACED_CLIPS: Final = 2


class ClipSession(NamedTuple):
    """Clips of one class that were recorded together, and their features (clips, copies, F). Copy 0 is the clip."""

    label: int
    clips: list[Array]
    features: Tensor


class MotionTask(MotionStreamTask[MotionClassifier]):
    """An example is a clip's views."""

    test_batch_size = 8

    def __init__(self, settings: Settings, seed: int) -> None:
        self._copies = _VARIED_COPIES if settings.augment else 0
        super().__init__(settings, seed)

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        return load_video_files(self.settings, own, self.reader)

    def select_views(self, clip: Array) -> Array:
        """The views in an example."""
        return clip

    def encode_views(self, views: Array) -> Tensor:
        """All views of one clip as the model's input."""
        return F.pad(self.encode(views), (0, 0, 0, MAX_VIEWS - len(views))).reshape(1, 1, -1)

    def encode_clips(self, views: Tensor) -> Tensor:
        """The same for clips with equally many views, which may be flattened in any way: (B, ...)."""
        return self.encode(views.reshape(-1, *self.reader.shape)).reshape(1, views.shape[0], -1)

    def collate(self, examples: Sequence[Labelled], rng: np.random.Generator | None = None) -> Batch:
        clips = [self.select_views(clip) for clip, _ in examples]
        labels = torch.tensor([label for _, label in examples])
        if rng is None:
            return Batch(torch.cat([self.encode_views(views) for views in clips], 1), labels)
        first = self.encode(np.stack([views[0] for views in clips]), rng)
        return Batch(F.pad(first, (0, (MAX_VIEWS - 1) * first.shape[2])), labels)  # `--replay` joins both kinds

    def create_model(self) -> MotionClassifier:
        """The pretrained stages, with a random head."""
        return MotionClassifier(self.backbone, self.settings, self.classes)

    def trace_backbone(self, partition: int, partitions: int) -> Trace | None:
        """A pass for each clip and each of its copies, in both rounds of sums."""
        return self.trace_clips(self.partition_indices(partitions)[partition][:_TRACED_CLIPS].tolist())

    def trace_clips(self, indices: Sequence[int]) -> Trace | None:
        """`trace_backbone` for these training clips."""
        if self.settings.start != "ridge":
            return None
        return trace_sums(self, indices, passes=2 * (1 + self._copies))

    # -- the rounds of sums

    def sums(self) -> SumsMethod[MotionClassifier] | None:
        if self.settings.start != "ridge":
            return None
        return SumsMethod(
            self.sum_sizes,
            self.compute_sums,
            self.apply_totals,
            after_training=True,
            in_bursts=True,
            count_classes=lambda model, totals: model.statistics.count_classes(totals),
            advise_after_run=advise_after_poor_run,
            validation=SumsValidation(self.create_query, self.answer_query),
        )

    def sum_sizes(self, model: MotionClassifier) -> Sequence[int]:
        return model.statistics.sum_sizes

    def compute_sums(
        self, model: MotionClassifier, step: int, partition: int, partitions: int, report: Progress
    ) -> Sums:
        """See `SumsMethod`. Step 1 leaves out a session with all its copies, and counts only the clips themselves."""
        sessions = self.read_sessions(model, partition, partitions, report)
        rows = ((session.features.flatten(0, 1), session.label) for session in sessions)
        if step:
            return model.statistics.count_group_distances((features for features, _ in rows), every=1 + self._copies)
        return model.statistics.compute_sums(0, ((x, torch.full((len(x),), label)) for x, label in rows))

    def list_sessions(self, partition: int, partitions: int) -> Iterator[list[int]]:
        """The indices of a worker's training clips, by class and group. A long session comes in parts."""
        train = self.data.train
        groups = train.groups or ()
        indices = self.partition_indices(partitions)[partition].tolist()
        for members in group_by(indices, lambda index: (train.labels[index], groups[index])).values():
            for start in range(0, len(members), _MAX_SESSION_CLIPS):
                yield members[start : start + _MAX_SESSION_CLIPS]

    def read_sessions(
        self, model: MotionClassifier, partition: int, partitions: int, report: Progress
    ) -> Iterator[ClipSession]:
        """The sessions of `list_sessions`, without the clips that cannot be read."""
        total = self.partition_sizes(partitions)[partition]
        done = 0
        self._features.use_weights(model.layers["stages"])

        def compute(view: Array) -> Tensor:
            return model.compute_features(self._encode_copies(view))

        for members in self.list_sessions(partition, partitions):
            clips = []
            features = []
            for index in members:
                for clip, _ in self.data.train.read([index]):
                    clips.append(clip)
                    features.append(self._features.find(self.select_views(clip)[:1], compute))
                done += 1
                report(done, total)
            if clips:
                yield ClipSession(int(self.data.train.labels[members[0]]), clips, torch.stack(features))

    def _encode_copies(self, view: Array) -> Tensor:
        """The copies depend only on the seed and the clip, so that the totals are the same for any partition."""
        if not self._copies:
            return self.encode(view)
        rng = np.random.default_rng([self.seed, _COPY_STREAM, zlib.crc32(view.tobytes())])
        return torch.cat([self.encode(view), self.encode(view.repeat(self._copies, 0), rng)], 1)

    def apply_totals(self, model: MotionClassifier, step: int, totals: Sums) -> None:
        balanced = self.settings.balances_head
        if head := model.statistics.apply_totals(step, totals, balanced=balanced, discriminant=True):
            model.load_logits(head, on_trained_stages=self.is_trained(model))

    # -- a trained model

    def samples(self, model: MotionClassifier) -> list[Sample]:
        """What the motion stream sees of a few test clips, with the predicted class and the true one."""
        clips = len(self.data.test)
        examples = self.data.test.read(np.linspace(0, clips - 1, min(clips, MAX_SAMPLES), dtype=int).tolist())
        samples = []
        for (clip, _), caption in zip(examples, self.describe_predictions(model, examples), strict=True):
            picture = self.draw_view(model, self.encode_views(self.select_views(clip)))
            samples.append(Sample(f"{caption} (movement in the order red, green, blue)", picture))
        return samples

    def draw_view(self, model: MotionClassifier, views: Tensor) -> Array:
        """The images of the view that the model takes, for a result of `encode_views`."""
        with evaluation_mode(model):
            _, _, images = model.choose_views(views)
        return draw_images(images.view(-1, COLOURS, self.settings.size, self.settings.size).cpu())

    def file_input(self) -> FileInput:
        reader = self.reader
        description = f"(N, views x steps, rows, columns): the frame differences of one to three views of {reader!r}"
        return FileInput(
            self.classes,
            KINDS["clips"],
            lambda path: self.encode_views(reader(path)),
            replace(self.settings, data="own", folder="", classes=format_class_names(self.classes)),
            attention=lambda model, views: png(self.draw_view(model, views)),
            classify=MotionClassifier.classify,
            tensor=TensorInput(
                "changes",
                reader.shape,
                description,
                "uint8",
                self.encode_clips,
                reader=VideoInput(reader),
                free_axis="steps",
            ),
            windows=WindowInput(
                FRAME_FORMAT, lambda window: self.encode_views(reader.read_window(window)), finds_actions=True
            ),
        )
