"""What the name of a file says about the labels in it."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from workloads.data.private.split_names import match_splits, parse_split, split_into_words
from workloads.data.private.walk import get_ending, get_name, remove_ending

LABELS: Final = "labels.csv"
CSV_ENDINGS: Final = (".csv", ".tsv")
TEXT_ENDINGS: Final = (*CSV_ENDINGS, ".txt")
ANNOTATION_ENDINGS: Final = (".eaf",)
"""The own files of programs that annotate videos."""
JSON_ENDINGS: Final = (".json", ".jsonl", ".ndjson", ".labels")
BINARY_ENDINGS: Final = (".xlsx", ".xls", ".ods", ".parquet", ".mat")
"""These cannot be read, so only their names tell of labels."""
_LABEL_WORDS: Final = frozenset({"label", "labels", "gt", "ground", "truth", "groundtruth", "annotations"})
_OTHER_WORDS: Final = frozenset({"submission", "prediction", "predictions", "captions"})
"""A table with such a word in its name has the columns of labels, but no true ones."""
_LETTERS: Final = re.compile("[A-Za-z]+")
_MIN_SENTENCE_WORDS: Final = 4


def is_table(path: str) -> bool:
    """Whether a file may have labels."""
    ending = get_ending(path)
    if ending in BINARY_ENDINGS:
        return has_label_name(path) or _get_stem(path) == "metadata"
    if ending not in (*TEXT_ENDINGS, *JSON_ENDINGS, ".xml", *ANNOTATION_ENDINGS):
        return False
    return _OTHER_WORDS.isdisjoint(split_into_words(_get_stem(path)))


def find_table_split(path: str) -> str:
    """The split in the name of a table, or ""."""
    return parse_split(_get_stem(path))[0]


def select_dividing_tables(paths: Collection[str]) -> set[str]:
    """The tables whose names surely give a split: `test.csv`, or `pets_test.csv` beside `pets_train.csv`."""
    paired = match_splits(map(_get_stem, paths))
    return {path for path in paths if _get_stem(path) in paired or (has_label_name(path) and find_table_split(path))}


def select_first_fold(paths: Collection[str]) -> list[str]:
    """The first table, with those whose names differ only in a split: `fold1_test.csv` and `fold1_train.csv`."""

    def remove_split(path: str) -> str:
        return _LETTERS.sub(lambda word: "" if parse_split(word[0])[0] else word[0], path)

    return sorted(path for path in paths if remove_split(path) == remove_split(min(paths)))


def advise_on_caption_name(path: str) -> str:
    """How a table becomes that of the captions. Its ending says how it is parsed, and so stays."""
    name = f"captions{get_ending(path).replace('.ndjson', '.jsonl')}"
    return f"{'move it to the top of the folder as' if '/' in path else 'rename it to'} {name}"


def is_sentence(label: str) -> bool:
    """Whether a label is so long that it may be a caption."""
    return len(label.split()) >= _MIN_SENTENCE_WORDS


def is_split_table(path: str) -> bool:
    """Whether a table is named like `train.csv`, so that a folder `train` beside it is a split and no class."""
    return bool(find_table_split(path)) and (get_ending(path) in CSV_ENDINGS or has_label_name(path))


def has_label_name(path: str) -> bool:
    """Whether the name alone says that a table has labels."""
    split, words = parse_split(_get_stem(path))
    return (bool(split) and not words) or not _LABEL_WORDS.isdisjoint(words)


def promises_labels(path: str) -> bool:
    """Whether a file is a table of text or JSON whose name says that it has labels."""
    return get_ending(path) in (*TEXT_ENDINGS, *JSON_ENDINGS) and is_table(path) and has_label_name(path)


def _get_stem(path: str) -> str:
    return remove_ending(get_name(path))
