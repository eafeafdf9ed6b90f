"""BLEU-1 to BLEU-4, ROUGE-L and CIDEr-D of captions, computed as in the COCO caption evaluation.

A caption is a sequence of words. Every function takes `CaptionCorpus`: a candidate and its references for each clip.
"""

from __future__ import annotations

import functools
import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

Words = Sequence[str]
Gram = tuple[str, ...]
Grams = Counter[Gram]
ORDERS = (1, 2, 3, 4)
"""Lengths of n-grams."""
_ROUGE_BETA = 1.2
_CIDER_SIGMA = 6.0
_CIDER_SCALE = 10.0


@dataclass(frozen=True, slots=True)
class CaptionCorpus:
    """Candidates and their references, for each clip.

    Args:
        candidates: one caption for each clip. It may be empty.
        references: at least one caption for each clip.

    Raises:
        ValueError: if the numbers of clips differ, there is no clip, or a clip has no reference.
    """

    candidates: Sequence[Words]
    references: Sequence[Sequence[Words]]

    def __post_init__(self) -> None:
        clips = len(self.candidates)
        if not clips or clips != len(self.references) or not all(self.references):
            raise ValueError(
                f"expected at least one caption, and references for each, got {clips} captions and "
                f"{sum(1 for r in self.references if r)} clips with references"
            )

    def __iter__(self) -> zip[tuple[Words, Sequence[Words]]]:
        return zip(self.candidates, self.references, strict=True)


def count_ngrams(words: Words, order: int) -> Grams:
    """Count the n-grams of length `order`."""
    return Counter(zip(*(words[n:] for n in range(order)), strict=False))


def bleu(captions: CaptionCorpus) -> tuple[float, float, float, float]:
    """BLEU-1 to BLEU-4 of a corpus (Papineni et al. 2002), from 0 to 1.

    The count of an n-gram is limited to its largest count in any reference. The brevity penalty uses the reference
    whose length is closest to the candidate's, and the shorter one if two are equally close. If no n-gram of some
    length matches, the score for this length and all greater ones is 0.
    """
    matched, total = [0] * 4, [0] * 4
    length = reference_length = 0
    for candidate, references in captions:
        length += len(candidate)
        reference_length += min((abs(len(r) - len(candidate)), len(r)) for r in references)[1]
        texts = [_join_padded(reference) for reference in references]
        for order in ORDERS:
            counts = count_ngrams(candidate, order)
            for gram, count in counts.items():
                part = _join_padded(gram)  # few references have it, and a search in their text is fast
                having = (words for words, text in zip(references, texts, strict=True) if part in text)
                if count == 1:
                    matched[order - 1] += any(True for _ in having)
                else:
                    matched[order - 1] += min(count, max((count_ngrams(r, order)[gram] for r in having), default=0))
            total[order - 1] += counts.total()
    if length >= reference_length:
        brevity = 1.0
    elif length:
        brevity = math.exp(1 - reference_length / length)
    else:
        brevity = 0.0
    scores, log = [], 0.0
    for order in ORDERS:
        hit = matched[order - 1]
        log += math.log(hit / total[order - 1]) if hit else -math.inf
        scores.append(brevity * math.exp(log / order))
    return scores[0], scores[1], scores[2], scores[3]


def _join_padded(words: Words) -> str:
    return "\0".join(("", *words, ""))


def rouge_l(captions: CaptionCorpus) -> float:
    """ROUGE-L (Lin 2004), from 0 to 1: the mean over clips of F(1.2) of the best precision and the best recall.

    As in the COCO evaluation, the best precision and the best recall may come from different references.
    """
    return sum(_rouge_l(*pair) for pair in captions) / len(captions.candidates)


def _rouge_l(candidate: Words, references: Sequence[Words]) -> float:
    if not candidate:
        return 0.0
    common = [(common_subsequence(candidate, r), len(r)) for r in references if r]
    precision = max((n for n, _ in common), default=0) / len(candidate)
    recall = max((n / length for n, length in common), default=0.0)
    if not precision or not recall:
        return 0.0
    return (1 + _ROUGE_BETA**2) * precision * recall / (recall + _ROUGE_BETA**2 * precision)


def common_subsequence(a: Words, b: Words) -> int:
    """Length of the longest common subsequence."""
    row = [0] * (len(b) + 1)
    for word in a:
        before = 0
        for n, other in enumerate(b, 1):
            before, row[n] = row[n], before + 1 if word == other else max(row[n], row[n - 1])
    return row[-1]


class Cider:
    """CIDEr-D (Vedantam et al. 2015) for a corpus of references.

    Args:
        references: captions of each clip. The document frequency of an n-gram is the number of clips that have it.
        others: captions of further clips, which count only for these frequencies. Few clips need them.
    """

    def __init__(self, references: Sequence[Sequence[Words]], others: Sequence[Sequence[Words]] = ()) -> None:
        self._frequency: Grams = Grams()
        for captions in (*references, *others):
            self._frequency.update(
                {gram for words in captions for order in ORDERS for gram in count_ngrams(words, order)}
            )
        self._log_clips = math.log(max(2, len(references) + len(others)))  # one clip would give all the weight 0
        self._references = [[self._vector(words) for words in captions] for captions in references]

    def scores(self, candidates: Sequence[Words]) -> list[float]:
        """The score of each clip's candidate, from 0 to 10."""
        vectors = (self._vector(words) for words in candidates)
        return [
            _CIDER_SCALE * sum(_similarity(vector, r) for r in references) / len(references)
            for vector, references in zip(vectors, self._references, strict=True)
        ]

    def _vector(self, words: Words) -> _TfIdfVector:
        weights: list[dict[Gram, float]] = []
        for order in ORDERS:
            weights.append(
                {
                    gram: count * (self._log_clips - math.log(max(1, self._frequency[gram])))
                    for gram, count in count_ngrams(words, order).items()
                }
            )
        norms = [math.sqrt(sum(value * value for value in part.values())) for part in weights]
        # As in the COCO code, the length is the number of pairs of words. Only differences of lengths are used.
        return _TfIdfVector(weights, norms, max(0, len(words) - 1))


@dataclass(frozen=True, slots=True)
class _TfIdfVector:
    weights: list[dict[Gram, float]]
    norms: list[float]
    length: int


def _similarity(candidate: _TfIdfVector, reference: _TfIdfVector) -> float:
    total = 0.0
    for counts, reference_counts, a, b in zip(
        candidate.weights, reference.weights, candidate.norms, reference.norms, strict=True
    ):
        product = sum(
            min(value, reference_counts[gram]) * reference_counts[gram]
            for gram, value in counts.items()
            if gram in reference_counts
        )
        total += product / (a * b) if a and b else 0.0
    gap = candidate.length - reference.length
    return total / len(ORDERS) * math.exp(-gap * gap / (2 * _CIDER_SIGMA**2))


def cider(captions: CaptionCorpus, others: Sequence[Sequence[Words]] = ()) -> float:
    """CIDEr-D of a corpus, from 0 to 10: the mean over clips. Papers often multiply it by 100."""
    scores = prepare_cider(captions.references, others).scores(captions.candidates)
    return sum(scores) / len(scores)


def prepare_cider(references: Sequence[Sequence[Words]], others: Sequence[Sequence[Words]] = ()) -> Cider:
    """A `Cider`. The last ones are kept, because each round scores the same clips, and references take longest."""
    return _prepare_cider(*(tuple(tuple(map(tuple, captions)) for captions in clips) for clips in (references, others)))


_prepare_cider = functools.lru_cache(maxsize=2)(Cider)
