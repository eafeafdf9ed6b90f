"""The vocabulary of a federation: the words that occur often enough in the captions of all workers together.

Each worker counts the words of its own captions (`count_words`). Only the counts go to the aggregator, not the
captions. The aggregator adds them up and keeps the words that occur at least `min_count` times
(`Vocabulary.from_counts`). All workers then use the same file. The setting `vocabulary_sha256` makes sure of this.
"""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError, DataError
from neurofed.storage.files import write_atomically
from neurofed.storage.text_files import read_json
from workloads.data.captions import is_letter

BLANK, UNKNOWN, BEGIN, END = range(4)
SPECIALS: Final = ("<blank>", "<unk>", "<bos>", "<eos>")
"""Names of the numbers 0 to 3: blank, unknown word, begin and end of a caption."""
MAX_WORDS: Final = 1_000_000
"""Largest number of words in a file of counts."""


def count_words(captions: Iterable[Sequence[str]]) -> Counter[str]:
    """Count how often each word occurs."""
    return Counter(word for caption in captions for word in caption)


@dataclass(frozen=True)
class Vocabulary:
    """Numbers for words. The first four numbers are those of `SPECIALS`.

    Args:
        words: the other words, each once.

    Raises:
        DataError: if a word occurs twice or is one of `SPECIALS`.
    """

    words: tuple[str, ...]

    def __post_init__(self) -> None:
        counts = Counter((*SPECIALS, *self.words))
        if duplicates := [word for word, count in counts.items() if count > 1]:
            raise DataError(f"the vocabulary has the word {duplicates[0]!r} more than once")

    @classmethod
    def from_counts(cls, counts: Iterable[Mapping[str, int]], min_count: int = 1) -> Vocabulary:
        """Words that occur at least `min_count` times in total. The most frequent first, then in alphabetical order."""
        total: Counter[str] = Counter()
        for part in counts:
            total.update(part)
        kept = [(word, n) for word, n in total.items() if n >= min_count and word not in SPECIALS]
        return cls(tuple(word for word, _ in sorted(kept, key=lambda item: (-item[1], item[0]))))

    def __len__(self) -> int:
        return len(SPECIALS) + len(self.words)

    @cached_property
    def _numbers(self) -> dict[str, int]:
        return {word: number for number, word in enumerate((*SPECIALS, *self.words))}

    @cached_property
    def sha256(self) -> str:
        """SHA-256 digest of the words in their order."""
        return hashlib.sha256("\n".join(self.words).encode()).hexdigest()

    def encode(self, caption: Sequence[str], length: int) -> list[int]:
        """A caption as `length` numbers: begin, words, end, blanks. Words that do not fit are left out."""
        inner = [self._numbers.get(word, UNKNOWN) for word in caption[: length - 2]]
        return [BEGIN, *inner, END, *[BLANK] * (length - 2 - len(inner))]

    def letter_indices(self) -> list[int]:
        """Numbers of the words that are single letters, see `is_letter`."""
        return [number for number, word in enumerate(self.words, len(SPECIALS)) if is_letter(word)]

    def decode(self, numbers: Iterable[int]) -> tuple[str, ...]:
        """The words of a caption up to its end, without the special ones."""
        found = []
        for number in numbers:
            if number == END:
                break
            if number >= len(SPECIALS):
                found.append(self.words[number - len(SPECIALS)])
        return tuple(found)

    def save(self, path: Path) -> None:
        """Save the vocabulary as JSON."""
        write_atomically(path, json.dumps({"words": self.words, "sha256": self.sha256}).encode())


def load_vocabulary(path: Path) -> Vocabulary:
    """Load a vocabulary from its file.

    Raises:
        ConfigError: if the file does not exist.
        DataError: if the file is not a vocabulary, or was changed after it was saved.
    """
    content = _read_table(path)
    words = content.get("words")
    if not isinstance(words, list) or not all(isinstance(word, str) for word in words):
        raise DataError(f"{path.name}: not a vocabulary: it has no list 'words'")
    vocabulary = Vocabulary(tuple(words))
    if content.get("sha256") != vocabulary.sha256:
        raise DataError(f"{path.name}: the file was changed: its words do not match its digest; make it again")
    return vocabulary


def save_counts(path: Path, counts: Mapping[str, int]) -> None:
    """Save a worker's counts as JSON, in alphabetical order. The file shows nothing about the order of the captions."""
    write_atomically(path, json.dumps({"counts": dict(sorted(counts.items()))}).encode())


def load_counts(path: Path) -> dict[str, int]:
    """Load a worker's counts from their file.

    Raises:
        ConfigError: if the file does not exist.
        DataError: if it contains anything other than counts.
    """
    counts = _read_table(path).get("counts")
    if not isinstance(counts, dict) or len(counts) > MAX_WORDS:
        raise DataError(f"{path.name}: expected a table 'counts' of at most {MAX_WORDS} words")
    for word, count in counts.items():
        if isinstance(count, bool) or not isinstance(count, int) or count < 1:
            raise DataError(f"{path.name}: expected a count of at least 1 for {word!r}, got {count!r}")
    return counts


def check_digest(vocabulary: Vocabulary, digest: str) -> None:
    """Check that a vocabulary is the federation's.

    Args:
        vocabulary: the vocabulary to check.
        digest: the digest of the federation's vocabulary, or its first characters. Empty accepts any vocabulary.

    Raises:
        ConfigError: if the digest is another one.
    """
    if digest and not vocabulary.sha256.startswith(digest.lower()):
        raise ConfigError(
            f"setting 'vocabulary_sha256': the federation's vocabulary is {digest}, the one here is "
            f"{vocabulary.sha256} ({len(vocabulary.words)} words): set workload.vocabulary to the aggregator's file"
        )


def _read_table(path: Path) -> dict[str, object]:
    if not path.is_file():
        raise ConfigError(f"setting 'vocabulary': no file {path}")
    content = read_json(path, "JSON", DataError)
    if not isinstance(content, dict):
        raise DataError(f"{path.name}: expected a table, got {type(content).__name__}")
    return content
