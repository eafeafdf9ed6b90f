"""Reads event recordings of published data sets in their original formats.

| data set | a recording | layout of the folder |
|---|---|---|
| N-MNIST (Orchard et al. 2015) | `.bin` or `.bs2`: 5 bytes an event | `Train/DIGIT/*.bin`, `Test/DIGIT/*.bin` |
| DVS128 Gesture (Amir et al. 2017) | `.aedat`: AEDAT 3.1 | `trials_to_{train,test}.txt`, `*_labels.csv` |

A file that is cut off or inconsistent raises a `DataError` that names it.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from neurofed.errors import ConfigError, DataError
from neurofed.storage.text_files import read_lines
from workloads.data.private.folders import format_file_names, list_files
from workloads.data.tables import Column, read_table
from workloads.notices import warn_once
from workloads.readers.events.frames import Events
from workloads.readers.events.packed import GESTURE_SENSOR, NMNIST_ENDINGS, NMNIST_SENSOR, read_aedat31, read_nmnist

GESTURES = (
    "hand clapping",
    "right hand wave",
    "left hand wave",
    "right arm clockwise",
    "right arm counter clockwise",
    "left arm clockwise",
    "left arm counter clockwise",
    "arm roll",
    "air drums",
    "air guitar",
    "other gestures",
)
"""Names of the classes 1 to 11 of DVS128 Gesture, from the table of the data set."""

_LABEL_COLUMNS = (
    Column("class", "label gesture", int),
    Column("start", "startTime_usec start_time start_us begin", int),
    Column("end", "endTime_usec end_time end_us stop", int),
)


class Recording(NamedTuple):
    """One labelled recording of a data set, which has not been read yet."""

    path: Path
    label: int
    """Class, from 0."""
    start_us: int = 0
    end_us: int = 1 << 62
    """The part of the file that belongs to the recording, in microseconds of the file's clock, without the end."""


def list_nmnist(folder: Path, split: str) -> list[Recording]:
    """List the recordings of N-MNIST.

    Args:
        folder: the folder with `Train` and `Test`.
        split: "train" or "test".

    Raises:
        ConfigError: if there are no recordings.
    """
    base = folder / split.capitalize()
    recordings = [
        Recording(path, digit)
        for digit in range(10)
        if (base / str(digit)).is_dir()
        for path in list_files(base / str(digit), NMNIST_ENDINGS, empty=True)
    ]
    if not recordings:
        raise ConfigError(f"setting 'folder': no N-MNIST recordings match {base}/0..9/*.bin; check workload.folder")
    return recordings


def list_dvs_gesture(folder: Path, split: str) -> list[Recording]:
    """List the recordings of DVS128 Gesture: the labelled parts of the files in its list.

    Args:
        folder: the folder with `trials_to_train.txt` and `trials_to_test.txt`. Next to each `NAME.aedat` there is a
            `NAME_labels.csv` with lines "class,startTime_usec,endTime_usec" and classes from 1 to 11.
        split: "train" or "test".

    Raises:
        ConfigError: if the list is missing or empty.
        DataError: if a table of labels cannot be read.
    """
    list_file = folder / f"trials_to_{split}.txt"
    if not list_file.is_file():
        raise ConfigError(f"setting 'folder': DVS128 Gesture's list {list_file} is missing; check workload.folder")
    files = [folder / name for name in sorted(name for _, name in read_lines(list_file))]
    parts = {path: _read_labels(path.with_name(f"{path.stem}_labels.csv")) for path in files}
    if unlabelled := [path for path in files if not parts[path]]:
        warn_once(
            f"{list_file}: {len(unlabelled)} of {len(files)} files have no labels and are left out: "
            f"{format_file_names(unlabelled)}"
        )
    recordings = [Recording(path, *part) for path in files for part in parts[path]]
    if not recordings:
        raise ConfigError(f"setting 'folder': {list_file} lists no labelled recordings; add their NAME_labels.csv")
    return recordings


def _read_labels(path: Path) -> list[tuple[int, int, int]]:
    """The labelled parts of a recording. Empty if there is no table of labels."""
    if not path.exists():
        return []
    parts = []
    for row in read_table(path, _LABEL_COLUMNS, "a table of class, start and end", extra_cells="ignore").rows:
        label, start_us, end_us = row["class"], row["start"], row["end"]
        if not 1 <= label <= len(GESTURES) or start_us >= end_us:
            raise DataError(
                f"{path}, line {row.line}: expected a class from 1 to {len(GESTURES)}, a start and a later end, "
                f"got {label}, {start_us} and {end_us}"
            )
        parts.append((label - 1, start_us, end_us))
    return parts


class DatasetFormat(NamedTuple):
    """The format of a data set."""

    classes: tuple[str, ...]
    sensor: int
    """Rows and columns, in pixels."""
    list_recordings: Callable[[Path, str], list[Recording]]
    """Lists the recordings of a folder and split."""
    read: Callable[[Path], Events]
    """Reads a file."""


FORMATS = {
    "nmnist": DatasetFormat(tuple(map(str, range(10))), NMNIST_SENSOR, list_nmnist, read_nmnist),
    "dvs-gesture": DatasetFormat(GESTURES, GESTURE_SENSOR, list_dvs_gesture, read_aedat31),
}
"""Formats by the value of the setting `data`."""
