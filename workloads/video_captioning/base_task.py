"""What captioning with and without a pretrained backbone share: the loss, the optimizer and the scores."""

from __future__ import annotations

import math
from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from neurofed import metrics
from neurofed.scoring.scores import Evaluation
from workloads.base import Batch
from workloads.data.captions import Words
from workloads.dataset_task import DatasetTask, RandomStreams
from workloads.task import RoundContext, evaluation_mode
from workloads.training.optimizers import create_optimizer
from workloads.video_captioning.datasets import CaptionDataset, CaptionedClip, CaptionSplits
from workloads.video_captioning.decoder import EncodedClips
from workloads.video_captioning.inference import CaptionResult, CaptionWriter
from workloads.video_captioning.model import CaptionNetwork
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.text.ngrams import CaptionCorpus, cider, prepare_cider
from workloads.video_captioning.text.scores import DETAIL, find_best_constant, score_captions, score_facts
from workloads.video_captioning.text.vocabulary import BLANK, Vocabulary

N = TypeVar("N", bound=CaptionNetwork)
SAMPLES = 6
"""Number of test clips on the web page."""
FUSION_WEIGHTS = (0.0, 0.25, 0.5, 0.75, 1.0)
"""Weights of the second branch that are tried on the validation clips. The first branch has the rest."""
FUSION = f"{DETAIL}/fusion-weight"
"""The weight of the second branch that was best on the validation clips."""
UNKNOWN_WORDS = metrics.UNKNOWN_WORDS
_CONSTANT_CANDIDATES = 12
_MIN_CIDER_CLIPS, _MAX_OTHER_CLIPS = 10, 200


class CaptioningTask(DatasetTask[Settings, N, CaptionedClip]):
    """Writes captions for clips with a network of the type `N`.

    Attributes:
        vocabulary: the words of the model.
    """

    data: CaptionSplits
    vocabulary: Vocabulary
    streams = RandomStreams(partition=301, order=302, collate=303)
    test_batch_size = 60
    adam_epsilon = 1e-8

    def __init__(self, settings: Settings, seed: int) -> None:
        super().__init__(settings, seed)
        # Caches of what is the same in every evaluation
        self._macs: dict[str, int] = {}
        self._constant: tuple[list[list[Words]], float] = ([], 0.0)

    @abstractmethod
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

    @abstractmethod
    def _count_host_macs(self, model: N) -> dict[str, int]:
        """The host's multiply-accumulates for one example, by pass."""

    @abstractmethod
    def _describe_data(self) -> dict[str, float]:
        """Scores that describe the clips and captions, and not the model."""

    @property
    def writer(self) -> CaptionWriter:
        """Writes captions with the task's vocabulary."""
        return CaptionWriter(self.settings, self.vocabulary)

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

    def create_optimizer(self, model: N, context: RoundContext) -> torch.optim.Optimizer:
        """The optimizer of the settings. It clips the gradient of each parameter."""
        s, parameters = self.settings, list(model.parameters())
        groups = [{"params": parameters, "eps": self.adam_epsilon}]
        optimizer = create_optimizer(groups, s, s.lr_in_round(context.round_number))

        def clip_gradients(*_: Any) -> None:
            for parameter in parameters:
                if parameter.grad is not None and (norm := float(parameter.grad.norm())) > s.clip:
                    parameter.grad *= s.clip / norm

        if s.clip:
            optimizer.register_step_pre_hook(clip_gradients)
        return optimizer

    def evaluate(self, model: N) -> dict[str, float]:
        """Scores of the test clips' captions, or none without test clips.

        Those of the compositional split are `detail/compositional/SCORE`.
        """
        test = self.data.test
        if not len(test):
            return {}
        with evaluation_mode(model):
            model.weights = weights = self.choose_branch_weights(model)
            written, loss_sum = list[Words](), 0.0
            for batch in self._read_batches(test):
                clips = model.encode_inputs(batch.inputs)
                written += self._write(model, [clips], weights, self.settings.beam)
                loss_sum += float(self.loss(model.teacher_force(clips, batch.targets), batch.targets)) * batch.size
            scores = self._score(test, written)
            if compositional := self.data.others.get("compositional"):
                for name, value in self._score(compositional, self.write_captions(model, compositional)).items():
                    scores[f"{DETAIL}/compositional/{name.removeprefix(f'{DETAIL}/')}"] = value
        self._macs = self._macs or self._count_host_macs(model)
        values = {
            **scores,
            **self._describe_data(),
            metrics.CONSTANT_CIDER: self._score_constant(test.references()),
            metrics.DIFFERENT_CAPTIONS: float(len(set(written))),
            metrics.LOSS: loss_sum / len(test),
            FUSION: weights[-1] if len(weights) > 1 else 0.0,
            **{f"{metrics.HOST_MACS}/{name}": float(count) for name, count in self._macs.items()},
        }
        scorer = prepare_cider(test.references(), self._list_other_captions())
        return Evaluation(values, by_example={metrics.CIDER: scorer.scores(written)})

    def _list_other_captions(self) -> list[list[Words]]:
        """CIDEr-D weights words by their rarity among the clips. A worker's few held-out clips cannot show that."""
        train = self.data.train
        if self._own_data is None or len(self.data.test) >= _MIN_CIDER_CLIPS:
            return []
        return [train.captions(index) for index in range(min(len(train), _MAX_OTHER_CLIPS))]

    def write_captions(self, model: N, dataset: CaptionDataset) -> list[Words]:
        """The caption of each clip of a split."""
        with evaluation_mode(model):
            return self._write(model, self._encode(model, dataset), model.weights, self.settings.beam)

    @torch.no_grad()
    def choose_branch_weights(self, model: N) -> tuple[float, ...]:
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

    def _sample_captions(self, captions: Sequence[Words], rng: np.random.Generator | None) -> list[list[int]]:
        """Encode R captions of a clip as (R, L): random ones, or without `rng` the first. Too few are repeated."""
        s, count = self.settings, len(captions)
        passes = [rng.permutation(count) if rng else np.arange(count) for _ in range(math.ceil(s.captions / count))]
        return [self.vocabulary.encode(captions[index], s.max_words) for index in np.concatenate(passes)[: s.captions]]

    def _branch_weights(self, scores: Mapping[str, float]) -> tuple[float, ...]:
        second = scores.get(FUSION, 0.5)
        return (1.0 - second, second) if len(self.settings.directions) > 1 else (1.0,)

    def _read_batches(self, dataset: CaptionDataset) -> Iterable[Batch]:
        return self.test_batches(dataset)

    def _encode(self, model: N, dataset: CaptionDataset) -> list[list[EncodedClips]]:
        """Each batch of a split, encoded by each branch."""
        return [model.encode_inputs(batch.inputs) for batch in self._read_batches(dataset)]

    def _write(
        self, model: N, encoded: Sequence[Sequence[EncodedClips]], weights: Sequence[float], beam: int
    ) -> list[Words]:
        writer = self.writer
        return [words for batch in encoded for words in writer.write(model, batch, weights, beam)]

    def _score(self, dataset: CaptionDataset, written: Sequence[Words]) -> dict[str, float]:
        scores = score_captions(CaptionCorpus(written, dataset.references()), self._list_other_captions())
        scenes = dataset.scenes()
        return scores | score_facts(written, scenes) if scenes else scores

    def _score_constant(self, references: list[list[Words]]) -> float:
        """CIDEr-D if all clips get one caption: the best of the most frequent references."""
        others = self._list_other_captions()
        if [*references, *others] != self._constant[0]:
            candidates = list(chain.from_iterable(others or references))  # one clip's own caption would be perfect
            _, scores = find_best_constant(candidates, references, _CONSTANT_CANDIDATES, others)
            self._constant = [*references, *others], scores["cider"]
        return self._constant[1]
