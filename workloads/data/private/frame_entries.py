"""Converts between the entries of images and those of their folders, which are clips if the images are numbered.

A video classifier reads such folders only if the data set has video files of fewer than two classes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace

from neurofed.errors import ConfigError
from workloads.data.private.class_names import normalize_name
from workloads.data.private.manifest import Entry
from workloads.data.private.walk import get_name, get_parent
from workloads.readers.clip_paths import ClipPath
from workloads.readers.frame_folders import select_frames


def find_frames(files: Iterable[str]) -> dict[str, list[str]]:
    """The paths of the frames of each folder in which most images are one numbered sequence."""
    names = defaultdict(list)
    for path in files:
        names[get_parent(path)].append(get_name(path))
    frames = {}
    for folder, all_names in names.items():
        sequence = select_frames(all_names)
        if len(sequence) > max(1, len(all_names) / 2):
            frames[folder] = [f"{folder}/{name}" for name in sequence]
    return frames


def join_into_folders(entries: Iterable[Entry]) -> list[Entry]:
    """An entry for each folder below a class whose images have one class, split and group."""
    members = defaultdict(list)
    for entry in entries:
        if "/" in entry.name:
            members[get_parent(entry.path)].append(entry)
    return [
        replace(images[0], path=folder, name=f"{get_parent(images[0].name)}/")
        for folder, images in members.items()
        if len({(image.label, image.split, image.group) for image in images}) == 1
    ]


def label_by_folders(entries: Iterable[Entry], folders: Sequence[Entry]) -> list[Entry]:
    """Give images what a table says of their folders. The images of a folder are in one group.

    Raises:
        ConfigError: if the table has time ranges.
    """
    if any(ClipPath.parse(folder.path).time_range for folder in folders):
        raise ConfigError(
            "the labels are for time ranges in folders of frames: use --workload videos, or another workload that "
            "reads videos"
        )
    by_path = {folder.path: folder for folder in folders}
    labelled = []
    for entry in entries:
        if folder := by_path.get(get_parent(entry.path)):
            group = folder.table_group
            if not group and "/" not in folder.name:
                group = normalize_name(folder.path)
            labelled.append(
                replace(folder, path=entry.path, name=f"{folder.name}/{get_name(entry.path)}", table_group=group)
            )
        else:
            labelled.append(replace(entry, label=""))
    return labelled
