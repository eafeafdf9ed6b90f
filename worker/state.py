"""Stores the data that a worker needs in later rounds, such as the residuals of error feedback.

Each state belongs to a run, a name and a round. The files are:

STATE/RUN/NAME/round-000012.safetensors     the state after round 12, see `neurofed.storage.state_file`
STATE/RUN/begun                             when the run was submitted, in seconds since 1970

The aggregator or the worker may crash after the state was written, but before the round's checkpoint was. Then the task
is repeated, and must give the same bits. So the store keeps the states of several rounds, and a task of round r always
starts from the newest state before r. If the aggregator did not accept the last updates, it names an earlier round.

Only the aggregator knows whether a run can continue. So the states of a run stay until it says that the run has ended.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import shutil
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from neurofed.errors import ConfigError, DataError
from neurofed.options.spec import require_run_id
from neurofed.storage import state_file
from neurofed.storage.files import (
    convert_write_errors,
    make_folder,
    make_private_folder,
    remove_temporaries,
    write_atomically,
)
from neurofed.storage.folders import state_home
from neurofed.storage.state_file import Array
from neurofed.v1.fleet_pb2 import EndedRuns

KEEP_ROUNDS = 4
"""Number of rounds kept of each state. The aggregator may resume from its oldest checkpoint, so this is one more than
its number of checkpoints."""
KEEP_RUNS = 16
"""Number of completed runs whose states are kept. A run that starts from one of them needs to know its examples."""
FLOWER_RUN_PREFIX = "flower-"
"""Begins the name of a run on Flower's engines."""
_BEGUN_FILE = "begun"
"""File with the time at which the run was submitted."""
_STATE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")
_ROUND_FILE = re.compile(r"round-(\d{6,})\.safetensors")
_LOG = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class State:
    """The state after a round.

    Attributes:
        round_number: the round.
        arrays: tensors by name.
        facts: other values that JSON can hold, such as the state of a random generator.
    """

    round_number: int
    arrays: Mapping[str, Array] = field(default_factory=dict)
    facts: Mapping[str, Any] = field(default_factory=dict)


def default_folder(worker: str) -> Path:
    """The default folder for a worker's state.

    Raises:
        ConfigError: if the user has no home folder.
    """
    return state_home() / "neurofed" / worker


class StateStore:
    """The states of one worker. Each worker needs its own folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def begin(self, run_id: str, begun_unix_s: float) -> None:
        """Delete the states of an earlier run with the same name.

        Args:
            run_id: the run.
            begun_unix_s: when the run was submitted, in seconds since 1970. 0 means unknown: nothing is deleted.

        Raises:
            ConfigError: if `run_id` is not a valid folder name.
            StorageError: if the disk is full or cannot be written.
        """
        now, known = repr(begun_unix_s), self._read_begun(run_id)
        if begun_unix_s and known != now:
            if not now.startswith(known):  # else the file is missing or cut off
                self.forget(run_id)
            write_atomically(self.folder / run_id / _BEGUN_FILE, now.encode())

    def is_of_run(self, run_id: str, begun_unix_s: float) -> bool:
        """False if the states with this name are those of another run."""
        return not begun_unix_s or repr(begun_unix_s).startswith(self._read_begun(run_id))

    def _read_begun(self, run_id: str) -> str:
        path = self.folder / require_run_id(run_id) / _BEGUN_FILE
        return path.read_text(errors="replace").rstrip("\0") if path.exists() else ""

    def list_rounds(self, run_id: str, name: str) -> list[int]:
        """The rounds that have a file of this state, the newest first. The files may be damaged."""
        return [round_number for round_number, _ in _list_newest_first(self._get_folder(run_id, name))]

    def find_file(self, run_id: str, prefix: str, round_number: int) -> Path | None:
        """The file of a round's state whose name begins so, for another process. Unlike `load`, it deletes nothing."""
        folders = sorted((self.folder / require_run_id(run_id)).glob(f"{prefix}-*/"))
        files = (path for folder in folders for saved, path in _list_newest_first(folder) if saved == round_number)
        return next(files, None)

    def load(self, run_id: str, name: str, before_round: int) -> State | None:
        """Read the newest undamaged state of a round before `before_round`; None if there is none.

        Raises:
            ConfigError: if `run_id` or `name` is not a valid folder name.
        """
        folder = self._get_folder(run_id, name)
        remove_temporaries(folder)
        for round_number, path in _list_newest_first(folder):
            if round_number < before_round:
                try:
                    arrays, facts = state_file.read(path)
                    return State(round_number, arrays, facts)
                except DataError as error:
                    _LOG.warning("state %r of run %s is skipped: %s", name, run_id, error)
        return None

    def save(self, run_id: str, name: str, state: State, follows: int | None = None) -> None:
        """Write a state, and delete the states of later rounds.

        If there are later rounds, the aggregator has lost their models, and repeats them.

        Args:
            run_id: the run.
            name: what the state is.
            state: the state after a round.
            follows: the round whose state this one started from. The states in between are deleted, because their
                updates were not accepted. None means the round before.

        Raises:
            ConfigError: if `run_id` or `name` is not a valid folder name.
            StorageError: if the disk is full or cannot be written. The earlier states stay.
        """
        folder = self._get_folder(run_id, name)
        make_private_folder(self.folder)
        make_folder(folder)
        with convert_write_errors(folder):
            self._mark_newest(folder.parent)
        state_file.write(folder / f"round-{state.round_number:06d}.safetensors", state.arrays, state.facts)
        newest_valid = state.round_number if follows is None else follows
        files = _list_newest_first(folder)
        valid = [path for saved, path in files if saved == state.round_number or saved <= newest_valid]
        for path in {path for _, path in files}.difference(valid[:KEEP_ROUNDS]):
            path.unlink(missing_ok=True)

    def free_ended(self, ended: EndedRuns) -> None:
        """Delete the states of deleted runs, and of all but the newest other runs that have ended."""
        stored = {path.parent.name for path in self.folder.glob(f"*/{_BEGUN_FILE}")}
        completed = []
        for run in (run for run in ended.runs if run.run_id in stored):
            with contextlib.suppress(OSError, ConfigError):
                if self._read_begun(run.run_id) != repr(run.begun_unix_s):
                    continue  # it is another run with this name
                if run.is_deleted:
                    self.forget(run.run_id)
                else:
                    completed.append(self.folder / run.run_id)
        self._forget_oldest(completed)

    def free_flower_runs(self, current: str) -> None:
        """Keep the newest runs on Flower's engines. These tell a node of no end, and continue no run."""
        self._forget_oldest(run for run in self.folder.glob(f"{FLOWER_RUN_PREFIX}*/") if run.name != current)

    def _mark_newest(self, run: Path) -> None:
        """`_forget_oldest` sorts the runs by the times of their folders, and the clock may have been set back."""
        used_s = time.time()
        with contextlib.suppress(FileNotFoundError):  # another run is being freed
            used_s = max([used_s, *(other.stat().st_mtime + 1 for other in self.folder.glob("*/") if other != run)])
        os.utime(run, (used_s, used_s))

    def _forget_oldest(self, runs: Iterable[Path]) -> None:
        with contextlib.suppress(OSError):  # a task is replacing one of them
            for run in sorted(runs, key=lambda run: (run.stat().st_mtime, run.name), reverse=True)[KEEP_RUNS:]:
                shutil.rmtree(run, ignore_errors=True)

    def forget(self, run_id: str) -> None:
        """Delete all states of a run."""
        shutil.rmtree(self.folder / require_run_id(run_id), ignore_errors=True)

    def _get_folder(self, run_id: str, name: str) -> Path:
        if not _STATE_NAME.fullmatch(name):
            raise ConfigError(f"state: expected a name of 1 to 100 letters, digits, '.', '_' or '-', got {name!r}")
        return self.folder / require_run_id(run_id) / name


def _list_newest_first(folder: Path) -> list[tuple[int, Path]]:
    found = [(int(m[1]), path) for path in folder.glob("round-*") if (m := _ROUND_FILE.fullmatch(path.name))]
    return sorted(found, reverse=True)
