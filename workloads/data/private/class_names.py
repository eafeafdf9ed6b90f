"""Names of classes, read from folders and settings, in one common form."""

from __future__ import annotations

import hashlib
import json
import re
import unicodedata
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from neuro_engine.nesting import parse_json

SPELLING_DIFFERENCES: Final = "case, spaces, punctuation or the form of letters"
_SEPARATORS: Final = re.compile(r"(?!^-[0-9])[\s_\xad\u200b-\u2015\u2060\ufeff-]")
"""Spaces, underscores, dashes and invisible marks, but not the sign of a number."""
_QUOTES: Final = "\"'`\u2018\u2019\u201a\u201c\u201d\u201e\xab\xbb"
_STOPS: Final = ".,;:!?\u3001\u3002"
_NO_VALUE: Final = re.compile(r"nan|<na>|#?n/a|null|[-?]+|#(?:ref!|value!|name\?|div/0!|num!)", re.IGNORECASE)
"""What spreadsheets, pandas and people write for a missing value. `NA` and `none` are often real classes."""
_UNLABELLED_NAMES: Final = frozenset({"unlabeled", "unlabelled", "nolabel"})
"""What exports call the examples without a class: FiftyOne `_unlabeled`, Roboflow `Unlabeled`, CVAT `no_label`."""


def find_similar_names(names: Iterable[str]) -> list[tuple[str, ...]]:
    """Groups of names that are probably spellings of one: `sit`, `SIT`, `sit.`, `'sit'`, or `sit` in full width."""
    groups: dict[str, list[str]] = {}
    for name in sorted(set(names)):
        groups.setdefault(_simplify_name(name), []).append(name)
    return [tuple(group) for group in groups.values() if len(group) > 1]


def _simplify_name(name: str) -> str:
    """A name that has only punctuation stays, because it may be the class of a character."""
    joined = _SEPARATORS.sub("", unicodedata.normalize("NFKC", name).casefold())
    return joined.rstrip(_QUOTES + _STOPS).lstrip(_QUOTES) or name


def describe_similar_classes(classes: Iterable[str]) -> str:
    """Why a new run refuses these classes, and what to do. Empty if no two are alike."""
    similar = "; ".join(" and ".join(map(repr, group)) for group in find_similar_names(classes))
    advice = "give them one spelling, in the names of the folders or in the table"
    return f"the classes {similar} differ only in {SPELLING_DIFFERENCES}; {advice}" if similar else ""


def find_missing_values(classes: Iterable[str]) -> list[str]:
    """The classes that look like missing values, sorted."""
    return sorted(filter(_NO_VALUE.fullmatch, classes))


def means_unlabelled(name: str) -> bool:
    """Whether the name of a folder, a label or a column says that its examples have no class, in any spelling."""
    return _simplify_name(name) in _UNLABELLED_NAMES


def create_class_matcher(classes: Collection[str]) -> Callable[[str], str]:
    """A function that spells a label as `classes` do: `7` becomes `00007` if only that class has this number."""
    known = frozenset(classes)
    numbers: dict[str, list[str]] = {}
    for name in filter(str.isdigit, known):
        numbers.setdefault(name.lstrip("0"), []).append(name)

    def match_class(label: str) -> str:
        same = numbers.get(label.lstrip("0"), []) if label and label not in known else []
        return same[0] if len(same) == 1 else label

    return match_class


def parse_class_names(text: str) -> tuple[str, ...]:
    """Read the class names of a setting: separated by commas, or a JSON list if names contain commas.

    Raises:
        ValueError: if the text is not such a list.
    """
    if not text.startswith("["):
        return tuple(normalize_name(name) for name in map(str.strip, text.split(",")) if name)
    names = parse_json(text)
    if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
        raise ValueError(f"{text!r} is not a JSON list of names")
    return tuple(map(normalize_name, names))


def format_class_names(names: Sequence[str]) -> str:
    """The inverse of `parse_class_names`."""
    plain = ",".join(names)
    if not plain.startswith("[") and parse_class_names(plain) == tuple(names):
        return plain
    return json.dumps(list(names), ensure_ascii=False)


def are_class_numbers(names: Sequence[str]) -> bool:
    """Whether a list only counts its classes, as that of `classes=3` does."""
    return list(names) == list(map(str, range(len(names))))


def hash_class_names(names: Sequence[str]) -> str:
    """A digest by which sites compare their lists, whatever their case. Empty for no names.

    It is as private as the names, because a short list can be guessed from it.
    """
    folded = [normalize_name(name).casefold() for name in names]
    return hashlib.sha256(json.dumps(folded).encode()).hexdigest() if folded else ""


def normalize_name(name: str) -> str:
    r"""Use one code per character, as a Mac writes `é` with two codes. Bytes that are not UTF-8 become `\xe9`."""
    if name.isascii():
        return name
    return unicodedata.normalize("NFC", name).encode(errors="surrogateescape").decode(errors="backslashreplace")
