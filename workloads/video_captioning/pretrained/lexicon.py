"""The words of a model, and what the summed statistics of the training clips say about them. No round trains it."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Mapping, Sequence

import numpy as np
import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neurofed.errors import UpdateError
from workloads.data.captions import Words
from workloads.pretrained.statistics import Sums
from workloads.video_captioning.text.vocabulary import SPECIALS, Vocabulary
from workloads.video_captioning.text.word_sums import WORD_BYTES, read_spelling, spell_words

_LEVELS, _LIMIT = 1 << 10, 16.0
"""Standardised features are clipped at the limit. They and the shares are rounded to 1 / `_LEVELS`, for exact sums."""
_UNUSED_LOGIT = -1e4


@mark_workload_module
class Lexicon(nn.Module):
    """A vocabulary in buffers, so that a round of sums can set it, and every checkpoint and model file has it.

    It also holds the word prior: a ridge regression from a clip's mean features to the share of its captions that have
    each word. Few clips teach a decoder grammar, but hardly which clip needs a rare word. The regression is exact for
    any division of the clips, and the search adds it to the decoder's scores.

    Args:
        size: largest number of words, without the special ones.
        features: number C of a clip's mean features, or with CLIP of its embedding's.

    Attributes:
        buckets: those of `WordSums.choose_buckets`, filled up with -1.
        spellings: see `spell_words`. Rows without a word are zeros.
        logits: (V,) what the decoders add to their own: the logarithm of each word's frequency, if it is known.
        prior: (V, C) the regression, with each row weighted by the word's inverse document frequency.
    """

    buckets: Tensor
    spellings: Tensor
    logits: Tensor
    prior: Tensor

    def __init__(self, size: int, features: int) -> None:
        super().__init__()
        self.rows, self._features = len(SPECIALS) + size, features
        self.register_buffer("buckets", torch.full((size,), -1, dtype=torch.int32))
        self.register_buffer("spellings", torch.zeros(size, WORD_BYTES, dtype=torch.uint8))
        self.register_buffer("logits", torch.zeros(self.rows))
        self.register_buffer("prior", torch.zeros(self.rows, features, dtype=torch.float16))

    @property
    def vocabulary(self) -> Vocabulary:
        """The words. There are none before `set_words`."""
        return _read_vocabulary(self.spellings.numpy().tobytes())

    def set_words(self, words: Sequence[str], counts: Mapping[str, int] | None = None) -> None:
        """Store the words. With their numbers of uses, an untrained decoder already knows how frequent they are."""
        self.spellings.zero_()[: len(words)] = torch.from_numpy(spell_words(words))
        self.logits.zero_()[len(SPECIALS) + len(words) :] = _UNUSED_LOGIT
        if counts:
            uses = torch.tensor([counts[word] for word in words], dtype=torch.float64)
            self.logits[len(SPECIALS) : len(SPECIALS) + len(words)] = (uses / uses.max()).log()

    def predict_words(self, features: Tensor) -> Tensor:
        """How much more than usual each word is expected (B, V), for standardised mean features (B, C)."""
        return features @ self.prior.float().T

    @property
    def sum_size(self) -> int:
        """The number of elements of `compute_sums`."""
        return (self._features + 1) * (self._features + 1 + self.rows) + self.rows

    def compute_sums(self, batches: Iterable[tuple[Tensor, Sequence[Sequence[Words]]]]) -> Sums:
        """X'X, X'Y and each word's number of clips, from batches of standardised features and each clip's captions.

        The features (N, C) have a row for each clip, or for each caption. A clip's rows together count as one.
        """
        sums, vocabulary = torch.zeros(self.sum_size, dtype=torch.int64), self.vocabulary
        products, clips_with_word = self._split_sums(sums)
        for features, captions in batches:
            by_clip = [self._mark_words(vocabulary, each) for each in captions]
            rows = [marks.mean(0, keepdim=True) for marks in by_clip] if len(features) == len(captions) else by_clip
            weights = torch.cat([torch.full((len(each), 1), len(each) ** -0.5) for each in rows])
            inputs = nn.functional.pad(features.double().clamp(-_LIMIT, _LIMIT), (0, 1), value=1.0)
            levels = (torch.cat([inputs, torch.cat(rows)], 1) * weights * _LEVELS).round()
            products += (levels[:, : self._features + 1].T @ levels).long()
            clips_with_word += torch.stack([marks.any(0) for marks in by_clip]).sum(0)
        return sums.numpy()

    def apply_totals(self, totals: Sums) -> None:
        """Fit the prior to the sum of all workers' `compute_sums`.

        Raises:
            UpdateError: if no clips can have these totals.
        """
        count = self._features
        products, clips_with_word = self._split_sums(torch.from_numpy(totals))
        moments = products.double() / _LEVELS**2
        clips = moments[count, count]
        centred = moments[:count] - moments[:count, count, None] * moments[count] / clips
        # The ridge term is the squared length of one clip's features, so it matters less the more clips there are.
        factor, failed = torch.linalg.cholesky_ex(centred[:, :count] + count * torch.eye(count))
        weights = torch.cholesky_solve(centred[:, count + 1 :], factor).T
        prior = (weights * (clips / (1 + clips_with_word)).log().clamp_min(0)[:, None]).half()
        if failed or clips < 1 or not prior.isfinite().all():
            raise UpdateError("no clips can have these totals, so a worker has sent wrong feature statistics")
        self.prior.copy_(prior)

    def _split_sums(self, sums: Tensor) -> tuple[Tensor, Tensor]:
        return sums[: -self.rows].view(self._features + 1, -1), sums[-self.rows :]

    def _mark_words(self, vocabulary: Vocabulary, captions: Sequence[Words]) -> Tensor:
        """(N, V): 1 where a caption has a word. The special ones do not count."""
        marks = np.zeros((len(captions), self.rows))
        for row, words in zip(marks, captions, strict=True):
            row[vocabulary.encode(words, len(words) + 2)] = 1
        marks[:, : len(SPECIALS)] = 0
        return torch.from_numpy(marks)


@functools.lru_cache(maxsize=2)
def _read_vocabulary(spellings: bytes) -> Vocabulary:
    rows = (spellings[start : start + WORD_BYTES] for start in range(0, len(spellings), WORD_BYTES))
    return Vocabulary(tuple(filter(None, map(read_spelling, rows))))
