"""Splits captions of any language into words, and joins words to a text."""

from __future__ import annotations

import functools
import re
import unicodedata
from collections.abc import Iterable

_UNSPACED = (
    "\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff"  # Thai and Lao, Burmese, Khmer
    "\u3005-\u3007\u3040-\u30ff\u3400-\u4dbf\u4e00-\u9fff\uf900-\ufaff\U00020000-\U0003ffff"  # Japanese, Chinese
)
"""Scripts without spaces between words. Each of their letters counts as a word."""
_ASCII = re.compile("[a-z0-9]+")
_BETWEEN = re.compile(rf"(?<=[{_UNSPACED}]) (?=[{_UNSPACED}])")


def words_of(caption: str) -> tuple[str, ...]:
    """The words of a caption: lower case, only letters and digits."""
    if caption.isascii():  # the same result, ten times as fast
        return tuple(_ASCII.findall(caption.lower()))
    return tuple(_pattern().findall(unicodedata.normalize("NFC", caption.lower())))


def text_of(words: Iterable[str]) -> str:
    """Words joined to a text, with spaces if their script uses them."""
    return _BETWEEN.sub("", " ".join(words))


def is_letter(word: str) -> bool:
    """Whether a word is one letter of a script without spaces. Real words of these scripts may double a letter."""
    return re.match(f"[{_UNSPACED}]", word) is not None


@functools.cache
def _pattern() -> re.Pattern[str]:
    r"""Matches a word. Letters include their combining marks, which `\w` does not match. Hindi words need them."""
    marks = "".join(char for char in map(chr, range(0x300, 0x20000)) if unicodedata.category(char)[0] == "M")
    marks += "\u200c\u200d"  # joiners inside words of Persian and Hindi
    letter = rf"[^\W_{_UNSPACED}]"
    return re.compile(rf"(?=[^\W_])[{_UNSPACED}][{marks}]*|{letter}+(?:[{marks}]+{letter}*)*")
