"""Chooses the captions of a clip that are used in training, as indices of words."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from workloads.data.captions import Words
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.text.vocabulary import Vocabulary


def sample_captions(
    captions: Sequence[Words], settings: Settings, vocabulary: Vocabulary, rng: np.random.Generator | None
) -> list[list[int]]:
    """Encode R captions of a clip as (R, L): random ones, or without `rng` the first. Too few are repeated."""
    count, repeats = len(captions), math.ceil(settings.captions / len(captions))
    order = np.concatenate([rng.permutation(count) if rng else np.arange(count) for _ in range(repeats)])
    return [vocabulary.encode(captions[index], settings.max_words) for index in order[: settings.captions]]
