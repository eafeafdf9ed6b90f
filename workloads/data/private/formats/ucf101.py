"""UCF101: clips CLASS/v_CLASS_gNN_cNN.avi, and the lists trainlist0K.txt and testlist0K.txt of each fold."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError
from workloads.data.private.published import Clip, Lines, ListFormat
from workloads.data.private.reading_options import ReadingOptions
from workloads.data.private.walk import get_name, get_parent
from workloads.data.published_lists import UCF_NAME, read_ucf_list

_LIST_NAME: Final = re.compile(r"(?:train|test)list0(?P<fold>[1-9])\.txt")
_RECOGNITION_FOLDER: Final = "ucfTrainTestlist"
"""The lists for detection have the same names as those in this folder, and only 24 classes."""


def _matches(_lists: Sequence[str], clips: Sequence[Clip]) -> bool:
    return any(clip.label and UCF_NAME.fullmatch(clip.stem) for clip in clips)


def _states_class(clip: Clip) -> bool:
    """The published folder HandstandPushups has clips named v_HandStandPushups."""
    return bool(UCF_NAME.fullmatch(clip.stem)) and f"_{clip.label}_g".casefold() in clip.stem.casefold()


def _read(folder: Path, paths: Sequence[str], options: ReadingOptions) -> dict[str, Lines]:
    paths = [path for path in paths if get_name(get_parent(path)) == _RECOGNITION_FOLDER] or paths
    splits = {path: get_name(path).partition("list")[0] for path in paths}
    if (missing := {"train", "test"} - set(splits.values())) and options.tables is None:
        name = get_name(paths[0]).replace(splits[paths[0]], missing.pop())
        raise ConfigError(f"{name} of UCF101 is missing: put it beside {paths[0]}")
    return {path: [(line, clip, splits[path]) for line, clip in read_ucf_list(folder / path)] for path in paths}


FORMAT = ListFormat("ucf101", _LIST_NAME, _matches, _states_class, _read)
