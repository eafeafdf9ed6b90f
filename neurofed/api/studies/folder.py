"""The folder of a study, `runs/NAME.study`. Its runs lie beside it, as `runs/NAME-LABEL`.

study.json      the options of each run, and whether it is done
logs/           the output of the runs that have trained in other processes
"""

from __future__ import annotations

import fcntl
import itertools
import json
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final, TypeAlias

from neuro_engine.nesting import parse_json
from neurofed.errors import DataError, RunStateError
from neurofed.options import spec
from neurofed.storage.files import make_folder, make_private_folder, write_atomically
from neurofed.storage.run_folder import EVENTS_FILE

SUFFIX: Final = ".study"
STUDY_FILE: Final = "study.json"
_LOCK_WAIT_S: Final = 5.0
"""The processes of a killed study need a moment to end."""

OptionsByRun: TypeAlias = Mapping[str, Mapping[str, Any]]
"""For the label of each run, the options that decide its result, as data for JSON."""


@dataclass(slots=True)
class StudyRecord:
    """The content of `study.json`.

    Attributes:
        is_named: whether the user has chosen the study's name.
        labels: the runs of the newest command, in its order.
        options: those of all runs that the study has ever had, by label.
        done: the labels of the runs that are complete.
    """

    is_named: bool = True
    labels: list[str] = field(default_factory=list)
    options: dict[str, Mapping[str, Any]] = field(default_factory=dict)
    done: list[str] = field(default_factory=list)


class StudyFolder:
    """The folder of the study `name` in the folder of runs `out`. It need not exist yet.

    Raises:
        DataError: if its record is damaged.
    """

    def __init__(self, out: Path, name: str) -> None:
        self.out, self.name, self.path = out, name, out / f"{name}{SUFFIX}"
        self.record = self._read()

    def name_run(self, label: str) -> str:
        """The name of one of its runs."""
        return f"{self.name}-{label}"

    def list_runs(self) -> list[Path]:
        """The folders of the runs that have begun."""
        return [self.out / self.name_run(label) for label in self.record.labels if self.has_begun(label)]

    def has_begun(self, label: str) -> bool:
        """Whether a run has an event log."""
        return (self.out / self.name_run(label) / EVENTS_FILE).exists()

    def is_done(self, label: str) -> bool:
        """Whether a run is complete, and has not been deleted since."""
        return label in self.record.done and self.has_begun(label)

    def require_same_runs(self, options: OptionsByRun) -> None:
        """Raise `RunStateError` if a run of one of these names exists, and was started with other options."""
        for label, wanted in options.items():
            name = spec.require_run_id(self.name_run(label))
            if not self.has_begun(label):
                continue
            if (stored := self.record.options.get(label)) is None:
                raise RunStateError(f"the run {name!r} already exists in {self.out}: give the study another name")
            for key in sorted(stored.keys() | wanted.keys()):
                if stored.get(key) != wanted.get(key):
                    was, now = (str(side.get(key, "the default")) for side in (stored, wanted))
                    raise RunStateError(
                        f"the run {name!r} already exists in {self.out}, but its {key} was {was:.80}, not {now:.80}: "
                        "give the study another name, or delete its runs"
                    )

    @contextmanager
    def open(self, options: OptionsByRun, *, is_named: bool) -> Iterator[int]:
        """Context manager: this process conducts the study. The result is the descriptor that holds its lock.

        Raises:
            RunStateError: if another process conducts it, or as for `require_same_runs`.
        """
        make_folder(self.out)
        make_private_folder(self.path)
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            self._lock(descriptor)
            self.record = record = self._read()
            self.require_same_runs(options)
            record.is_named, record.labels = is_named, list(options)
            record.options |= options
            record.done = list(filter(self.has_begun, record.done))
            self._write()
            yield descriptor
        finally:
            os.close(descriptor)

    def mark_done(self, label: str) -> None:
        """Record that a run is complete."""
        self.record.done.append(label)
        self._write()

    def _lock(self, descriptor: int) -> None:
        end_s = time.monotonic() + _LOCK_WAIT_S
        while time.monotonic() < end_s:
            with suppress(BlockingIOError):
                return fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            time.sleep(0.1)
        raise RunStateError(f"another process is training the study {self.name!r}: wait for it, or use another name")

    def _read(self) -> StudyRecord:
        try:
            return StudyRecord(**parse_json((self.path / STUDY_FILE).read_bytes()))
        except (FileNotFoundError, NotADirectoryError):
            return StudyRecord()
        except (OSError, ValueError, TypeError) as error:
            raise DataError(f"cannot read {self.path / STUDY_FILE}: {error}") from None

    def _write(self) -> None:
        write_atomically(self.path / STUDY_FILE, (json.dumps(asdict(self.record), indent=1) + "\n").encode())


def choose_folder(out: Path, name: str, options: OptionsByRun) -> StudyFolder:
    """The study of this name. Without a name, it is an unfinished one of the same options, or else a new one."""
    if name:
        return StudyFolder(out, name)
    for path in sorted(out.glob(f"*{SUFFIX}/{STUDY_FILE}"), reverse=True):
        with suppress(DataError):  # it is of another study
            study = StudyFolder(out, path.parent.stem)
            record = study.record
            if not record.is_named and record.options == options and len(record.done) < len(options):
                return study
    stamp = time.strftime("%Y%m%d-%H%M%S")
    names = itertools.chain([stamp], (f"{stamp}-{number}" for number in itertools.count(2)))
    return StudyFolder(out, next(one for one in names if not (out / f"{one}{SUFFIX}").exists()))


def find_study(out: Path, name: str) -> StudyFolder | None:
    """The study that a folder's path or a name in `out` means. A run of that name comes first."""
    with suppress(PermissionError):  # the search for a run reports it
        if any((folder / EVENTS_FILE).is_file() for folder in (out / name, Path(name))):
            return None
        for path in (out / f"{name}{SUFFIX}", out / name, Path(name)):
            if path.suffix == SUFFIX and (path / STUDY_FILE).is_file():
                return StudyFolder(path.parent, path.stem)
    return None
