"""Checks a folder of examples before a worker trains on it: opens every file and reports possible problems."""

from __future__ import annotations

import hashlib
import os
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from neurofed.errors import DataError
from neurofed.own_data import MAX_CLASSES, is_class_name
from workloads.data.events import Sensor, read_recording
from workloads.data.images import read_image
from workloads.data.private.class_names import find_similar_names
from workloads.data.private.examples import describe_read_error
from workloads.data.private.listing import CAPTIONS, KINDS, Example, Layout, find_splits, may_be_data
from workloads.data.videos import check_video

T = TypeVar("T")
K = TypeVar("K", bound=Hashable)
Items = Sequence[tuple[str, ...]]
MIN_UNITS: Final = 10
"""A class with fewer sessions and single files than this may have no example that is held out."""


_DUPLICATE_ADVICE: Final = {
    "held-out doubles": "these are held out and trained on, which makes the scores too good: keep one of each",
    "doubles in several classes": "keep the one in the right class",
    "doubles": "keep one of each",
}
"""What to do with identical files, the most harmful case first."""


class SplitSizes(NamedTuple):
    """Number of examples for training, and number of examples that are held out."""

    training: int
    held_out: int


class Finding(NamedTuple):
    """A problem in a folder that its owner should check.

    Attributes:
        advice: what the problem means and what to do.
        items: names of files or classes, each with details.
    """

    advice: str
    items: Items


@dataclass(frozen=True, slots=True)
class FolderReport:
    """The content of a folder.

    Attributes:
        total: number of readable examples.
        classes: the same for each class; empty if the workload needs no classes.
        findings: problems by name, the most harmful first.
        obstacle: why the folder cannot be used for training; empty if it can.
    """

    total: SplitSizes
    classes: Mapping[str, SplitSizes]
    findings: Mapping[str, Finding]
    obstacle: str


def find_unreadable(folder: Path, examples: Sequence[Example], on_file: Callable[[], object]) -> dict[str, str]:
    """Open every file in the same way as a workload does.

    Args:
        folder: the folder of the examples.
        examples: as `workloads.own_data.list_examples` returns them.
        on_file: called after each file.

    Returns:
        The reason for each file that cannot be read, by its path.

    Raises:
        ConfigError: if a library for files of this kind is not installed.
    """
    reasons = {}
    pool = ThreadPoolExecutor(len(os.sched_getaffinity(0)))  # decoders release the GIL
    try:
        for example, reason in zip(
            examples, pool.map(_try_read, (folder / example.path for example in examples)), strict=True
        ):
            if reason:
                reasons[example.path] = reason
            on_file()
    finally:
        pool.shutdown(cancel_futures=True)
    return reasons


def _try_read(path: Path) -> str:
    kind = next(kind for kind, endings in KINDS.items() if path.suffix.lower() in endings)
    try:
        _READERS[kind](path)
    except (DataError, OSError) as error:
        return describe_read_error(path, error)
    return ""


_ANY_SENSOR: Final = Sensor(1 << 14, 1 << 14)
"""For recordings that do not contain the size of the sensor. A run has a setting for it."""
_READERS: Final[Mapping[str, Callable[[Path], object]]] = {
    "images": partial(read_image, at_least=1),
    "clips": check_video,
    "recordings": partial(read_recording, sensor=_ANY_SENSOR),
}


def check_folder(folder: Path, layout: Layout, examples: Sequence[Example], reasons: Mapping[str, str]) -> FolderReport:
    """Count the examples, and look for problems that harm training.

    Args:
        folder: the folder of the examples.
        layout: the kind of data that the workload uses.
        examples: as `workloads.own_data.list_examples` returns them.
        reasons: as `find_unreadable` returns them.

    Raises:
        OSError: if a file was deleted in the meantime.
    """
    readable = [example for example in examples if example.path not in reasons]
    by_class = group_by(readable, lambda example: example.label) if layout.by_class else {}
    strays = _StrayFiles(folder, layout, {example.path for example in examples})
    uncaptioned, no_captions = _find_uncaptioned(folder, readable) if layout.captioned else ([], "")
    found = {
        **_find_duplicates(folder, readable),
        "unreadable": Finding(
            "training leaves these files out: replace them, or delete them",
            [*reasons.items(), *((path, "it is empty") for path in strays.empty)],
        ),
        "without a caption": Finding(f"training leaves these files out: add them to {CAPTIONS}", uncaptioned),
        **strays.findings(),
        **_check_class_names(by_class.keys()),
        "few held out": Finding(
            "their scores say little: add examples, or divide all into the folders train and test",
            _find_few_held_out(by_class or {"all": readable}, divided=strays.divided),
        ),
    }
    return FolderReport(
        _count_splits(readable),
        {label: _count_splits(members) for label, members in by_class.items()},
        {name: finding for name, finding in found.items() if finding.items},
        _find_obstacle(layout, readable) or no_captions,
    )


def _count_splits(examples: Sequence[Example]) -> SplitSizes:
    held_out = sum(example.held_out for example in examples)
    return SplitSizes(len(examples) - held_out, held_out)


def group_by(values: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    """Group values by the result of `key`. The order of the values is kept."""
    groups: dict[K, list[T]] = {}
    for value in values:
        groups.setdefault(key(value), []).append(value)
    return groups


def _find_obstacle(layout: Layout, readable: Sequence[Example]) -> str:
    kinds = " or ".join(layout.kinds)
    if not readable:
        return f"there are no readable {kinds}{' in a folder for each class' if layout.by_class else ''}"
    if all(example.held_out for example in readable):
        return f"all {len(readable)} {kinds} are held out, so none is left for training; add more"
    classes = {example.label for example in readable}
    if len(classes) > MAX_CLASSES:
        return (
            f"expected at most {MAX_CLASSES} classes, got {len(classes)}: if these are sessions, put them into classes"
        )
    if names := find_similar_names(classes):
        similar = "; ".join(" and ".join(map(repr, group)) for group in names)
        return f"the classes {similar} differ only in case or spaces; rename a folder"
    return ""


def _check_class_names(classes: Collection[str]) -> dict[str, Finding]:
    return {
        "only one class": Finding(
            "if this folder holds the classes, give its path instead; else other workers must have other classes",
            [(label,) for label in classes if len(classes) == 1],
        ),
        "unusable names": Finding(
            "workers do not offer these classes: rename the folders, with printable characters and not too many",
            [(label,) for label in classes if not is_class_name(label)],
        ),
    }


def _find_uncaptioned(folder: Path, clips: Sequence[Example]) -> tuple[Items, str]:
    """Clips without a caption. If there are no captions at all, the second value is the reason."""
    from workloads.data.captions import read_captions

    try:
        captions = read_captions(folder, clips)
    except DataError as error:
        return [], str(error).removeprefix(f"{folder}/")
    return [(clip.path,) for clip in clips if clip.path not in captions], ""


def _find_duplicates(folder: Path, examples: Sequence[Example]) -> dict[str, Finding]:
    """Find files with the same content. Only files of the same size are read."""
    sizes = group_by(examples, lambda example: (folder / example.path).stat().st_size)
    groups = [
        same
        for equal in sizes.values()
        if len(equal) > 1
        for same in group_by(equal, lambda example: _hash_file(folder / example.path)).values()
        if len(same) > 1
    ]

    found = group_by(groups, _classify_duplicates)
    return {
        name: Finding(advice, [tuple(example.path for example in group) for group in found.get(name, ())])
        for name, advice in _DUPLICATE_ADVICE.items()
    }


def _classify_duplicates(group: Sequence[Example]) -> str:
    if len({example.held_out for example in group}) > 1:
        return "held-out doubles"
    return "doubles in several classes" if len({example.label for example in group}) > 1 else "doubles"


def _hash_file(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


def _find_few_held_out(groups: Mapping[str, Sequence[Example]], *, divided: bool) -> Items:
    units = {name: len({example.unit for example in members}) for name, members in groups.items()}
    return [
        (name, f"sessions and single files: {units[name]}")
        for name, members in groups.items()
        if members and (not _count_splits(members).held_out or (units[name] < MIN_UNITS and not divided))
    ]


class _StrayFiles:
    """Files in a folder that are not examples. `used` has the paths of the examples."""

    def __init__(self, folder: Path, layout: Layout, used: Collection[str]) -> None:
        self._endings = frozenset().union(*(KINDS[kind] for kind in layout.kinds))
        bases = [base for base, _ in find_splits(folder) if base]
        self.divided = bool(bases)
        self.empty: list[str] = []
        self._outside_classes: list[str] = []
        self._unused_folders, self._other_endings = Counter[str](), Counter[str]()
        for path in sorted(_iter_files(folder)):
            if path not in used and not (layout.captioned and path == CAPTIONS):
                self._add(folder, path, bases)

    def _add(self, folder: Path, path: str, bases: Sequence[str]) -> None:
        top, _, relative = path.partition("/")
        if (ending := Path(path).suffix.lower()) not in self._endings:
            self._other_endings[ending or "no ending"] += 1
        elif (folder / path).is_file() and not (folder / path).stat().st_size:
            self.empty.append(path)
        elif bases and relative and top not in bases:
            self._unused_folders[top] += 1
        elif "/" not in (relative if bases else path):
            self._outside_classes.append(path)

    def findings(self) -> dict[str, Finding]:
        """The problems with these files, except the empty ones."""
        return {
            "beside the classes": Finding(
                "these files are not used: move each into the folder of its class",
                [(path,) for path in self._outside_classes],
            ),
            "unused folders": Finding(
                "these folders are not used, because another one is held out: move files that you want to use",
                [(name, f"files: {count}") for name, count in self._unused_folders.items()],
            ),
            "other files": Finding(
                f"training takes only {' '.join(sorted(self._endings))}: convert those that are examples",
                [(ending, f"files: {count}") for ending, count in self._other_endings.most_common()],
            ),
        }


def _iter_files(folder: Path) -> Iterator[str]:
    for base, folders, names in os.walk(folder):
        folders[:] = filter(may_be_data, folders)
        relative = Path(base).relative_to(folder).as_posix()
        for name in filter(may_be_data, names):
            yield name if relative == "." else f"{relative}/{name}"
