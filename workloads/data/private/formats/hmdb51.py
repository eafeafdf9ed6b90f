"""HMDB51: clips CLASS/SOURCE_CLASS_f_cm_np1_ba_med_0.avi, and a list CLASS_test_splitK.txt for each class and fold."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from workloads.data.private.published import Clip, Lines, ListFormat
from workloads.data.private.reading_options import ReadingOptions
from workloads.data.private.walk import get_name
from workloads.data.published_lists import HMDB_SUFFIX, read_hmdb_list

_LIST_NAME: Final = re.compile(r".+_test_split(?P<fold>[1-9])\.txt")


def _matches(lists: Sequence[str], clips: Sequence[Clip]) -> bool:
    return not set(map(_get_class, lists)).isdisjoint(clip.label for clip in clips)


def _states_class(clip: Clip) -> bool:
    suffix = HMDB_SUFFIX.search(clip.stem)
    return suffix is not None and clip.stem[: suffix.start()].casefold().endswith(f"_{clip.label}".casefold())


def _read(folder: Path, paths: Sequence[str], _options: ReadingOptions) -> dict[str, Lines]:
    return {
        path: [(line, f"{_get_class(path)}/{clip}", split) for line, clip, split in read_hmdb_list(folder / path)]
        for path in paths
    }


def _get_class(list_path: str) -> str:
    return get_name(list_path).rpartition("_test_split")[0]


FORMAT = ListFormat("hmdb51", _LIST_NAME, _matches, _states_class, _read)
