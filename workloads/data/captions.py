"""Captions in any language: splits them into words, joins words to a text, and reads `captions.csv`."""

from __future__ import annotations

import csv
import functools
import re
import unicodedata
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath

from neurofed.errors import DataError
from neurofed.storage.text_files import read_text
from workloads.data.private.listing import CAPTIONS, Example
from workloads.data.videos import ENDINGS

Words = tuple[str, ...]
MIN_WORDS = 3
"""Smallest number of words in a caption. Shorter captions are ignored."""
_DELIMITERS = ",;\t"
_MAX_LINE_CHARS = 100_000
"""Largest number of characters read from a line. No real caption is longer."""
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
    path = folder / CAPTIONS
    lines = read_text(path, "lines FILE,CAPTION", DataError).split("\n")
    paths: dict[str, set[str]] = {}
    for example in examples:
        for name in (example.unit, _normalize_path(example.path)):
            paths.setdefault(name, set()).add(example.path)
    captions = max((_parse_lines(lines, delimiter, paths) for delimiter in _DELIMITERS), key=len)
    if not captions:
        raise DataError(
            f"{path}: none of its {len(lines)} lines names a video of this folder; write them as FILE,CAPTION"
        )
    return captions


def _parse_lines(lines: Sequence[str], delimiter: str, paths: Mapping[str, Collection[str]]) -> dict[str, list[Words]]:
    """Captions by path, if this delimiter separates the cells. Other lines, for example a heading, are ignored."""
    captions: dict[str, list[Words]] = {}
    for line in filter(None, lines):
        # Parse each line separately, so that an unclosed quotation mark affects only its own line.
        name, *cells = next(csv.reader([line[:_MAX_LINE_CHARS]], delimiter=delimiter))
        clips = paths.get(_normalize_path(name), ())
        words = split_words(" ".join(cells)) if clips else ()
        if len(words) >= MIN_WORDS:
            for path in clips:
                captions.setdefault(path, []).append(words)
    return captions


def _normalize_path(name: str) -> str:
    """A clip's path in one form for captions and folders: with `/`, without the file extension, Unicode NFC."""
    path = PurePosixPath(unicodedata.normalize("NFC", name.strip().replace("\\", "/")))
    return str(path.with_suffix("") if path.suffix.lower() in ENDINGS else path)
