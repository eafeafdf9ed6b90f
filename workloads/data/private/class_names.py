"""Names of classes, read from folders and settings, in one common form."""

from __future__ import annotations

import json
import re
import unicodedata
from collections.abc import Iterable, Sequence


def alike(names: Iterable[str]) -> list[tuple[str, ...]]:
    """Groups of names that differ only in case, spaces, dashes and underscores."""
    groups: dict[str, list[str]] = {}
    for name in sorted(set(names)):
        groups.setdefault("".join(re.split(r"[\s_-]+", name.casefold())), []).append(name)
    return [tuple(group) for group in groups.values() if len(group) > 1]


def names_of(text: str) -> tuple[str, ...]:
    """Read the class names of a setting: separated by commas, or a JSON list if names contain commas.

    Raises:
        ValueError: if the text is not such a list.
    """
    if not text.startswith("["):
        return tuple(normal(name) for name in map(str.strip, text.split(",")) if name)
    try:
        names = json.loads(text)
    except RecursionError:
        names = None
    if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
        raise ValueError(f"expected a JSON list of names, got {text!r}")
    return tuple(map(normal, names))


def text_of(names: Sequence[str]) -> str:
    """The inverse of `names_of`."""
    plain = ",".join(names)
    if not plain.startswith("[") and names_of(plain) == tuple(names):
        return plain
    return json.dumps(list(names), ensure_ascii=False)


def normal(name: str) -> str:
    r"""Use one code per character, as a Mac writes `é` with two codes. Bytes that are not UTF-8 become `\xe9`."""
    if name.isascii():
        return name
    return unicodedata.normalize("NFC", name).encode(errors="surrogateescape").decode(errors="backslashreplace")
