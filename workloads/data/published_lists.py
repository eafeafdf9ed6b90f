"""The lists and the file names of UCF101 and HMDB51. Each has three folds, which its authors call splits.

UCF101    clips CLASS/v_CLASS_gNN_cNN.avi; lists trainlist0K.txt and testlist0K.txt
HMDB51    clips CLASS/SOURCE_CLASS_f_cm_np1_ba_med_0.avi; lists CLASS_test_splitK.txt
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from neurofed.errors import DataError
from neurofed.storage.text_files import read_lines

UCF_NAME: Final = re.compile(r"v_.+_g(\d+)_c\d+")
HMDB_SUFFIX: Final = re.compile(r"_(?:f|h|l|u)_(?:cm|nm)_np\d+_(?:ba|fr|le|ri)_(?:bad|goo|med)_\d+")
_UCF_LINE: Final = re.compile(r"((?:.*/)?v_.+_g\d+_c\d+(?:\.\w+)?)(?:[\s,;\"].*)?")
_HMDB_LINE: Final = re.compile(r"(.+?)[\s,;\"]+([012])")
"""What a line of each kind of list contains. Names of classes and files may have spaces."""
_HMDB_SPLITS: Final = {"0": "", "1": "train", "2": "test"}


def read_ucf_list(path: Path) -> Iterator[tuple[int, str]]:
    """The number and the path of each line. The class's number is not read, because the path has its name."""
    for line, (clip,) in match_lines(path, _UCF_LINE, "CLASS/v_CLASS_gNN_cNN.avi"):
        yield line, clip


def read_hmdb_list(path: Path) -> Iterator[tuple[int, str, str]]:
    """The number, the file name and the split of each line. The split is empty if the fold does not use the clip."""
    for line, (clip, flag) in match_lines(path, _HMDB_LINE, "NAME.avi and 0, 1 or 2"):
        yield line, clip, _HMDB_SPLITS[flag]


def match_lines(path: Path, pattern: re.Pattern[str], expected: str) -> Iterator[tuple[int, tuple[str, ...]]]:
    """The number and the matched parts of each line of a list. A path may be written with backslashes.

    Raises:
        ConfigError: if the list cannot be read.
        DataError: if a line does not match.
    """
    for number, line in read_lines(path, "the data set's list of clips"):
        if (found := pattern.fullmatch(line.replace("\\", "/"))) is None:
            raise DataError(f"{path}, line {number}: expected {expected}, got {line!r}")
        yield number, found.groups()


def find_source_video(stem: str) -> str:
    """The video that a clip was cut from, with its class: `v_Rowing_g01` or `SOURCE_wave`. Empty for other names."""
    if found := UCF_NAME.fullmatch(stem):
        return stem[: found.end(1)]
    found = HMDB_SUFFIX.search(stem)
    return stem[: found.start()] if found and found.end() == len(stem) else ""
