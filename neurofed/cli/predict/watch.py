"""Waits for files in a folder, and for new models of a run."""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from neurofed.api.predicting import list_files, load_model
from neurofed.api.run_folder import find_model, load_latest_checkpoint
from neurofed.errors import CheckpointError, RunNotFoundError
from neurofed.storage.run_folder import EVENTS_FILE

if TYPE_CHECKING:
    from server.rounds.checkpoint import Checkpoint
    from workloads.prediction.predictor import Predictor

POLL_INTERVAL_S: Final = 1.0
"""Time between two looks at the folder. A file is complete if it has not changed meanwhile."""

_SETTLE_S: Final = 0.1
"""A file that is replaced again and again is complete if it does not grow for this time."""
_FILES_PER_LOOK: Final = 500
"""In a folder with n times as many files, only every n-th look reads all of them."""
_ACTIVE_LOOKS: Final = 60
"""Each look reads the files that have changed within this number of looks."""


class FileVersion(NamedTuple):
    """What changes when a file is written or replaced."""

    size_bytes: int
    changed_ns: int
    inode: int


FileVersions: TypeAlias = Mapping[Path, FileVersion]


def watch_files(folder: Path, known: FileVersions, *, wait: Callable[[float], object] = time.sleep) -> Iterator[Path]:
    """The files that are new or have changed, each when it is complete. This has no end.

    Args:
        folder: where they arrive, also in subfolders.
        known: files that are there already.
        wait: waits for so many seconds.
    """
    done, seen = dict(known), dict(known)
    folders: FileVersions = {}
    changed_at: dict[Path, int] = {}
    next_listing = 0
    for look in itertools.count():
        wait(POLL_INTERVAL_S)
        changed_at = {file: at for file, at in changed_at.items() if look - at < _ACTIVE_LOOKS}
        files = list(changed_at)
        if look >= next_listing or _read_versions(folders) != folders:  # a new file changes its folder
            folders = _read_versions(Path(place) for place, _, _ in os.walk(folder))
            files = list_files(folder)
            next_listing = look + len(files) // _FILES_PER_LOOK
        complete, replaced = [], {}
        for file, version in read_file_versions(files).items():
            before, seen[file] = seen.get(file), version
            if version == before != done.get(file):
                complete.append(file)
            elif version != before:
                if before and changed_at.get(file) == look - 1 and not _has_grown(before, version):
                    replaced[file] = version
                changed_at[file] = look
        if replaced:
            wait(_SETTLE_S)
            later = read_file_versions(replaced).items()
            complete += [file for file, now in later if now == replaced[file] or now.inode != replaced[file].inode]
        for file in complete:
            done[file] = seen[file]
            yield file


def _has_grown(before: FileVersion, after: FileVersion) -> bool:
    return after.inode == before.inode and after.size_bytes > before.size_bytes


def read_file_versions(files: Iterable[Path]) -> FileVersions:
    """The version of each file, without empty files and those that have just disappeared."""
    return {file: version for file, version in _read_versions(files).items() if version.size_bytes}


def _read_versions(paths: Iterable[Path]) -> FileVersions:
    versions = {}
    for path in paths:
        with suppress(OSError):
            status = path.stat()
            versions[path] = FileVersion(status.st_size, status.st_mtime_ns, status.st_ino)
    return versions


class RunFollower:
    """Loads the newest model of a run that may still be training.

    Args:
        predictor: has a model of the run.
        run: the run, as in `--run`. With `RUN@best`, the model changes too.
        out: folder of the runs.

    Attributes:
        predictor: has the newest model that could be read. It is replaced if the run has other classes or code.
    """

    def __init__(self, predictor: Predictor, run: str, out: Path) -> None:
        self.predictor, self._run, self._out = predictor, run, out
        self._folder, self._choice = find_model(out, run)
        self._loaded_round: int | None = None
        self._seen_log: FileVersions | None = None
        self._code_digest = ""

    def reload(self) -> int | None:
        """Load the model if it has changed. Returns its round; None if this has not loaded any."""
        log = read_file_versions([self._folder / EVENTS_FILE])
        if self._choice is None or log != self._seen_log:  # a choice needs the log, which can be long
            with suppress(CheckpointError, RunNotFoundError):
                newest, self._seen_log = load_latest_checkpoint(self._folder, self._choice), log
                if newest.model_round != self._loaded_round:
                    self._loaded_round = self._load(newest)
        return self._loaded_round

    def reload_before_each(self, files: Iterable[Path]) -> Iterator[Path]:
        """The same files, with a `reload` before each."""
        for file in files:
            self.reload()
            yield file

    def _load(self, checkpoint: Checkpoint) -> int:
        shapes = {name: tuple(tensor.shape) for name, tensor in self.predictor.trained.state_dict().items()}
        fits = shapes == {name: array.shape for name, array in checkpoint.model.items()}
        if fits and checkpoint.code_digest == self._code_digest:
            self.predictor.load_weights(checkpoint.model)
            return checkpoint.model_round
        model = load_model(self._run, "", self._out)
        rebuilt = model.predictor()
        rebuilt.chip, self.predictor = self.predictor.chip, rebuilt
        self._code_digest = checkpoint.code_digest
        return model.round_number
