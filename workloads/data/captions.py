"""Captions in any language: splits them into words, joins words to a text, and reads `captions.csv`."""

from __future__ import annotations

import contextlib
import csv
import functools
import hashlib
import io
import re
import unicodedata
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath

from neurofed.errors import DataError
from workloads.data.private.listing import CAPTIONS, Example
from workloads.data.tables import FILE, Column, Row, read_table
from workloads.data.videos import ENDINGS
from workloads.notices import warn_once

Words = tuple[str, ...]
MIN_WORDS = 3
"""Smallest number of words in a caption. Shorter captions are ignored."""
CAPTION = Column("caption", "captions sentence description text annotation comment")
_UNSPACED = (
    "\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff"  # Thai and Lao, Burmese, Khmer
    "\u3005-\u3007\u3040-\u30ff\u3400-\u4dbf\u4e00-\u9fff\uf900-\ufaff\U00020000-\U0003ffff"  # Japanese, Chinese
)
"""Scripts without spaces between words. Each of their letters counts as a word."""
_ASCII_WORD = re.compile("[a-z0-9]+")
_SPACE_IN_UNSPACED = re.compile(rf"(?<=[{_UNSPACED}]) (?=[{_UNSPACED}])")


def split_words(caption: str) -> tuple[str, ...]:
    """The words of a caption: lower case, only letters and digits."""
    if caption.isascii():  # the same result, ten times as fast
        return tuple(_ASCII_WORD.findall(caption.lower()))
    return tuple(_compile_word_pattern().findall(unicodedata.normalize("NFC", caption.lower())))


def join_words(words: Iterable[str]) -> str:
    """Words joined to a text, with spaces if their script uses them."""
    return _SPACE_IN_UNSPACED.sub("", " ".join(words))


def is_letter(word: str) -> bool:
    """Whether a word is one letter of a script without spaces. Real words of these scripts may double a letter."""
    return re.match(f"[{_UNSPACED}]", word) is not None


@functools.cache
def _compile_word_pattern() -> re.Pattern[str]:
    r"""Matches a word. Letters include their combining marks, which `\w` does not match. Hindi words need them."""
    marks = "".join(char for char in map(chr, range(0x300, 0x20000)) if unicodedata.category(char)[0] == "M")
    marks += "\u200c\u200d"  # joiners inside words of Persian and Hindi
    letter = rf"[^\W_{_UNSPACED}]"
    return re.compile(rf"(?=[^\W_])[{_UNSPACED}][{marks}]*|{letter}+(?:[{marks}]+{letter}*)*")


def read_captions(folder: Path, examples: Sequence[Example]) -> dict[str, list[Words]]:
    """The captions of some clips of a folder, by path, from its `captions.csv`."""
    path, digest = folder / CAPTIONS, b""
    if path.is_file():
        with contextlib.suppress(OSError), path.open("rb") as file:  # `read_table` has the errors
            digest = hashlib.file_digest(file, "sha256").digest()
    return dict(_match_captions(path, digest, tuple(examples)))


def divide_captions(folder: Path, examples: Sequence[Example], parts: Mapping[str, Collection[str]]) -> dict[str, str]:
    """For each part, the text of a `captions.csv` with only the rows of its clips. `parts` has their paths."""
    matched = _match_rows(folder / CAPTIONS, examples)
    tables = {}
    for name, paths in parts.items():
        text = io.StringIO()
        writer = csv.writer(text, quoting=csv.QUOTE_ALL, lineterminator="\n")
        writer.writerow([FILE.name, CAPTION.name])
        writer.writerows([row["file"], row["caption"]] for row, clips in matched if any(one in paths for one in clips))
        tables[name] = text.getvalue()
    return tables


def _match_rows(path: Path, examples: Sequence[Example]) -> list[tuple[Row, set[str]]]:
    """The rows that name some of the examples, each with the paths of these."""
    rows = read_table(path, (FILE, CAPTION), "lines FILE,CAPTION", extra_cells="join").rows
    paths: dict[str, set[str]] = {}
    for example in examples:
        for name in (example.unit, _normalize_path(example.path)):
            paths.setdefault(name, set()).add(example.path)
    caseless = Counter(name.casefold() for name in paths)  # on Windows and macOS, the case of a name does not matter
    paths = {name.casefold(): clips for name, clips in paths.items() if caseless[name.casefold()] == 1} | paths
    named = ((row, _normalize_path(row["file"])) for row in rows)
    matched = [(row, clips) for row, name in named if (clips := paths.get(name) or paths.get(name.casefold()))]
    if not matched:
        got = f"line {rows[0].line} names {rows[0]['file'][:80]!r}" if rows else "the table has no rows"
        such_as = f", such as {examples[0].path!r}" if examples else ""
        raise DataError(f"{path}: no row names a video of this folder{such_as}: {got}; write lines FILE,CAPTION")
    return matched


@functools.lru_cache(maxsize=16)  # each task of each round asks again, and a large table takes seconds
def _match_captions(path: Path, _digest: bytes, examples: tuple[Example, ...]) -> dict[str, list[Words]]:
    captions: dict[str, list[Words]] = {}
    short = []
    for row, clips in _match_rows(path, examples):
        words = split_words(row["caption"])
        if len(words) < MIN_WORDS:
            short.append(row)
            continue
        for clip in clips:
            captions.setdefault(clip, []).append(words)
    if short:
        first = f"the first is {short[0]['caption'][:80]!r} in line {short[0].line}"
        if not captions:
            raise DataError(f"{path}: all captions have fewer than {MIN_WORDS} words; {first}")
        warn_once(f"{path}: left out {len(short)} captions with fewer than {MIN_WORDS} words; {first}")
    return captions


def _normalize_path(name: str) -> str:
    """A clip's path in one form for captions and folders: with `/`, without the file extension, Unicode NFC."""
    path = PurePosixPath(unicodedata.normalize("NFC", name.strip().replace("\\", "/")))
    return str(path.with_suffix("") if path.suffix.lower() in ENDINGS else path)
