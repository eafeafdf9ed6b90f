"""The federated task of video captioning: data, training and evaluation."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor, nn

from neuro_engine.calibration import calibrate
from neurofed import metrics
from neurofed.errors import DataError
from workloads import partition
from workloads.base import Batch
from workloads.data.captions import Words, join_words
from workloads.own_data import OwnData
from workloads.prediction import FileAnswer
from workloads.samples import Sample
from workloads.settings import data_folder, require
from workloads.video_captioning import out_of_distribution
from workloads.video_captioning.clips.moving import Split
from workloads.video_captioning.clips.regions import Regions
from workloads.video_captioning.datasets import Moving, OwnClips, Source, open_source, vocabulary_of
from workloads.video_captioning.decoder import Encoded
from workloads.video_captioning.host_macs import HOST_MACS, host_macs
from workloads.video_captioning.inference import Told, answer_of, tell
from workloads.video_captioning.layout import Layout, Stream
from workloads.video_captioning.model import Captioner, build
from workloads.video_captioning.plots import show
from workloads.video_captioning.search import search
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.streams import regions_of, streams_of
from workloads.video_captioning.targets import Teaching
from workloads.video_captioning.text.ngrams import Captions, cider
from workloads.video_captioning.text.scores import DETAIL, right_words, score
from workloads.video_captioning.text.vocabulary import BLANK

# Each stream of random numbers has a number of its own after the seed, so that no two streams are the same.
_PARTITION, _ORDER, _CAPTIONS = 301, 302, 303
_CALIBRATION_CLIPS = 48
_TEST_BATCH = 60
_SAMPLES = 6
_EQUAL = 0.5
FUSION_WEIGHTS = (0.0, 0.25, 0.5, 0.75, 1.0)
"""Weights of the second branch that are tried on the validation clips. The first branch has the rest."""
FUSION = f"{DETAIL}/fusion-weight"
"""The weight of the second branch that was best on the validation clips."""
UNKNOWN_WORDS = f"{DETAIL}/unknown-words"
"""Fraction of the words in the workers' own captions that are not in the federation's vocabulary."""


class VideoCaptioning:
    """Writes captions for clips. Has the methods of `base.FederatedTask` and `own_data.TakesOwnData`.

    If the setting `data` is `own`, the task has no clips before `use_own_data` is called. Its model can already be
    built and calibrated.

    Args:
        settings: settings of the task.
        seed: seed of the task.

    Raises:
        ConfigError: if settings contradict each other, or the vocabulary is not the federation's.
    """

    def __init__(self, settings: Settings, seed: int) -> None:
        self.settings, self._seed = settings, seed
        if settings.data == "own":
            data_folder(settings.folder, settings.data, used=False)
        own = settings.data == "own"
        self.source: Source = OwnClips(settings, OwnData(Path(), ())) if own else open_source(settings, seed)
        self.vocabulary = vocabulary_of(self.source, settings)
        self._teaching = Teaching(settings, self.vocabulary)
        self._doubles = self.vocabulary.letters()
        self._usual: dict[str, float] = {}
        self._macs: dict[str, int] = {}
        self._seen: dict[tuple[Split, int], list[Stream]] = {}

    @property
    def epochs(self) -> int:
        """Number of passes over its partition that a worker makes in each round."""
        return self.settings.local_epochs

    @property
    def precision(self) -> str:
        """Number format in which workers train."""
        return self.settings.precision

    def use_own_data(self, own: OwnData) -> None:
        """Train and evaluate on these clips from now on. Clips without captions are removed from `own`.

        Raises:
            DataError: if the captions cannot be read.
        """
        self.source = source = OwnClips(self.settings, own)
        source.unknown_words(self.vocabulary)  # writes a warning to the log
        self._seen.clear()
        self._usual = {}

    def build_model(self) -> Captioner:
        """Build the initial model, the same at every call. Torch's random generator does not change."""
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(self._seed)
            return build(self.settings, len(self.vocabulary))

    def calibrate(self, model: nn.Module) -> None:
        """Set the gains of the backbone in place. Uses moving digits that neither training nor test uses.

        It uses moving digits even if the task's clips are from a folder, because those clips belong to a worker.
        """
        assert isinstance(model, Captioner)
        moving = Moving(self.settings, self._seed)
        clips = [
            streams_of(*moving.clip("calibration", n), self.settings)
            for n in range(min(_CALIBRATION_CLIPS, moving.size("calibration")))
        ]
        seen = model.layout.unpack(model.layout.pack(clips, [self._teaching.nothing()] * len(clips)))
        calibrate(model.layers, seen.frames)

    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of clips in each partition.

        Raises:
            ConfigError: if there are fewer clips than partitions.
        """
        return [len(part) for part in self._parts(partitions)]

    def batches_in_pass(self, partition: int, partitions: int) -> int:
        """Number of batches that `train_batches` returns. It returns fewer if no clip of a batch can be read."""
        return math.ceil(self.partition_sizes(partitions)[partition] / self.settings.batch_size)

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """One pass over a partition. The order depends only on the seed and the four arguments."""
        s = self.settings
        order_rng, words_rng = (
            np.random.default_rng([self._seed, stream, partition, round_number, epoch])
            for stream in (_ORDER, _CAPTIONS)
        )
        order = order_rng.permutation(self._parts(partitions)[partition])
        take = round_number * s.local_epochs + epoch if s.augment else 0
        for start in range(0, len(order), s.batch_size):
            clips = {int(n): self._shown(int(n), take) for n in order[start : start + s.batch_size]}
            clips = {n: streams for n, streams in clips.items() if streams}
            taught = [self._teaching.drawn(self.source.captions("train", n), words_rng) for n in clips]
            if clips:
                yield Batch(self._layout.pack(list(clips.values()), taught), torch.tensor(taught))

    def test_batches(self) -> Iterator[Batch]:
        """The test clips in order, with their first captions."""
        for numbers in self._numbers("test"):
            yield self._batch("test", numbers)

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

    def optimizer(self, model: nn.Module) -> torch.optim.Optimizer:
        """A new Adam optimizer for all parameters. It limits the gradient of each one."""
        optimizer = torch.optim.Adam(model.parameters(), lr=self.settings.lr, fused=True)

        def clip(*_: Any) -> None:
            for parameter in model.parameters():
                if parameter.grad is not None and (length := float(parameter.grad.norm())) > self.settings.clip:
                    parameter.grad *= self.settings.clip / length

        if self.settings.clip:
            optimizer.register_step_pre_hook(clip)
        return optimizer

    @torch.no_grad()
    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Scores of the captions of the test clips. Those of the compositional split are `detail/compositional/SCORE`.

        Returns an empty dictionary if a worker has no test clips of its own.
        """
        assert isinstance(model, Captioner)
        if isinstance(self.source, OwnClips) and not self.source.size("test"):
            return {}
        training = model.training
        model.eval()
        model.weights = weights = self.fusion(model)
        scores: dict[str, float] = {}
        encoded = {split: self._encoded_batches(model, split) for split in self.source.splits[1:]}
        for split, batches in encoded.items():
            if size := self.source.size(split):
                told = self._told(model, batches, weights, self.settings.beam)
                found = score(Captions(told, [self.source.captions(split, n) for n in range(size)]))
                scenes = [scene for n in range(size) if (scene := self.source.scene(split, n))]
                found |= right_words(told, scenes) if scenes else {}
                before = "" if split == "test" else f"{DETAIL}/{split}/"
                scores |= {before + name.removeprefix(f"{DETAIL}/" if before else ""): n for name, n in found.items()}
        summed, words = 0.0, 0
        for batch, seen in zip(self.test_batches(), encoded["test"], strict=True):
            summed += float(self.loss(model.teach(seen, batch.targets), batch.targets)) * batch.size
            words += batch.size
        model.train(training)
        self._macs = self._macs or host_macs(model, self.settings.frames)
        if isinstance(self.source, OwnClips):
            scores[UNKNOWN_WORDS] = self.source.unknown_words(self.vocabulary)
        return {
            **scores,
            **self._usual_clips({}),
            metrics.LOSS: summed / max(1, words),
            FUSION: weights[-1] if len(weights) > 1 else 0.0,
            **{f"{HOST_MACS}/{name}": float(count) for name, count in self._macs.items()},
        }

    @torch.no_grad()
    def fusion(self, model: Captioner) -> tuple[float, ...]:
        """Weights of the branches with which greedy captions of the validation clips have the highest CIDEr.

        Without validation clips, all branches have the same weight.
        """
        count, size = len(model.branches), self.source.size("validation")
        if count == 1 or not size:
            return (1.0 / count,) * count
        references = [self.source.captions("validation", n) for n in range(size)]
        batches = self._encoded_batches(model, "validation")
        tried = [(1.0 - weight, weight) for weight in FUSION_WEIGHTS]
        return max(tried, key=lambda w: cider(Captions(self._told(model, batches, w, 1), references)))

    def encode(self, model: Captioner, inputs: Tensor) -> list[Encoded]:
        """Encode a batch with each branch."""
        return model.encode(model.layout.unpack(inputs))

    @torch.no_grad()
    def samples(self, model: nn.Module) -> list[Sample]:
        """Pictures of a few test clips with trajectories and attention, each with its caption and a reference."""
        assert isinstance(model, Captioner)
        training = model.training
        model.eval()
        shown = [self.picture(model, model.weights, "test", n) for n in range(min(_SAMPLES, self.source.size("test")))]
        model.train(training)
        return shown

    def picture(self, model: Captioner, weights: Sequence[float], split: Split, number: int) -> Sample:
        """The picture of a clip, with its caption and a reference."""
        clip, given = self.source.clip(split, number)
        reference = join_words(self.source.captions(split, number)[0])
        words, picture = self.describe(model, weights, clip, given)
        return Sample(f"{join_words(words)} | {reference}", picture)

    @torch.no_grad()
    def describe(
        self, model: Captioner, weights: Sequence[float], clip: NDArray[np.float32], given: Regions | None = None
    ) -> tuple[Words, NDArray[np.uint8]]:
        """The caption of one clip (T, H, W), and its picture."""
        s = self.settings
        layout = model.layout
        encoded = self.encode(model, layout.pack([streams_of(clip, given, s)], [self._teaching.nothing()]))
        branches = [model.branch(n) for n in range(len(model.branches))]
        found = search(branches, encoded, weights, s.beam, s.max_words, self._doubles)
        words = self.vocabulary.decode(found[0].tolist())
        first = int(np.argmax(weights))
        _, attention = branches[first].teach(encoded[first], found)
        picture = show(clip, regions_of(clip, given, s), s, attention[0, : len(words)].numpy(), first)
        return words, picture

    def caption(
        self, arrays: Mapping[str, NDArray[Any]], scores: Mapping[str, float], video: str, boxes: Path | None = None
    ) -> Told:
        """Write a caption for a video file or, with "test:N", for a test clip. Errors are those of `inference.tell`.

        Args:
            arrays: a trained model.
            scores: scores of the model's evaluation. They contain the weights of the branches.
            video: the video file, or "test:N".
            boxes: a detector's boxes for the video file.
        """
        task = VideoCaptioning(replace(self.settings, regions="given"), self._seed) if boxes else self
        return tell(task, arrays, scores.get(FUSION, _EQUAL), video, boxes, self._usual_clips(scores))

    def file_answer(self, scores: Mapping[str, float]) -> FileAnswer:
        """See `workloads.prediction.AnswersFiles`."""
        return answer_of(self, self.vocabulary, scores.get(FUSION, _EQUAL), self._usual_clips(scores))

    def _usual_clips(self, scores: Mapping[str, float]) -> Mapping[str, float]:
        """The scores, if they describe the clips of the training; else such scores of the test clips that are here."""
        if any(name.startswith(out_of_distribution.PREFIX) for name in scores):
            return scores
        if not self._usual:
            self._usual = out_of_distribution.usual(
                self.source.clip("test", n)[0] for n in range(self.source.size("test"))
            )
        return self._usual

    @property
    def _layout(self) -> Layout:
        return self.settings.layout

    def _encoded_batches(self, model: Captioner, split: Split) -> list[list[Encoded]]:
        return [self.encode(model, self._batch(split, numbers).inputs) for numbers in self._numbers(split)]

    def _told(
        self, model: Captioner, batches: Sequence[Sequence[Encoded]], weights: Sequence[float], beam: int
    ) -> list[Words]:
        branches = [model.branch(n) for n in range(len(model.branches))]
        found = [
            search(branches, encoded, weights, beam, self.settings.max_words, self._doubles) for encoded in batches
        ]
        return [self.vocabulary.decode(words) for part in found for words in part.tolist()]

    def _numbers(self, split: Split) -> Iterator[range]:
        size = self.source.size(split)
        for start in range(0, size, _TEST_BATCH):
            yield range(start, min(start + _TEST_BATCH, size))

    def _batch(self, split: Split, numbers: Sequence[int]) -> Batch:
        """A batch of clips without variation, with their first captions. Caches the inputs of the branches."""
        for n in numbers:
            if (split, n) not in self._seen:
                self._seen[split, n] = streams_of(*self.source.clip(split, n), self.settings)
        taught = [self._teaching.first(self.source.captions(split, n)) for n in numbers]
        return Batch(self._layout.pack([self._seen[split, n] for n in numbers], taught), torch.tensor(taught))

    def _shown(self, number: int, take: int) -> list[Stream]:
        """The branches' inputs for a training clip. An empty list if the clip cannot be read."""
        try:
            return streams_of(*self.source.clip("train", number, take), self.settings)
        except DataError:
            return []

    def _parts(self, partitions: int) -> list[NDArray[np.int64]]:
        s, size = self.settings, self.source.size("train")
        if isinstance(self.source, OwnClips):
            return [np.arange(size)] * partitions
        require(
            1 <= partitions <= size,
            f"expected from 1 to {size} workers, because each needs a training clip, got {partitions}",
        )
        if s.partition == "own":
            return [np.arange(size)] * partitions
        labels = self.source.labels()
        rng = np.random.default_rng([self._seed, _PARTITION, partitions])
        if s.partition == "iid":
            return partition.iid(labels, partitions, rng)
        return partition.dirichlet(labels, partitions, s.alpha, rng)
