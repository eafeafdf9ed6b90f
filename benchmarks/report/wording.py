"""The report's prose: what each benchmark measures, its notes, and plain words for the names in its results file."""

from __future__ import annotations

import re
import tomllib
from functools import cache
from pathlib import Path


def read_text(file_name: str) -> str:
    """The text of a file in this package."""
    return Path(__file__).with_name(file_name).read_text(encoding="utf-8")


@cache
def load_summaries() -> dict[str, str]:
    """What each benchmark measures, by its name."""
    return tomllib.loads(read_text("summaries.toml"))


@cache
def load_labels() -> dict[str, dict[str, str]]:
    """Plain words by benchmark, and then by the stored phrase that they replace."""
    return tomllib.loads(read_text("labels.toml"))


def load_reasons() -> dict[str, dict[str, str]]:
    """Why targets were missed: by benchmark, and then by a part of the target's stored name."""
    return tomllib.loads(read_text("reasons.toml"))


def load_notes() -> dict[str, str]:
    """The text below a benchmark's tables, by its name."""
    _, *parts = re.split(r"^## (\S+)$", read_text("notes.md.in"), flags=re.MULTILINE)
    return dict(zip(parts[::2], map(str.strip, parts[1::2]), strict=True))


def reword(benchmark: str, label: str) -> str:
    """The stored name of a row, column or target in plain words."""
    if not (words := load_labels().get(benchmark)):
        return label
    phrases = "|".join(map(re.escape, sorted(words, key=len, reverse=True)))
    return re.sub(rf"(?<![\w-])(?:{phrases})(?![\w-])", lambda found: words[found[0]], label)
