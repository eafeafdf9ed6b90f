"""The usual spellings of the splits of a data set, in names of folders and tables."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable
from typing import Final

TRAIN: Final = "train"
VALIDATION_SPLITS: Final = ("val", "validation", "valid", "dev")
TEST_SPLITS: Final = ("test", "holdout", *VALIDATION_SPLITS, "eval")
"""Splits that can be held out. The first one that has examples is used."""
ADVICE_WITHOUT_TRAINING: Final = "if the validation split is meant for training, rename it to train"
_SPELLINGS: Final = {
    **{split: split for split in (TRAIN, *TEST_SPLITS)},
    **{"training": TRAIN, "testing": "test", "heldout": "holdout", "evaluation": "eval"},
}
_CELL_SPELLINGS: Final = {
    **dict.fromkeys(("tr", "trn", "trainval", "restval"), TRAIN),
    **dict.fromkeys(("va", "vld", "validate", "validating"), "val"),
    **dict.fromkeys(("te", "tst"), "test"),
    **dict.fromkeys(("holdout", "heldout"), "holdout"),
}
"""Further spellings in a column of splits, without spaces and dashes. A folder with such a name may be a class."""
_CONTAINERS: Final = frozenset(
    {"images", "imgs", "img", "jpegimages", "videos", "clips", "recordings", "data", "dataset", "files"}
)
"""Words that say what a folder contains, and so cannot be a class or a session."""
_FILLERS: Final = _CONTAINERS | {"image", "video", "set", "split", "final"}
_STORAGE_WORDS: Final = _CONTAINERS | {
    *("part", "batch", "chunk", "shard", "disk", "fold", "folder", "day", "cam", "camera", "site", "hospital"),
    *("session", "patient", "subject"),
}
_WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+|[^\W\d_A-Za-z]+")
_JOINED = re.compile(rf"\b({'|'.join(_SPELLINGS)})(set|data|images|labels)\b")


def split_into_words(name: str) -> list[str]:
    """The words of a name in lower case, without numbers: `TrainSet_2` and `trainset` give train and set."""
    return _JOINED.sub(r"\1 \2", " ".join(_WORD.findall(name)).lower()).split()


def parse_split(name: str) -> tuple[str, tuple[str, ...]]:
    """The split in a name, or "", and its other words: `Final_Training` has none, `seg_test` has seg."""
    words = split_into_words(name)
    splits = {_SPELLINGS[word] for word in words if word in _SPELLINGS}
    others = tuple(word for word in words if word not in _SPELLINGS and word not in _FILLERS)
    return splits.pop() if len(splits) == 1 else "", others


def parse_split_cell(cell: str) -> str:
    """The split that a cell of a table names, or ""."""
    cell = unicodedata.normalize("NFKC", cell)
    return parse_split(cell)[0] or _CELL_SPELLINGS.get("".join(split_into_words(cell)), "")


def unify_split(split: str) -> str:
    """One name for all spellings of the validation split."""
    return VALIDATION_SPLITS[0] if split in VALIDATION_SPLITS else split


def match_splits(names: Iterable[str]) -> dict[str, str]:
    """The split of each name that is one. With other words, names must be a pair: `seg_train`, not `train station`."""
    parsed = {name: found for name in names if (found := parse_split(name))[0]}
    of_train = {others for split, others in parsed.values() if split == TRAIN}
    paired = of_train & {others for split, others in parsed.values() if split != TRAIN}
    return {name: split for name, (split, others) in parsed.items() if not others or others in paired}


def are_storage_folders(names: Iterable[str]) -> bool:
    """Whether folders are named like `images_part_1` and `images_part_2`, and so are hardly classes."""
    words = {frozenset(word for word in split_into_words(name) if len(word) > 1) for name in names}
    return len(words) == 1 and not _STORAGE_WORDS.isdisjoint(words.pop())


def is_container(name: str) -> bool:
    """Whether a folder's name only says what it contains, such as `Images`."""
    return name.lower() in _CONTAINERS
