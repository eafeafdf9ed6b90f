"""Labels waiting frames by moving them into the folders of their classes."""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError, RunStateError
from neurofed.options.own_data import MAX_CLASSES
from neurofed.storage.files import make_folder, move_file
from workloads.data.camera.limits import KEEP_MAX_FILES, UNLABELLED_FOLDER
from workloads.data.camera.unlabelled import list_unlabelled, mark_unlabelled
from workloads.data.private.class_folders import ClassFolders, check_new_class, find_class_folders
from workloads.data.private.class_names import normalize_name
from workloads.data.private.listing import Listing

DISCARDED_FOLDER: Final = ".discarded"
_MAX_STEPS: Final = 200
_MIN_SCAN_PAUSE_S, _SCAN_PAUSE_FACTOR = 10.0, 100


@dataclass(frozen=True, slots=True)
class Step:
    """Frames that were moved together, and can be moved back. `label` is None if they were discarded."""

    number: int
    label: str | None
    folder: Path
    frames: list[str] = field(default_factory=list)


class Labeller:
    """Any thread may use it. A frame is on the disk at every moment, also if the power fails.

    Its methods raise `ConfigError` for a wrong request, `RunStateError` for an outdated one, and `StorageError`.

    Args:
        folder: the private data.
        on_change: called after examples were added or taken back.
    """

    def __init__(self, folder: Path, on_change: Callable[[], object]) -> None:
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

    def get_last_step(self) -> Step | None:
        """The step that `undo` would take back."""
        with self._lock:
            return self._steps[-1] if self._steps else None

    def count_examples(self) -> dict[str, int]:
        """The number of examples of each class, also of empty ones."""
        with self._lock:
            classes = self._scan()
            return {name: classes.sizes[name] for name in (*classes.folders, *classes.sizes)}

    def list_examples(self) -> Listing:
        """The examples. For a large folder, the listing lags behind the labels."""
        with self._lock:
            return self._scan().listing

    def add_class(self, name: str, known: Collection[str] = ()) -> str:
        """Make the folder of a class, and return its name. `known` are the classes of the model."""
        with self._lock:
            self._make_class(name := normalize_name(name.strip()), known)
        return name

    def label(self, frames: Sequence[str], label: str, known: Collection[str] = ()) -> None:
        """Move waiting frames into a class, which is added if it is new. `known` are the classes of the model."""
        with self._lock:
            self._require_waiting(frames)
            label = normalize_name(label)
            self._move(frames, label, self._make_class(label, known))

    def discard(self, frames: Sequence[str]) -> None:
        """Move waiting frames aside. Frames that were discarded before are deleted, except for the last ones."""
        with self._lock:
            self._require_waiting(frames)
            make_folder(folder := self._waiting / DISCARDED_FOLDER)
            self._move(frames, None, folder)
            with contextlib.suppress(OSError):
                for path in sorted(folder.iterdir(), key=lambda path: path.stat().st_ctime_ns)[:-KEEP_MAX_FILES]:
                    if path.name not in frames:
                        path.unlink()

    def undo(self, number: int) -> None:
        """Let the frames of the last step wait again. Its `number` shows that nobody has labelled since."""
        with self._lock:
            if not self._steps or (step := self._steps[-1]).number != number:
                raise RunStateError("this is no longer the last step, so it was not undone")
            mark_unlabelled(self._waiting)
            present = [name for name in step.frames if (step.folder / name).exists()]
            for name in present:
                move_file(step.folder / name, self._waiting / name)
                self._count(step.label, -1)
            self._steps.pop()
            if missing := len(step.frames) - len(present):
                raise RunStateError(f"{missing} of these frames are no longer in {step.folder}, and cannot come back")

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
            if name == UNLABELLED_FOLDER:
                raise ConfigError(f"{name!r} is the folder of the waiting frames: choose another name")
            if len(classes.folders) >= MAX_CLASSES:
                raise ConfigError(f"a data set can have at most {MAX_CLASSES} classes: use one of them")
            check_new_class(name, [*classes.folders, *known])
        for parent in (*reversed(folder.parents), folder):  # each must be on the disk before a frame is in it
            make_folder(parent)
        classes.folders[name] = folder
        return folder

    def _require_waiting(self, frames: Sequence[str]) -> None:
        if missing := sorted(set(frames) - set(list_unlabelled(self._waiting))):
            raise RunStateError(f"no frame named {missing[0][:100]!r} waits: somebody else may have labelled it")

    def _move(self, frames: Sequence[str], label: str | None, folder: Path) -> None:
        step = Step(next(self._numbers), label, folder)
        try:
            for name in dict.fromkeys(frames):
                move_file(self._waiting / name, folder / name)
                step.frames.append(name)
                self._count(label, 1)
        finally:
            if step.frames:
                self._steps.append(step)

    def _count(self, label: str | None, change: int) -> None:
        if label is not None and self._classes:
            self._classes.sizes[label] += change
            self._next_scan_s = self._earliest_scan_s
            self._on_change()
