"""The federated task of video captioning on a pretrained backbone.

Its round of sums has three steps. Each begins with what the earlier ones have set.

    0   moments of the clips' mean features     the uses of words in hash buckets
    1   a histogram of the clips' distances     the table of the frequent words
    2   features times words, for the word prior

Words are only summed if the captions are private, and the setting `vocabulary` names no file.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from neuro_engine.trace import Trace
from neurofed import metrics
from neurofed.errors import UpdateError
from neurofed.scoring.evaluation import Comparison
from workloads.base import Batch
from workloads.data.captions import Words, join_words
from workloads.own_data import KINDS, OwnData
from workloads.prediction import FileAnswer, WindowAnswer, WindowCaption
from workloads.prediction.capture import capture_file
from workloads.prediction.scan import FileScan
from workloads.pretrained.backbone import FrozenBackbone
from workloads.pretrained.calibration import calibrate_statistics
from workloads.pretrained.progress import FeatureCounter
from workloads.pretrained.statistics import Sums
from workloads.pretrained.stored_counts import read_counts
from workloads.readers.squares import fit_image
from workloads.readers.videos import Bytes, FrameFormat, VideoWindow
from workloads.samples import Sample, png
from workloads.settings import require
from workloads.task import RoundContext, SumsMethod, evaluation_mode
from workloads.training.parameters import load_state
from workloads.video_captioning.base_task import SAMPLES, UNKNOWN_WORDS, CaptioningTask
from workloads.video_captioning.clips.detections import read_detections, read_window_detections
from workloads.video_captioning.datasets import (
    CaptionDataset,
    CaptionedClip,
    CaptionSplits,
    FrameSampler,
    PrivateClips,
    choose_vocabulary,
    open_source,
)
from workloads.video_captioning.evaluation import compare_with_constant
from workloads.video_captioning.graph import Floats
from workloads.video_captioning.host_macs import count_branch_macs
from workloads.video_captioning.inference import CaptionResult, find_test_clip
from workloads.video_captioning.layout import Layout
from workloads.video_captioning.pretrained.features import CELLS, ClipInputs, FeatureReader, stack_features
from workloads.video_captioning.pretrained.inference import describe_features, describe_frames
from workloads.video_captioning.pretrained.model import FeatureCaptioner, PretrainedCaptioner
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.text.rare_words import USUAL_MIN_COUNT, choose_min_count
from workloads.video_captioning.text.vocabulary import Vocabulary, count_words
from workloads.video_captioning.text.word_sums import WORD_BYTES, WordSums, can_spell

_SUMMED_CLIPS = 16
_DROPOUT_STREAM = 304
_SAMPLE_PIXELS = 48


class PretrainedCaptioning(CaptioningTask[FeatureCaptioner]):
    """Runs each clip through the frozen backbone once. The examples of `data` have features in place of frames.

    Raises:
        ConfigError: if settings contradict each other, or the vocabulary is not the federation's.
    """

    adam_epsilon = 1e-3
    """With Adam's usual one, all workers that lack a word would push it down as fast as its one worker raises it."""

    def __init__(self, settings: Settings, seed: int) -> None:
        self.backbone, self._sampler = FrozenBackbone(settings), FrameSampler.from_settings(settings)
        self._counter = FeatureCounter()
        super().__init__(settings, seed)
        self._word_sums = WordSums(settings.vocabulary_size) if settings.sums_words else None
        known = () if self._word_sums else choose_vocabulary(settings, self.data.vocabulary).words
        self.vocabulary = self._known = Vocabulary(tuple(filter(can_spell, known)))
        require(
            bool(self._word_sums or self._known.words),
            f"setting 'vocabulary': expected words in lower case and of at most {WORD_BYTES} bytes, got {known[:3]}",
        )

    def datasets(self, own: OwnData | None) -> CaptionSplits:
        self._reader = FeatureReader(self.settings, self.backbone.digest, self._compute_and_report, self._embed)
        return open_source(self.settings, self.seed, own, self._reader)

    def collate(self, examples: Sequence[CaptionedClip], rng: np.random.Generator | None = None) -> Batch:
        """See `FeatureCaptioner`. The targets are random captions of each clip, or without `rng` its first."""
        targets = torch.tensor([self._sample_captions(clip.captions, rng) for clip in examples])
        features = stack_features([clip.frames for clip in examples])
        return Batch(torch.cat([features, targets.flatten(1).expand(len(features), -1, -1)], 2), targets)

    def create_model(self) -> FeatureCaptioner:
        """The part that trains. It has the words, unless the round of sums has to find them."""
        words = self._known.words
        size = self._word_sums.size if self._word_sums else len(words)
        model = self._create_network(size)
        model.lexicon.set_words(words)
        return model

    def _create_network(self, words: int) -> FeatureCaptioner:
        info = self.backbone.converted.info
        return FeatureCaptioner(self.settings, info.channels(info.stages), words)

    def calibrate(self, model: FeatureCaptioner) -> None:
        """Standardise the features as those of generated images. A round of sums replaces this."""

        def compute(images: Tensor) -> Tensor:
            return torch.from_numpy(self._compute_maps(images.numpy())).mean((2, 3)).sqrt()

        calibrate_statistics(model.statistics, self.settings.size, compute)

    def begin_round(self, model: FeatureCaptioner, context: RoundContext) -> None:
        """Use the model's words, and seed its dropout."""
        self.vocabulary = model.lexicon.vocabulary
        model.noise.manual_seed(context.torch_seed(_DROPOUT_STREAM))

    def evaluate(self, model: FeatureCaptioner) -> dict[str, float]:
        self.vocabulary = model.lexicon.vocabulary
        scores = super().evaluate(model)
        if scores and self._word_sums:
            scores[metrics.CAPTIONED_CLIPS] = float(model.statistics.examples)
        return scores

    def write_captions(self, model: FeatureCaptioner, dataset: CaptionDataset) -> list[Words]:
        self.vocabulary = model.lexicon.vocabulary
        return super().write_captions(model, dataset)

    def trace_backbone(self, partition: int, partitions: int) -> Trace | None:
        def count(frames: Bytes) -> Trace:
            return self.backbone.trace(partial(self._compute_maps, frames), 1)

        for index in self.partition_indices(partitions)[partition].tolist():
            if trace := read_counts(self.data.train.find_path(index), self._reader.cache_key, self._sampler, count):
                return trace
        return None

    # -- the round of sums

    def constant_names(self, model: FeatureCaptioner) -> list[str]:
        """The statistics and the lexicon."""
        return [name for name in model.state_dict() if name.startswith(("statistics.", "lexicon."))]

    def sums(self) -> SumsMethod[FeatureCaptioner]:
        advice = "they need these to agree on their words: set workload.vocabulary to a file" if self._word_sums else ""
        return SumsMethod(self.sum_sizes, self.compute_sums, self.apply_totals, advice_if_impossible=advice)

    def sum_sizes(self, model: FeatureCaptioner) -> Sequence[int]:
        """See `SumsMethod.list_sizes`."""
        moments, histogram = model.statistics.sum_sizes
        buckets, table = (self._word_sums.buckets, self._word_sums.table_size) if self._word_sums else (0, 0)
        return moments + buckets, histogram + table, model.lexicon.sum_size

    def compute_sums(
        self, model: FeatureCaptioner, step: int, partition: int, partitions: int, report: Callable[[int, int], None]
    ) -> Sums:
        """See `SumsMethod.compute`."""
        indices, captions = self.partition_indices(partitions)[partition].tolist(), list[list[Words]]()

        def read_batches() -> Iterator[tuple[ClipInputs, list[CaptionedClip]]]:
            for start in range(0, len(indices), _SUMMED_CLIPS):
                if clips := self.data.train.read(indices[start : start + _SUMMED_CLIPS]):
                    captions.extend(clip.captions for clip in clips)
                    yield model.split_inputs(stack_features([clip.frames for clip in clips])), clips
                report(min(start + _SUMMED_CLIPS, len(indices)), len(indices))

        if step == 2:
            return model.lexicon.compute_sums(
                (self._describe_for_prior(model, inputs, clips), [clip.captions for clip in clips])
                for inputs, clips in read_batches()
            )
        means = ((inputs.means.mean(0), torch.zeros(len(clips))) for inputs, clips in read_batches())
        sums = model.statistics.compute_sums(step, means)
        if not self._word_sums:
            return sums
        counts = count_words(chain.from_iterable(captions))
        if step == 0:
            return np.concatenate([sums, self._word_sums.count_buckets(counts)])
        return np.concatenate([sums, self._word_sums.fill_table(counts, set(model.lexicon.buckets.tolist()))])

    def _describe_for_prior(self, model: FeatureCaptioner, inputs: ClipInputs, clips: list[CaptionedClip]) -> Tensor:
        """The features for `Lexicon.compute_sums`."""
        return model.describe_clips(inputs)

    def apply_totals(self, model: FeatureCaptioner, step: int, totals: Sums) -> None:
        """See `SumsMethod.apply_totals`."""
        s, lexicon = self.settings, model.lexicon
        if step == 2:
            lexicon.apply_totals(totals)
            return
        of_features, of_words = np.split(totals, [model.statistics.sum_sizes[step]])
        model.statistics.apply_totals(step, of_features)
        if self._word_sums and step == 0:
            buckets = self._word_sums.choose_buckets(of_words, choose_min_count(of_words, s.min_count))
            lexicon.buckets.fill_(-1)[: len(buckets)] = torch.from_numpy(buckets)
        elif self._word_sums:
            counts = self._word_sums.read_table(of_words)
            least = s.min_count or min(USUAL_MIN_COUNT, self._word_sums.find_least_uses(counts))
            if not (words := Vocabulary.from_counts([counts], least).words[: s.vocabulary_size]):
                raise UpdateError(f"no word occurs {least} times in the captions; lower workload.min_count")
            lexicon.set_words(words, counts)

    # -- captions of single clips

    def samples(self, model: FeatureCaptioner) -> list[Sample]:
        """A few test clips with trajectories and attention, each with its caption and a reference."""
        samples, test = [], self.data.test
        with evaluation_mode(model):
            for index, clip in enumerate(test.read(range(min(SAMPLES, len(test))))):
                described = describe_features(model, model.weights, clip.frames)
                text = f"{join_words(described.words)} | {join_words(clip.captions[0])}"
                frames = self._reader.read_frames(test.find_path(index))
                small = np.stack([fit_image(frame, _SAMPLE_PIXELS) for frame in frames])
                samples.append(Sample(text, described.draw(small)))
        return samples

    def caption(
        self, arrays: Mapping[str, NDArray[Any]], scores: Mapping[str, float], video: str, boxes: Path | None = None
    ) -> CaptionResult:
        index, test = find_test_clip(video, boxes, self.data.test), self.data.test
        path, references = (Path(video), []) if index is None else (test.find_path(index), test.captions(index))
        frames, regions = self._sampler(path), read_detections(boxes, path, self.settings) if boxes else None
        model = self.build_model().eval()
        load_state(model, arrays)
        network = PretrainedCaptioner(self.backbone.converted, model)
        described = describe_frames(network, self._branch_weights(scores), frames, regions)
        image = png(described.draw(frames))
        return CaptionResult(join_words(described.words), tuple(map(join_words, references)), image, described.warning)

    def file_answer(self, scores: Mapping[str, float]) -> FileAnswer:
        s, weights = self.settings, self._branch_weights(scores)

        def write_words(network: PretrainedCaptioner, path: Path) -> Words:
            return describe_frames(network, weights, self._sampler(path)).words

        def compare(network: PretrainedCaptioner, scan: FileScan) -> Comparison:
            return compare_with_constant(scan, partial(write_words, network))

        def caption_window(network: PretrainedCaptioner, window: VideoWindow, boxes: Path | None) -> WindowCaption:
            frames = window.sample_frames(s.frames)
            regions = read_window_detections(boxes, window, s) if boxes else None
            described = describe_frames(network, weights, frames, regions)
            has_no_box = regions is not None and not regions.present.any()
            warning = f"{boxes} has no box inside these frames" if has_no_box else described.warning
            return WindowCaption(join_words(described.words), lambda: png(described.draw(frames)), warning)

        return FileAnswer(
            KINDS["clips"],
            lambda network, path: join_words(write_words(network, path)),
            replace(s, data="own", folder="", vocabulary="", vocabulary_sha256=""),
            {} if self._word_sums else {"vocabulary": capture_file(self._known.save, ".json")},
            compare=compare,
            windows=WindowAnswer(FrameFormat(s.size, colour=True, fit=s.fit), caption_window),
            complete=partial(PretrainedCaptioner, self.backbone.converted),
        )

    def _count_host_macs(self, model: FeatureCaptioner) -> dict[str, int]:
        s, statistics = self.settings, model.statistics
        spikes = (s.channels, CELLS, CELLS)
        objects = 0 if s.order == "frames" else s.objects
        layout = Layout(len(s.directions), s.size, objects, s.size, s.captions, s.max_words, s.image_channels)
        macs = count_branch_macs(model, layout, (s.frames, s.trained_frames), spikes, spikes)
        prior_and_detector = model.lexicon.prior.numel() + statistics.whitening.numel()
        info = self.backbone.converted.info
        cells = math.ceil(s.size / info.stride(info.stages)) ** 2
        regions_and_pooling = s.frames * statistics.features * cells * (cells + (1 + s.objects) * CELLS**2)
        return {**macs, "inference": macs["inference"] + prior_and_detector + regions_and_pooling}

    def _describe_data(self) -> dict[str, float]:
        train = self.data.train
        if not isinstance(train, PrivateClips):
            return {}
        advice = "A lower workload.min_count or a larger workload.vocabulary_size keeps more" if self._word_sums else ""
        return {UNKNOWN_WORDS: train.measure_unknown_words(self.vocabulary, advice)}

    def _compute_maps(self, frames: Bytes) -> Floats:
        maps: Floats = self.backbone.compute_maps(frames, last=True)[self.backbone.converted.info.stages].numpy()
        return maps

    def _embed(self, maps: Tensor) -> Tensor:
        return self.backbone.converted.embed(maps)

    def _compute_and_report(self, frames: Bytes) -> Floats:
        with self._counter.count(1):
            return self._compute_maps(frames)
