"""Published data sets of video clips: the class, group and split of each clip.

    UCF101            Soomro et al. 2012
        clips         CLASS/v_CLASS_gNN_cNN.avi, in the folder or in its subfolder UCF-101
        split K       ucfTrainTestlist/{train,test}list0K.txt
    HMDB51            Kuehne et al. 2011
        clips         CLASS/NAME.avi
        split K       testTrainMulti_7030_splits/CLASS_test_splitK.txt: 1 is for training, 2 for test
    UCF50             Reddy and Shah 2013
        clips         as in UCF101, in the folder or in its subfolder UCF50
        split K       group K is for test, all other groups are for training
    Olympic Sports    Niebles et al. 2010
        clips         CLASS/NAME.avi, converted from the data set's .seq files
        split         train_test_split/{train,test}/CLASS.txt: one name per line

The clips of a group were cut from one scene or video and look alike. The partition `group` keeps them on one worker.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from neurofed.errors import ConfigError, DataError
from workloads.data.private.folders import format_file_names, list_files
from workloads.data.private.walk import UNLABELLED_MARK
from workloads.data.published_lists import HMDB_SUFFIX, UCF_NAME, match_lines, read_hmdb_list, read_ucf_list
from workloads.notices import warn_once
from workloads.own_data import may_be_data
from workloads.readers.videos import ENDINGS, find_video
from workloads.settings import require

_OLYMPIC_LINE = re.compile("(.+)")


class Clip(NamedTuple):
    """One labelled clip. Its file has not been read yet."""

    path: Path
    label: int
    """Class, from 0."""
    group: str
    """The scene or video that the clip was cut from."""


ClipList = tuple[tuple[str, ...], list[Clip]]
"""Names of the classes, and the clips of one split."""


def list_ucf101(folder: Path, split: str, number: int) -> ClipList:
    """Clips of UCF101. Arguments and errors are those of `list_clips`."""
    root = _find_root(folder, "UCF-101")
    path = folder / "ucfTrainTestlist" / f"{split}list{number:02}.txt"
    entries = read_ucf_list(path)
    classes = _list_classes(root)
    return classes, [
        _locate_clip(root / name, classes, parse_ucf_group(Path(name).stem), f"{path}, line {line}")
        for line, name in entries
    ]


def list_ucf50(folder: Path, split: str, number: int) -> ClipList:
    """Clips of UCF50. Group `number` is the test set. Arguments and errors are those of `list_clips`."""
    root = _find_root(folder, "UCF50")
    classes = _list_classes(root)
    # Empty files stay in the list. They are left out when the clips are decoded.
    files = [path for name in classes for path in list_files(root / name, ENDINGS, empty=True)]
    if strays := [path for path in files if not UCF_NAME.fullmatch(path.stem)]:
        warn_once(
            f"{root}: left out {len(strays)} clips whose names are not v_CLASS_gNN_cNN: {format_file_names(strays)}"
        )
    clips = [_locate_clip(path, classes, parse_ucf_group(path.stem)) for path in files if UCF_NAME.fullmatch(path.stem)]
    test_group = f"/g{number:02}"
    return classes, [clip for clip in clips if clip.group.endswith(test_group) == (split == "test")]


def list_hmdb51(folder: Path, split: str, number: int) -> ClipList:
    """Clips of HMDB51. Arguments and errors are those of `list_clips`."""
    classes = _list_classes(folder)
    found = []
    for name in classes:
        path = folder / "testTrainMulti_7030_splits" / f"{name}_test_split{number}.txt"
        for line, file, listed_split in read_hmdb_list(path):
            if listed_split == split:
                where = f"{path}, line {line}"
                found.append(_locate_clip(folder / name / file, classes, parse_hmdb_group(Path(file).stem), where))
    return classes, found


def list_olympic(folder: Path, split: str, _number: int) -> ClipList:
    """Clips of Olympic Sports, which has one split. Arguments and errors are those of `list_clips`."""
    classes = _list_classes(folder)
    found = []
    for name in classes:
        path = folder / "train_test_split" / split / f"{name}.txt"
        for line, (file,) in match_lines(path, _OLYMPIC_LINE, "a name"):
            where = f"{path}, line {line}"
            stem = Path(file).stem
            found.append(_locate_clip(folder / name / f"{stem}.avi", classes, stem.rsplit("_", 2)[0], where))
    return classes, found


FORMATS: dict[str, Callable[[Path, str, int], ClipList]] = {
    "ucf101": list_ucf101,
    "hmdb51": list_hmdb51,
    "ucf50": list_ucf50,
    "olympic": list_olympic,
}
"""The functions that list the clips, by the value of the setting `data`."""


def list_clips(data: str, folder: Path, split: str, number: int) -> ClipList:
    """List the clips of one split.

    Args:
        data: name of the data set, a key of `FORMATS`.
        folder: folder of the data set.
        split: "train" or "test".
        number: number K of the split.

    Raises:
        ConfigError: if the folder has another layout, or the split has no clip.
        DataError: if a list names a clip that is not in the folder of a class.
    """
    classes, clips = FORMATS[data](folder, split, number)
    require(len(clips) > 0, f"setting 'folder': {folder} has no {split} clips for split {number} of {data}")
    return classes, clips


def parse_ucf_group(stem: str) -> str:
    """Group CLASS/gNN of a clip named v_CLASS_gNN_cNN. The same number in another class is another group."""
    matched = UCF_NAME.fullmatch(stem)
    if matched is None:
        raise DataError(f"{stem}: the file name does not have the form v_CLASS_gNN_cNN")
    return f"{stem[2 : matched.start(1) - 2]}/g{matched[1]}"


def parse_hmdb_group(stem: str) -> str:
    """Group of a clip named FILM_CLASS_f_cm_np1_ba_med_0: FILM_CLASS. A clip with another name is its own group."""
    return HMDB_SUFFIX.sub("", stem)


def _find_root(folder: Path, name: str) -> Path:
    return folder / name if (folder / name).is_dir() else folder


def _list_classes(root: Path) -> tuple[str, ...]:
    names = tuple(sorted(path.name for path in root.iterdir() if path.is_dir() and _has_clips(path)))
    if not names:
        raise ConfigError(f"setting 'folder': {root} has no subfolders with clips; make one for each class")
    return names


def _has_clips(folder: Path) -> bool:
    files = (path.name for path in folder.iterdir() if path.suffix.lower() in ENDINGS)
    return may_be_data(folder.name) and not (folder / UNLABELLED_MARK).exists() and any(map(may_be_data, files))


def _locate_clip(path: Path, classes: tuple[str, ...], group: str, where: str = "") -> Clip:
    name = path.parent.name
    if name not in classes or ".." in path.parts:
        raise DataError(f"{where or path}: the clip is in {name!r}, not in the folder of a class")
    return Clip(find_video(path.parent, path.name) or path, classes.index(name), group)
