"""Chooses the captions of a clip that are used in training, as numbers of words."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from workloads.data.captions import Words
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.text.vocabulary import BLANK, Vocabulary

Taught = list[list[int]]
"""Captions (R, L) of one clip: numbers of words, as `Vocabulary.encode` gives them."""


class Teaching:
    """Chooses captions for training.

    Args:
        settings: contain the number of captions and their length.
        vocabulary: gives each word its number.
    """

    def __init__(self, settings: Settings, vocabulary: Vocabulary) -> None:
        self._captions, self._words, self._vocabulary = settings.captions, settings.max_words, vocabulary

    def drawn(self, captions: Sequence[Words], rng: np.random.Generator) -> Taught:
        """Captions in random order, as many as the settings say. If the clip has fewer, some are repeated."""
        count = len(captions)
        order = np.concatenate([rng.permutation(count) for _ in range(-(-self._captions // count))])
        return self._encoded([captions[n] for n in order[: self._captions]])

    def first(self, captions: Sequence[Words]) -> Taught:
        """The first captions of the clip. They are the same at every call."""
        return self._encoded([captions[n % len(captions)] for n in range(self._captions)])

    def nothing(self) -> Taught:
        """Blank captions, for clips without known captions."""
        return [[BLANK] * self._words] * self._captions

    def _encoded(self, captions: Sequence[Words]) -> Taught:
        return [self._vocabulary.encode(words, self._words) for words in captions]
