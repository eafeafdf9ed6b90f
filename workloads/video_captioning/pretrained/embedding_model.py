"""The network on CLIP, whose decoders also learn from the embeddings of the captions.

Some hundred clips are few examples, but each of their captions has an embedding of its own, in the same space. So a
training input is a random mix of a caption's embedding and its clip's, with noise. A prediction has only the clip's.
CLIP keeps images and texts in separate regions of that space, so each kind is centred by its own mean.
"""

from __future__ import annotations

import math
from typing import cast

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neurofed.errors import UpdateError
from workloads.pretrained.statistics import Sums
from workloads.video_captioning.decoder import EncodedClips
from workloads.video_captioning.pretrained.decoder import GatedBranch
from workloads.video_captioning.pretrained.features import ClipInputs
from workloads.video_captioning.pretrained.model import FeatureCaptioner
from workloads.video_captioning.settings import Settings

_NOISE_LENGTH = 1.5
"""Of the noise on a mix of length 1."""
_LEVELS = 1 << 15
"""Embeddings are rounded to 1 / `_LEVELS`, for exact sums."""


@mark_workload_module
class EmbeddingMean(nn.Module):
    """Centres embeddings of one kind by their mean, which a round of sums sets."""

    mean: Tensor

    def __init__(self, size: int) -> None:
        super().__init__()
        self.register_buffer("mean", torch.zeros(size))

    def forward(self, embeddings: Tensor) -> Tensor:
        """The directions (..., E) from the mean to embeddings. Zeros stand for no embedding, and stay."""
        return F.normalize(embeddings - self.mean, dim=-1) * embeddings.any(-1, keepdim=True)

    @property
    def sum_size(self) -> int:
        """The number of elements of `compute_sums`."""
        return len(self.mean) + 1

    @staticmethod
    def compute_sums(embeddings: Tensor) -> Sums:
        """The sum of embeddings (N, E), and their number."""
        return np.append((embeddings.double() * _LEVELS).round().long().sum(0).numpy(), len(embeddings))

    def apply_totals(self, totals: Sums) -> None:
        """Set the mean from the sum of all workers' `compute_sums`.

        Raises:
            UpdateError: if no embeddings of length 1 can have these totals.
        """
        mean = torch.from_numpy(totals[:-1] / _LEVELS / max(totals[-1], 1))
        if totals[-1] < 1 or mean.norm() > 1.01:
            raise UpdateError("no embeddings can have these totals, so a worker has sent wrong feature statistics")
        self.mean.copy_(mean)


@mark_workload_module
class EmbeddingCaptioner(FeatureCaptioner):
    """Between the features and the captions, its input has the captions' embeddings (R, E), or zeros.

    Attributes:
        clip_mean: centres the embeddings of clips.
        caption_mean: centres those of captions.
    """

    def __init__(self, settings: Settings, channels: int, words: int, embedding_size: int) -> None:
        super().__init__(settings, channels, words, embedding_size)
        self.clip_mean, self.caption_mean = EmbeddingMean(embedding_size), EmbeddingMean(embedding_size)

    def forward(self, x: Tensor) -> Tensor:
        if not self.training:
            return super().forward(x)
        s, captions = self.settings, self.read_captions(x)
        texts = x[0, :, self.feature_count : -captions[0].numel()].unflatten(1, (s.captions, -1))
        shares = torch.rand((*texts.shape[:2], 1), generator=self.noise)
        mixes = self.mix(embed_clips(self.split_inputs(x))[:, None], texts, shares).flatten(0, 1)
        noise = (torch.rand(mixes.shape, generator=self.noise) - 0.5) * math.sqrt(12 / self.embedding_size)
        mixes = mixes + _NOISE_LENGTH * noise
        encoded = self._add_embeddings([part.repeat(s.captions) for part in super().encode_inputs(x)], mixes)
        return self._score_captions(encoded, captions)

    def encode_inputs(self, x: Tensor) -> list[EncodedClips]:
        return self._add_embeddings(super().encode_inputs(x), self.clip_mean(embed_clips(self.split_inputs(x))))

    def describe_clips(self, inputs: ClipInputs) -> Tensor:
        standardised: Tensor = math.sqrt(self.embedding_size) * self.clip_mean(embed_clips(inputs))
        return standardised

    def mix(self, clips: Tensor, captions: Tensor, shares: Tensor | float = 0.5) -> Tensor:
        """Centred mixes of length 1 of embeddings (..., E). `shares` are those of the captions."""
        return F.normalize(shares * self.caption_mean(captions) + (1 - shares) * self.clip_mean(clips), dim=-1)

    def _add_embeddings(self, encoded: list[EncodedClips], embeddings: Tensor) -> list[EncodedClips]:
        pairs = zip(encoded, cast(list[GatedBranch], self.branches), strict=True)
        return [part._replace(embedding=branch.read_embeddings(embeddings)) for part, branch in pairs]


def embed_clips(inputs: ClipInputs) -> Tensor:
    """The embeddings (B, E) of clips: the mean direction of their frames'."""
    return F.normalize(inputs.embeddings.mean(0))
