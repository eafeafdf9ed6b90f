"""METEOR 1.5 (Denkowski and Lavie 2014) with its matchers `exact` and `stem`.

The full metric also matches synonyms and paraphrases, and gives function words another weight. It needs tables that are
not part of this package. So these scores are lower than those of the Java program, and are named `meteor/exact-stem`.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from workloads.video_captioning.text.ngrams import CaptionCorpus, Words

_ALPHA, _BETA, _GAMMA = 0.85, 0.2, 0.6
_EXACT, _STEM = 1.0, 0.6
"""Parameters of METEOR 1.5 for English. The weight of a matched word depends on the matcher that found it."""
_BEAM = 40
_Key = tuple[frozenset[int], int]
"""Positions of the reference that are already matched, and the position that the last word matched, or _NONE."""
_Progress = tuple[float, int, int]
"""Weight, minus the number of chunks, and number of matched words. Larger is better."""
_NONE = -2


@dataclass(frozen=True, slots=True)
class Match:
    """Counts of an alignment of two captions.

    Attributes:
        weight: sum of the weights of the matched words.
        words: number of matched words.
        chunks: number of runs of matched words that are adjacent in both captions.
        candidate: number of words of the candidate.
        reference: number of words of the reference.
    """

    weight: float = 0.0
    words: int = 0
    chunks: int = 0
    candidate: int = 0
    reference: int = 0

    def __add__(self, other: Match) -> Match:
        return Match(
            self.weight + other.weight,
            self.words + other.words,
            self.chunks + other.chunks,
            self.candidate + other.candidate,
            self.reference + other.reference,
        )

    @property
    def score(self) -> float:
        """F-mean times (1 - penalty for fragmentation), from 0 to 1."""
        if not self.weight:
            return 0.0
        precision, recall = self.weight / self.candidate, self.weight / self.reference
        mean = precision * recall / (_ALPHA * precision + (1 - _ALPHA) * recall)
        # If the candidate matches the whole reference in one chunk, there is no penalty.
        pieces = 0.0 if self.chunks == 1 and self.words == self.candidate == self.reference else self.chunks
        score: float = mean * (1 - _GAMMA * (pieces / self.words) ** _BETA)
        return score


def meteor(captions: CaptionCorpus) -> float:
    """METEOR with the matchers exact and stem, from 0 to 1. Adds up the counts of each clip's best match."""
    return sum((_best_match(*pair) for pair in captions), Match()).score


def _best_match(candidate: Words, references: Sequence[Words]) -> Match:
    return max((align(candidate, reference) for reference in references), key=lambda match: match.score)


def align(candidate: Words, reference: Words) -> Match:
    """The alignment with the greatest weight. If several have it, the one with the fewest chunks.

    Words are matched one to one, with a beam search over the candidate's words. METEOR uses the same beam width.
    """
    stems = [stem(word) for word in reference]
    states: dict[_Key, _Progress] = {(frozenset(), _NONE): (0.0, 0, 0)}
    for word in candidate:
        options = list(_find_matches(word, reference, stems))
        reached: dict[_Key, _Progress] = {}
        for (taken, last), (weight, chunks, words) in states.items():
            _keep_better(reached, (taken, _NONE), (weight, chunks, words))
            for place, value in options:
                if place not in taken:
                    after = (weight + value, chunks - (place != last + 1), words + 1)
                    _keep_better(reached, (taken | {place}, place), after)
        best = sorted(reached.items(), key=lambda item: (item[1], -item[0][1]), reverse=True)
        states = dict(best[:_BEAM])
    weight, chunks, words = max(states.values())
    return Match(weight, words, -chunks, len(candidate), len(reference))


def _keep_better(table: dict[_Key, _Progress], key: _Key, value: _Progress) -> None:
    if key not in table or table[key] < value:
        table[key] = value


def _find_matches(word: str, reference: Words, stems: Sequence[str]) -> Iterable[tuple[int, float]]:
    root = stem(word)
    for place, other in enumerate(reference):
        if other == word:
            yield place, _EXACT
        elif stems[place] == root:
            yield place, _STEM


@functools.cache
def stem(word: str) -> str:
    """The stem of a word, from the Snowball stemmer for English, which METEOR also uses."""
    import snowballstemmer

    stemmed: str = snowballstemmer.stemmer("english").stemWord(word)
    return stemmed
