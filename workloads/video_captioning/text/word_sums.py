"""Agrees on a vocabulary in two secure sums, in which no worker's words can be told from those of the others.

    1   the number of uses of the words in each hash bucket   ->  the frequent buckets
    2   a table of the words in these buckets                 ->  their spellings and numbers of uses

The table is an invertible Bloom lookup table (Goodrich and Mitzenmacher 2011): a sum of such tables still lists its
entries. Because of the first sum, a rare word is spelled out only if it shares a bucket with a frequent one.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from neurofed.errors import UpdateError
from workloads.data.captions import split_words

Integers = NDArray[np.int64]
WORD_BYTES: Final = 48
"""Largest length of a word in UTF-8."""
_BUCKETS_PER_WORD = 128
_PARTS, _MIN_PART_CELLS = 4, 256
"""The table has parts with a cell for each word of the vocabulary, and a word is in one cell of each part. It can be
read with up to three words for each bucket."""
_CHECKSUM_BYTES = 6
_COLUMNS = 1 + (WORD_BYTES + _CHECKSUM_BYTES) // 2
"""A cell has the number of uses, and that number times each pair of bytes of the word and its checksum."""


def can_spell(word: str) -> bool:
    """Whether a word fits into `WORD_BYTES`, and is one that captions can have."""
    return split_words(word) == (word,) and len(word.encode()) <= WORD_BYTES


def spell_words(words: Sequence[str]) -> NDArray[np.uint8]:
    """The words in UTF-8, filled up with zeros: (N, `WORD_BYTES`)."""
    content = b"".join(word.encode().ljust(WORD_BYTES, b"\0") for word in words)
    return np.frombuffer(content, np.uint8).reshape(-1, WORD_BYTES).copy()


def read_spelling(spelling: bytes) -> str:
    """The word of a row of `spell_words`; empty if it is none."""
    word = spelling.rstrip(b"\0").decode(errors="replace")
    return word if can_spell(word) else ""


@dataclass(frozen=True, slots=True)
class WordSums:
    """The sums for a vocabulary of at most `size` words."""

    size: int

    @property
    def buckets(self) -> int:
        """Number of elements of the first sum."""
        return _BUCKETS_PER_WORD * self.size

    @property
    def table_size(self) -> int:
        """Number of elements of the second sum."""
        return _PARTS * self._part_cells * _COLUMNS

    def count_buckets(self, counts: Mapping[str, int]) -> Integers:
        """A worker's first sum, from the number of uses of each word."""
        sums = np.zeros(self.buckets, np.int64)
        for word in filter(can_spell, counts):
            sums[self._find_bucket(word)] += counts[word]
        return sums

    def choose_buckets(self, totals: Integers, min_count: int) -> Integers:
        """The at most `size` buckets with the most uses, if they have `min_count`."""
        best = np.argsort(-totals, kind="stable")[: self.size]
        return best[totals[best] >= min_count]

    def find_least_uses(self, counts: Mapping[str, int]) -> int:
        """The uses of the rarest bucket of these words. A rarer word only shares a bucket with a chosen one."""
        totals = self.count_buckets(counts)
        return int(totals[totals > 0].min()) if totals.any() else 1

    def fill_table(self, counts: Mapping[str, int], buckets: Collection[int]) -> Integers:
        """A worker's second sum: its words that are in these buckets."""
        table = np.zeros((_PARTS * self._part_cells, _COLUMNS), np.int64)
        for word in filter(can_spell, counts):
            if self._find_bucket(word) in buckets:
                cells, row = self._encode(word)
                table[cells] += counts[word] * row
        return table.ravel()

    def read_table(self, totals: Integers) -> Counter[str]:
        """The number of uses of each word in a sum of tables. A word that has a cell to itself frees its other cells.

        Raises:
            UpdateError: if the totals are no such sum, or have too many words.
        """
        table, counts = totals.reshape(-1, _COLUMNS).copy(), Counter[str]()
        pending = np.flatnonzero(table[:, 0] > 0).tolist()
        while pending:
            cell = table[pending.pop()]
            if (count := int(cell[0])) <= 0:
                continue
            word = read_spelling((cell[1:] // count).astype("<u2").tobytes()[:WORD_BYTES])
            cells, row = self._encode(word)
            if word and word not in counts and np.array_equal(cell, count * row):
                counts[word] = count
                table[cells] -= count * row
                pending += cells
        if table.any():
            raise UpdateError(
                "the sum of the workers' words cannot be read: a worker has sent wrong word counts, or the captions "
                f"have far more words than workload.vocabulary_size={self.size}"
            )
        return counts

    @property
    def _part_cells(self) -> int:
        return max(self.size, _MIN_PART_CELLS)

    def _find_bucket(self, word: str) -> int:
        return int.from_bytes(hashlib.blake2b(word.encode(), digest_size=8).digest(), "little") % self.buckets

    def _encode(self, word: str) -> tuple[list[int], Integers]:
        """The cells of a word, and what one use adds to each."""
        digest = hashlib.sha256(word.encode()).digest()
        places = np.frombuffer(digest, "<u4")[:_PARTS].tolist()
        cells = [part * self._part_cells + place % self._part_cells for part, place in enumerate(places)]
        pairs = np.frombuffer(spell_words([word]).tobytes() + digest[-_CHECKSUM_BYTES:], "<u2")
        return cells, np.concatenate([[1], pairs]).astype(np.int64)
