"""The federated task of video captioning: data, training and evaluation."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from neuro_engine.models import prepare_input
from neurofed.scoring.evaluation import Comparison
from workloads.backbones import blame_setting
from workloads.base import Batch
from workloads.data.captions import Words, join_words
from workloads.family import create_task
from workloads.own_data import KINDS, OwnData
from workloads.prediction import FileAnswer, WindowAnswer, WindowCaption
from workloads.prediction.capture import capture_file
from workloads.prediction.scan import FileScan
from workloads.readers.videos import FrameFormat, VideoWindow
from workloads.samples import Sample, png
from workloads.task import evaluation_mode
from workloads.training.parameters import load_state
from workloads.video_captioning import out_of_distribution
from workloads.video_captioning.base_task import FUSION, FUSION_WEIGHTS, SAMPLES, UNKNOWN_WORDS, CaptioningTask
from workloads.video_captioning.clips.detections import read_window_detections
from workloads.video_captioning.datasets import (
    CaptionDataset,
    CaptionedClip,
    CaptionSplits,
    MovingDigits,
    PrivateClips,
    choose_vocabulary,
    open_source,
    read_clip,
)
from workloads.video_captioning.evaluation import compare_with_constant
from workloads.video_captioning.host_macs import count_host_macs
from workloads.video_captioning.inference import CaptionResult, CaptionWriter, load_clip
from workloads.video_captioning.model import Captioner, build
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.streams import build_branch_inputs
from workloads.video_captioning.text.vocabulary import SPECIALS

__all__ = ["FUSION", "FUSION_WEIGHTS", "UNKNOWN_WORDS", "VideoCaptioning", "create_task"]

_CALIBRATION_CLIPS = 48


class VideoCaptioning(CaptioningTask[Captioner]):
    """Writes captions for clips, with a backbone that trains.

    Raises:
        ConfigError: if settings contradict each other, or the vocabulary is not the federation's.
    """

    def __init__(self, settings: Settings, seed: int) -> None:
        super().__init__(settings, seed)
        self.vocabulary = choose_vocabulary(settings, self.data.vocabulary)
        # Caches of what is the same in every evaluation
        self._batches: dict[CaptionDataset, list[Batch]] = {}
        self._statistics: dict[str, float] = {}

    def datasets(self, own: OwnData | None) -> CaptionSplits:
        return open_source(self.settings, self.seed, own)

    def use_own_data(self, own: OwnData) -> None:
        """See `BaseTask`. Raises `DataError` if the captions cannot be read."""
        super().use_own_data(own)
        self._unknown_words()  # writes a warning to the log
        self._batches, self._statistics = {}, {}

    def collate(self, examples: Sequence[CaptionedClip], rng: np.random.Generator | None = None) -> Batch:
        """The inputs of the branches. The targets are random captions of each clip, or without `rng` its first."""
        s = self.settings
        targets = [self._sample_captions(clip.captions, rng) for clip in examples]
        streams = [build_branch_inputs(clip.frames, clip.regions, s) for clip in examples]
        return Batch(s.layout.pack(streams, targets), torch.tensor(targets))

    def create_model(self) -> Captioner:
        """The backbone, and a decoder for each reading direction."""
        return build(self.settings, len(self.vocabulary))

    @property
    def classes(self) -> tuple[str, ...]:
        """The words, so that `--initial` matches two vocabularies by word."""
        return (*SPECIALS, *self.vocabulary.words)

    def head_names(self, model: Captioner) -> list[str]:
        """The embeddings and output layers, which have a row for each word."""
        return [name for name in model.state_dict() if name.split(".")[-2:-1] in (["embedding"], ["out"])]

    def calibrate(self, model: Captioner) -> None:
        """Load the pretrained backbone, or set its gains on moving digits that neither training nor test uses.

        It uses moving digits even if the task's clips are from a folder, because those clips belong to a worker.
        """
        digits = MovingDigits(self.settings, self.seed, "calibration")
        clips = [
            build_branch_inputs(*digits.clip(n), self.settings) for n in range(min(_CALIBRATION_CLIPS, len(digits)))
        ]
        frames = model.layout.unpack(model.layout.pack(clips)).frames
        with blame_setting("model"):
            model.backbone.initialize(prepare_input(frames, model.backbone.spec.input))

    def samples(self, model: Captioner) -> list[Sample]:
        """A few test clips with trajectories and attention, each with its caption and a reference."""
        samples = []
        with evaluation_mode(model):
            for clip in self.data.test.read(range(min(SAMPLES, len(self.data.test)))):
                words, image = self.writer.describe(model, model.weights, clip.frames, clip.regions)
                samples.append(Sample(f"{join_words(words)} | {join_words(clip.captions[0])}", image))
        return samples

    def caption(
        self, arrays: Mapping[str, NDArray[Any]], scores: Mapping[str, float], video: str, boxes: Path | None = None
    ) -> CaptionResult:
        clip = load_clip(video, boxes, self.data.test, self.settings)
        writer = CaptionWriter(replace(self.settings, regions="given"), self.vocabulary) if boxes else self.writer
        model = self.build_model().eval()
        load_state(model, arrays)
        words, image = writer.describe(model, self._branch_weights(scores), clip.frames, clip.regions)
        warning = out_of_distribution.describe_outlier(clip.frames, self._clip_statistics(scores))
        return CaptionResult(join_words(words), tuple(map(join_words, clip.captions)), png(image), warning)

    def file_answer(self, scores: Mapping[str, float]) -> FileAnswer:
        s, weights, statistics = self.settings, self._branch_weights(scores), self._clip_statistics(scores)
        read = partial(read_clip, frames=s.frames, size=s.size, colour=s.image_channels == 3, fit=s.fit)

        def write_words(model: Captioner, path: Path) -> Words:
            return self.writer.describe(model, weights, read(path))[0]

        def compare(model: Captioner, scan: FileScan) -> Comparison:
            return compare_with_constant(scan, partial(write_words, model))

        def warn(path: Path) -> str:
            return out_of_distribution.describe_outlier(read(path), statistics)

        with_boxes = CaptionWriter(replace(s, regions="given"), self.vocabulary)

        def caption_window(model: Captioner, window: VideoWindow, boxes: Path | None) -> WindowCaption:
            frames = window.sample_frames(s.frames).astype(np.float32) / np.float32(255)
            regions = read_window_detections(boxes, window, s) if boxes else None
            words, image = (with_boxes if boxes else self.writer).describe(model, weights, frames, regions)
            warning = out_of_distribution.describe_outlier(frames, statistics)
            if regions is not None and not regions.present.any():
                warning = f"{boxes} has no box inside these frames"
            return WindowCaption(join_words(words), partial(png, image), warning)

        windows = WindowAnswer(FrameFormat(s.size, s.image_channels == 3, s.fit), caption_window)
        standalone = replace(s, data="own", folder="", vocabulary="")
        files = {"vocabulary": capture_file(self.vocabulary.save, ".json")}
        return FileAnswer(
            KINDS["clips"],
            lambda model, path: join_words(write_words(model, path)),
            standalone,
            files,
            warn,
            compare,
            windows,
        )

    def _clip_statistics(self, scores: Mapping[str, float]) -> Mapping[str, float]:
        """The scores, if they describe the clips of the training; else such scores of the test clips that are here."""
        if any(name.startswith(out_of_distribution.PREFIX) for name in scores):
            return scores
        if not self._statistics:
            test = self.data.test
            self._statistics = out_of_distribution.summarize_clips(test.clip(index)[0] for index in range(len(test)))
        return self._statistics

    def _unknown_words(self) -> dict[str, float]:
        train = self.data.train
        return {UNKNOWN_WORDS: train.measure_unknown_words(self.vocabulary)} if isinstance(train, PrivateClips) else {}

    def _describe_data(self) -> dict[str, float]:
        return {**self._unknown_words(), **self._clip_statistics({})}

    def _count_host_macs(self, model: Captioner) -> dict[str, int]:
        return count_host_macs(model, self.settings.frames)

    def _read_batches(self, dataset: CaptionDataset) -> list[Batch]:
        if dataset not in self._batches:
            self._batches[dataset] = list(self.test_batches(dataset))
        return self._batches[dataset]
