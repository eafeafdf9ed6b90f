"""The federated task of video captioning: data, training and evaluation."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from neuro_engine.models import prepare_input
from neurofed import metrics
from neurofed.evaluation import Comparison
from workloads.backbones import blame_setting
from workloads.base import Batch
from workloads.data.captions import Words, join_words
from workloads.data.videos import FrameFormat, VideoWindow
from workloads.dataset_task import DatasetTask, RandomStreams
from workloads.optimizers import create_optimizer
from workloads.own_data import KINDS, OwnData
from workloads.parameters import load_state
from workloads.prediction import FileAnswer, WindowAnswer, WindowCaption
from workloads.prediction.capture import capture_file
from workloads.prediction.scan import FileScan
from workloads.samples import Sample, png
from workloads.task import RoundContext, evaluation_mode
from workloads.video_captioning import out_of_distribution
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
from workloads.video_captioning.decoder import EncodedClips
from workloads.video_captioning.evaluation import compare_with_constant
from workloads.video_captioning.host_macs import HOST_MACS, count_host_macs
from workloads.video_captioning.inference import CaptionResult, CaptionWriter, load_clip
from workloads.video_captioning.model import Captioner, build
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.streams import build_branch_inputs
from workloads.video_captioning.text.ngrams import CaptionCorpus, cider
from workloads.video_captioning.text.scores import DETAIL, score_captions, score_facts
from workloads.video_captioning.text.vocabulary import BLANK, SPECIALS

_CALIBRATION_CLIPS = 48
_SAMPLES = 6
FUSION_WEIGHTS = (0.0, 0.25, 0.5, 0.75, 1.0)
"""Weights of the second branch that are tried on the validation clips. The first branch has the rest."""
FUSION = f"{DETAIL}/fusion-weight"
"""The weight of the second branch that was best on the validation clips."""
UNKNOWN_WORDS = f"{DETAIL}/unknown-words"
"""Fraction of the words in the workers' private captions that are not in the federation's vocabulary."""


class VideoCaptioning(DatasetTask[Settings, Captioner, CaptionedClip]):
    """Writes captions for clips.

    Raises:
        ConfigError: if settings contradict each other, or the vocabulary is not the federation's.
    """

    data: CaptionSplits
    streams = RandomStreams(partition=301, order=302, collate=303)
    test_batch_size = 60

    def __init__(self, settings: Settings, seed: int) -> None:
        super().__init__(settings, seed)
        self.vocabulary = choose_vocabulary(settings, self.data.vocabulary)
        self.writer = CaptionWriter(settings, self.vocabulary)
        # Caches of what is the same in every evaluation
        self._batches: dict[CaptionDataset, list[Batch]] = {}
        self._statistics: dict[str, float] = {}
        self._macs: dict[str, int] = {}

    def datasets(self, own: OwnData | None) -> CaptionSplits:
        """See `open_source`."""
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

    def loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Cross-entropy in nats: mean over the words, summed over the branches.

        Args:
            outputs: log-probabilities (B, N, R, l - 1, V) of at most L - 1 words.
            targets: captions (B, R, L). Blanks do not count. There are only blanks after position l.
        """
        following = targets[:, None, :, 1 : outputs.shape[3] + 1]
        chosen = outputs.gather(4, following.unsqueeze(4).expand(-1, outputs.shape[1], -1, -1, 1)).squeeze(4)
        counts = (following != BLANK).to(outputs.dtype)
        return -(chosen * counts).sum() / counts.sum().clamp_min(1)

    def create_optimizer(self, model: Captioner, context: RoundContext) -> torch.optim.Optimizer:
        """The optimizer of the settings. It clips the gradient of each parameter."""
        s = self.settings
        optimizer = create_optimizer(model.parameters(), s, s.lr_in_round(context.round_number), fused=True)

        def clip_gradients(*_: Any) -> None:
            for parameter in model.parameters():
                if parameter.grad is not None and (norm := float(parameter.grad.norm())) > s.clip:
                    parameter.grad *= s.clip / norm

        if s.clip:
            optimizer.register_step_pre_hook(clip_gradients)
        return optimizer

    def evaluate(self, model: Captioner) -> dict[str, float]:
        """Scores of the test clips' captions, or none without test clips.

        Those of the compositional split are `detail/compositional/SCORE`.
        """
        test = self.data.test
        if not len(test):
            return {}
        with evaluation_mode(model):
            model.weights = weights = self.choose_branch_weights(model)
            encoded = self._encode(model, test)
            scores = self._score(model, test, encoded)
            if compositional := self.data.others.get("compositional"):
                for name, value in self._score(model, compositional, self._encode(model, compositional)).items():
                    scores[f"{DETAIL}/compositional/{name.removeprefix(f'{DETAIL}/')}"] = value
            loss_sum = 0.0
            for batch, clips in zip(self._batches[test], encoded, strict=True):
                loss_sum += float(self.loss(model.teacher_force(clips, batch.targets), batch.targets)) * batch.size
        self._macs = self._macs or count_host_macs(model, self.settings.frames)
        return {
            **scores,
            **self._unknown_words(),
            **self._clip_statistics({}),
            metrics.LOSS: loss_sum / len(test),
            FUSION: weights[-1] if len(weights) > 1 else 0.0,
            **{f"{HOST_MACS}/{name}": float(count) for name, count in self._macs.items()},
        }

    @torch.no_grad()
    def choose_branch_weights(self, model: Captioner) -> tuple[float, ...]:
        """The weights with which greedy captions of the validation clips have the highest CIDEr; else equal ones."""
        count = len(model.branches)
        if count == 1 or not self.data.size("validation"):
            return (1.0 / count,) * count
        validation = self.data.others["validation"]
        encoded, references = self._encode(model, validation), validation.references()
        candidates = [(1.0 - weight, weight) for weight in FUSION_WEIGHTS]
        return max(
            candidates, key=lambda weights: cider(CaptionCorpus(self._write(model, encoded, weights, 1), references))
        )

    def samples(self, model: Captioner) -> list[Sample]:
        """A few test clips with trajectories and attention, each with its caption and a reference."""
        samples = []
        with evaluation_mode(model):
            for clip in self.data.test.read(range(min(_SAMPLES, len(self.data.test)))):
                words, image = self.writer.describe(model, model.weights, clip.frames, clip.regions)
                samples.append(Sample(f"{join_words(words)} | {join_words(clip.captions[0])}", image))
        return samples

    def caption(
        self, arrays: Mapping[str, NDArray[Any]], scores: Mapping[str, float], video: str, boxes: Path | None = None
    ) -> CaptionResult:
        """Write a caption for a video file or, with "test:N", for a test clip. Errors are those of `load_clip`.

        Args:
            arrays: a trained model.
            scores: scores of the model's evaluation. They contain the weights of the branches.
            video: the video file, or "test:N".
            boxes: a detector's boxes for the video file.
        """
        clip = load_clip(video, boxes, self.data.test, self.settings)
        writer = CaptionWriter(replace(self.settings, regions="given"), self.vocabulary) if boxes else self.writer
        model = self.build_model().eval()
        load_state(model, arrays)
        words, image = writer.describe(model, self._branch_weights(scores), clip.frames, clip.regions)
        warning = out_of_distribution.describe_outlier(clip.frames, self._clip_statistics(scores))
        return CaptionResult(join_words(words), tuple(map(join_words, clip.captions)), png(image), warning)

    def file_answer(self, scores: Mapping[str, float]) -> FileAnswer:
        """See `BaseTask`."""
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

    def _sample_captions(self, captions: Sequence[Words], rng: np.random.Generator | None) -> list[list[int]]:
        """Encode R captions of a clip as (R, L): random ones, or without `rng` the first. Too few are repeated."""
        s, count = self.settings, len(captions)
        passes = [rng.permutation(count) if rng else np.arange(count) for _ in range(math.ceil(s.captions / count))]
        return [self.vocabulary.encode(captions[index], s.max_words) for index in np.concatenate(passes)[: s.captions]]

    def _branch_weights(self, scores: Mapping[str, float]) -> tuple[float, ...]:
        second = scores.get(FUSION, 0.5)
        return (1.0 - second, second) if len(self.settings.directions) > 1 else (1.0,)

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

    def _encode(self, model: Captioner, dataset: CaptionDataset) -> list[list[EncodedClips]]:
        """Each batch of a split, encoded by each branch."""
        if dataset not in self._batches:
            self._batches[dataset] = list(self.test_batches(dataset))
        return [model.encode(model.layout.unpack(batch.inputs)) for batch in self._batches[dataset]]

    def _write(
        self, model: Captioner, encoded: Sequence[Sequence[EncodedClips]], weights: Sequence[float], beam: int
    ) -> list[Words]:
        return [words for batch in encoded for words in self.writer.write(model, batch, weights, beam)]

    def _score(self, model: Captioner, dataset: CaptionDataset, encoded: list[list[EncodedClips]]) -> dict[str, float]:
        written, scenes = self._write(model, encoded, model.weights, self.settings.beam), dataset.scenes()
        return score_captions(CaptionCorpus(written, dataset.references())) | (
            score_facts(written, scenes) if scenes else {}
        )
