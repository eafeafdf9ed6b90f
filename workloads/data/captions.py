"""Captions in any language: splits them into words, joins words to a text, and gets those of a folder."""

from __future__ import annotations

import csv
import functools
import io
import re
import sys
import unicodedata
from collections.abc import Iterable, Sequence
from pathlib import Path

from neurofed.errors import ConfigError, DataError
from workloads.data.private.caption_rows import CAPTION
from workloads.data.private.caption_table import Caption, CaptionTable
from workloads.data.private.held_out import Example
from workloads.data.private.listing import Layout, Listing, read_folder
from workloads.data.tables import FILE
from workloads.notices import warn_once

Words = tuple[str, ...]
MIN_WORDS = 3
"""Smallest number of words in a caption. Shorter captions are ignored."""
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
    """The captions of some clips of a folder, by path.

    Raises:
        DataError: if the folder has no captions.
    """
    try:
        listing = read_folder(folder, Layout(("clips",), by_class=False, captioned=True))
    except (ConfigError, OSError) as error:
        raise DataError(f"{folder}: {error}") from None
    return split_captions(folder, listing.captions, examples)


def split_captions(folder: Path, table: CaptionTable, examples: Sequence[Example]) -> dict[str, list[Words]]:
    """As `read_captions`, for the table of a listing."""
    if table.problem:
        raise DataError(table.problem)
    captions: dict[str, list[Words]] = {}
    short = []
    for example in examples:
        if example.path not in table.words:
            table.words[example.path] = _split_by_length(table.by_clip.get(example.path, ()))
        words, too_short = table.words[example.path]
        if words:
            captions[example.path] = list(words)
        short += too_short
    path = folder / table.path
    if short:
        first = f"the first is {min(short).text[:80]!r} in line {min(short).line}"
        if not captions:
            raise DataError(f"{path}: all captions have fewer than {MIN_WORDS} words; {first}")
        warn_once(f"{path}: left out {len(short)} captions with fewer than {MIN_WORDS} words; {first}")
    if examples and not captions:
        raise DataError(f"{path}: no row names one of these videos, such as {examples[0].path!r}: add their captions")
    return captions


def _split_by_length(captions: Sequence[Caption]) -> tuple[list[Words], list[Caption]]:
    """The words of the captions that are long enough, and the other captions."""
    long, short = [], []
    for caption in captions:
        if len(words := split_words(caption.text)) >= MIN_WORDS:
            long.append(tuple(map(sys.intern, words)))  # they stay in memory, and most words repeat
        else:
            short.append(caption)
    return long, short


def format_captions(listing: Listing, paths: Iterable[str]) -> str:
    """The text of a `captions.csv` with only some clips of a listing. Raises `DataError` if that has no captions."""
    if listing.captions.problem:
        raise DataError(listing.captions.problem)
    has_groups = any(entry.group for entry in listing.entries.values())
    text = io.StringIO()
    writer = csv.writer(text, quoting=csv.QUOTE_ALL, lineterminator="\n")
    writer.writerow([FILE.name, CAPTION.name, "group"][: 2 + has_groups])
    rows = [(path, caption) for path in paths for caption in listing.captions.by_clip.get(path, ())]
    for path, caption in sorted(rows, key=lambda row: row[1].line):
        writer.writerow([path, caption.text, listing.entries[path].group][: 2 + has_groups])
    return text.getvalue()
