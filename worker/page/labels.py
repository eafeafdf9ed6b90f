"""Labels waiting frames and corrects labels, by moving files between the folders of the classes."""

from __future__ import annotations

import contextlib
import itertools
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal

from neurofed.errors import ConfigError, RunStateError
from neurofed.options.own_data import MAX_CLASSES
from neurofed.storage.files import make_folder, move_file
from worker.page.keys import ClassKeys
from workloads.data.camera.limits import KEEP_MAX_FILES, UNLABELLED_FOLDER
from workloads.data.camera.unlabelled import REPLACED_FOLDER, delete_oldest, list_unlabelled, mark_unlabelled
from workloads.data.private.class_folders import ClassFolders, check_new_class, find_class_folders, find_class_path
from workloads.data.private.class_names import normalize_name
from workloads.data.private.listing import Listing
from workloads.data.private.manifest import Entry
from workloads.data.private.renames import record_rename

DISCARDED_FOLDER: Final = ".discarded"
DELETED_FOLDER: Final = ".deleted"
"""Has the examples that were deleted on the page, until their owner removes it."""
_MAX_STEPS: Final = 200
_MAX_DISCARDED: Final = 10 * KEEP_MAX_FILES
"""Most discarded frames that stay on the disk for an undo."""
_MIN_SCAN_PAUSE_S, _SCAN_PAUSE_FACTOR = 10.0, 100


@dataclass(frozen=True, slots=True)
class Step:
    """Files or folders that were moved together, and can be moved back.

    Attributes:
        number: identifies it.
        person: who has made it. Nobody else can undo it.
        kind: the route that has made it.
        label: the class that the files have got, or that was deleted; None if they have got none.
        earlier_label: the name that a renamed class had.
        moves: where each was, and where it is.
    """

    number: int
    person: str
    kind: Literal["label", "discard", "relabel", "delete", "rename-class", "delete-class"]
    label: str | None = None
    earlier_label: str = ""
    moves: list[tuple[Path, Path]] = field(default_factory=list)

    def overlaps(self, other: Step) -> bool:
        """Whether another step has moved one of this step's folders, or anything into or out of one."""
        own = [path for move in self.moves for path in move]
        return any(path.is_relative_to(folder) for move in other.moves for path in move for folder in own)


class Labeller:
    """Any thread may use it. A frame is on the disk at every moment, also if the power fails.

    Its methods raise `ConfigError` for a wrong request, `RunStateError` for an outdated one, and `StorageError`.
    `person` says who acts, because each person can undo only their own steps.

    Args:
        folder: the private data.
        on_change: called after examples were added, moved or deleted.
        state_dir: keeps the keys of the classes.
    """

    def __init__(self, folder: Path, on_change: Callable[[], object], state_dir: Path | None = None) -> None:
        self.keys = ClassKeys(state_dir)
        self._folder = folder
        self._waiting = folder / UNLABELLED_FOLDER
        self._on_change = on_change
        self._lock = threading.Lock()
        self._steps = deque[Step](maxlen=_MAX_STEPS)
        self._numbers = itertools.count(time.time_ns() // 1_000_000)
        self._classes: ClassFolders | None = None
        self._next_scan_s = self._earliest_scan_s = 0.0

    def list_waiting(self) -> list[Path]:
        """The frames that wait for a label, the oldest first."""
        return [self._waiting / name for name in list_unlabelled(self._waiting)]

    def get_last_step(self, person: str = "") -> Step | None:
        """The step that `undo` would take back."""
        with self._lock:
            return self._find_last_step(person)

    def count_examples(self) -> dict[str, int]:
        """The number of examples of each class, also of empty ones."""
        with self._lock:
            classes = self._scan()
            return {name: classes.sizes[name] for name in (*classes.folders, *classes.sizes)}

    def list_examples(self) -> Listing:
        """The examples. For a large folder, the listing lags behind the labels."""
        with self._lock:
            return self._scan().listing

    def list_class(self, label: str) -> dict[str, Path]:
        """The files of a class, by their paths in the folder, sorted."""
        entries = self.list_examples().entries
        return {path: self._folder / path for path in sorted(entries) if entries[path].label == label}

    def find_example(self, path: str) -> Path:
        """The file of an example. No other path is accepted."""
        with self._lock:
            return self._folder / self._find_entries([path])[0].path

    def add_class(self, name: str, known: Collection[str] = ()) -> str:
        """Make the folder of a class, and return its name. `known` are the classes of the model."""
        with self._lock:
            self._make_class(name := normalize_name(name.strip()), known)
        return name

    def label(self, frames: Sequence[str], label: str, known: Collection[str] = (), person: str = "") -> None:
        """Move waiting frames into a class, which is added if it is new. `known` are the classes of the model."""
        with self._lock:
            self._require_waiting(frames)
            label = normalize_name(label)
            folder = self._make_class(label, known)
            self._move_waiting(Step(next(self._numbers), person, "label", label), frames, folder)

    def discard(self, frames: Sequence[str], person: str = "") -> None:
        """Move waiting frames aside. Earlier ones are deleted once no step can bring them back."""
        with self._lock:
            self._require_waiting(frames)
            folder = self._waiting / DISCARDED_FOLDER
            self._move_waiting(Step(next(self._numbers), person, "discard"), frames, folder)
            delete_oldest(folder, KEEP_MAX_FILES, self._limit_discards())

    def relabel(self, paths: Sequence[str], label: str, known: Collection[str] = (), person: str = "") -> None:
        """Move examples into another class. Each keeps its split and its session."""
        with self._lock:
            self._require_no_tables()
            entries = self._find_entries(paths)
            label = normalize_name(label)
            self._make_class(label, known)
            name = self._scan().find_top_folder(label).name
            moves = ((self._folder / e.path, self._choose_target(e, name)) for e in entries if e.label != label)
            self._move(Step(next(self._numbers), person, "relabel", label), moves)

    def delete(self, paths: Sequence[str], person: str = "") -> None:
        """Move examples to `DELETED_FOLDER`."""
        with self._lock:
            self._require_no_tables()
            files = [self._folder / entry.path for entry in self._find_entries(paths)]
            self._move_to_deleted(Step(next(self._numbers), person, "delete"), files)

    def rename_class(self, label: str, name: str, known: Collection[str] = (), person: str = "") -> None:
        """Rename the folders of a class in all splits. A run keeps the class, and its model gets the new name."""
        with self._lock:
            folders = self._list_class_folders(label)
            name = normalize_name(name.strip())
            classes = self._scan()
            classes.find_folder(name)  # checks that it is no path
            moves = [(folder, folder.with_name(name)) for folder in folders]
            if name in classes.folders or any(os.path.lexists(target) for _, target in moves):
                raise ConfigError(f"there is already a folder {name!r}: to join two classes, relabel their examples")
            if name not in known:
                _check_name(name, {*classes.folders, *known} - {label})
            record_rename(self._folder, label, name)
            self._move(Step(next(self._numbers), person, "rename-class", name, label), moves)
            self.keys.swap(label, name)

    def count_deletable(self, label: str) -> int:
        """The number of examples that `delete_class` would move. It raises the same errors."""
        with self._lock:
            self._list_class_folders(label)
            return self._scan().sizes[label]

    def delete_class(self, label: str, known: Collection[str] = (), person: str = "") -> None:
        """Move the folders of a class to `DELETED_FOLDER`. `known` are the classes of the model."""
        with self._lock:
            step = Step(next(self._numbers), person, "delete-class", label)
            self._move_to_deleted(step, self._list_class_folders(label))
            if label in known:  # without a folder, the model's class would get back the name from before a rename
                self._make_class(label, known)

    def undo(self, number: int, person: str = "") -> None:
        """Move the files of a person's last step back. Its `number` shows that the page has offered this step."""
        with self._lock:
            step = self._find_last_step(person)
            if step is None or step.number != number:
                raise RunStateError("this is no longer the last step of yours, so it was not undone")
            self._require_untouched(step)
            if step.kind in ("label", "discard"):
                mark_unlabelled(self._waiting)
            missing = [target for _, target in step.moves if not os.path.lexists(target)]
            for source, target in step.moves:
                if target not in missing:
                    _remove_empty_folders(source)  # a later step has made them
                    make_folder(source.parent)
                    move_file(target, source)
                    self._count(step, -1)
            self._steps.remove(step)
            if step.label and step.earlier_label:
                record_rename(self._folder, step.label, step.earlier_label)
                self.keys.swap(step.label, step.earlier_label)
            if missing:
                raise RunStateError(
                    f"{len(missing)} of {len(step.moves)} files are no longer in {missing[0].parent}, and stay where "
                    "they are: somebody else may have moved them"
                )

    def _find_last_step(self, person: str) -> Step | None:
        return next((step for step in reversed(self._steps) if step.person == person), None)

    def _require_untouched(self, step: Step) -> None:
        """Moving a class's folder back would also move what others have done to it since."""
        later = (other for other in self._steps if other.number > step.number)
        if step.kind in ("rename-class", "delete-class") and any(map(step.overlaps, later)):
            self._steps.remove(step)
            raise RunStateError(f"somebody else has changed the class {step.label!r} since, so your step stays")

    def _limit_discards(self) -> set[str]:
        """Drop the oldest discards from the steps if they have too many frames. Returns the frames of the others."""
        discards = [step for step in self._steps if step.kind == "discard"]
        while len(discards) > 1 and sum(len(step.moves) for step in discards) > _MAX_DISCARDED:
            self._steps.remove(discards.pop(0))
        return {target.name for step in discards for _, target in step.moves}

    def _scan(self) -> ClassFolders:
        if self._classes is None or time.monotonic() > self._next_scan_s:
            began_s = time.thread_time()
            try:
                self._classes = find_class_folders(self._folder)
            except OSError as error:
                raise ConfigError(f"cannot read {self._folder}: {error.strerror}: make it, or mount its disk") from None
            self._earliest_scan_s = time.monotonic() + _SCAN_PAUSE_FACTOR * (time.thread_time() - began_s)
            self._next_scan_s = max(self._earliest_scan_s, time.monotonic() + _MIN_SCAN_PAUSE_S)
        return self._classes

    def _make_class(self, name: str, known: Collection[str]) -> Path:
        classes = self._scan()
        folder = classes.find_folder(name)
        if name not in classes.folders and name not in known:
            if len(classes.folders) >= MAX_CLASSES:
                raise ConfigError(f"a data set can have at most {MAX_CLASSES} classes: use one of them")
            _check_name(name, [*classes.folders, *known])
        make_folder(folder)
        classes.folders[name] = folder
        return folder

    def _require_waiting(self, frames: Sequence[str]) -> None:
        """A frame that has just made room for a new scene may still be selected on a page. It waits again."""
        for path in (self._waiting / REPLACED_FOLDER).glob("*"):
            if path.name in frames:
                move_file(path, self._waiting / path.name)
        if missing := sorted(set(frames) - set(list_unlabelled(self._waiting))):
            raise RunStateError(f"no frame named {missing[0][:100]!r} waits: somebody else may have labelled it")

    def _require_no_tables(self) -> None:
        if tables := self._scan().listing.tables:
            raise ConfigError(f"{tables[0]} lists the examples, and would become wrong: change both on the board")

    def _find_entries(self, paths: Sequence[str]) -> list[Entry]:
        entries = self._scan().listing.entries
        for path in paths:
            if path not in entries or not entries[path].label or not (self._folder / path).exists():
                raise RunStateError(f"there is no example {path[:200]!r}: somebody else may have moved it")
        return [entries[path] for path in dict.fromkeys(paths)]

    def _list_class_folders(self, label: str) -> list[Path]:
        self._classes = None  # files that have just arrived may be in a further split
        self._require_no_tables()
        classes = self._scan()
        entries = (entry for entry in classes.listing.entries.values() if label and entry.label == label)
        folders = {self._folder / find_class_path(entry) for entry in entries}
        if label in classes.folders:
            folders.add(classes.find_top_folder(label))
        if not folders:
            raise RunStateError(f"this board has no folder {label[:100]!r}; a model keeps its classes until a new run")
        return sorted(folders)

    def _choose_target(self, entry: Entry, class_name: str) -> Path:
        """Classes often number their files alike. A prefix keeps them apart, because a name's end may be its group."""
        earlier = find_class_path(entry)
        target = self._folder / earlier.with_name(class_name) / Path(entry.path).relative_to(earlier)
        while os.path.lexists(target):
            target = target.with_name(f"moved-{target.name}")
        return target

    def _move_waiting(self, step: Step, frames: Sequence[str], folder: Path) -> None:
        self._move(step, [(self._waiting / name, folder / name) for name in dict.fromkeys(frames)])

    def _move_to_deleted(self, step: Step, paths: Sequence[Path]) -> None:
        folder = self._folder / DELETED_FOLDER / str(step.number)
        self._move(step, [(path, folder / path.relative_to(self._folder)) for path in paths])

    def _move(self, step: Step, moves: Iterable[tuple[Path, Path]]) -> None:
        try:
            for source, target in moves:
                make_folder(target.parent)
                move_file(source, target)
                step.moves.append((source, target))
                self._count(step, 1)
        finally:
            if step.moves:
                self._steps.append(step)

    def _count(self, step: Step, change: int) -> None:
        """Labels come too quickly to read a large folder after each. A correction must be seen at once."""
        if step.kind == "discard":
            return
        if step.kind == "label" and step.label and self._classes:
            self._classes.sizes[step.label] += change
            self._next_scan_s = self._earliest_scan_s
        else:
            self._classes = None
        self._on_change()


def _check_name(name: str, others: Collection[str]) -> None:
    if name == UNLABELLED_FOLDER:
        raise ConfigError(f"{name!r} is reserved for unlabelled frames: choose another name")
    check_new_class(name, others)


def _remove_empty_folders(folder: Path) -> None:
    for parent, _, _ in os.walk(folder, topdown=False):
        with contextlib.suppress(OSError):  # it has files
            Path(parent).rmdir()
