"""The deployed model of each data name, as `runs/in-use.json` stores it.

Nothing else records what an operator has chosen. So the file has a copy, which stands in if it is missing or damaged.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from neurofed.errors import ConfigError, DataError
from neurofed.options.spec import require_run_id
from neurofed.storage.files import convert_write_errors, write_atomically
from neurofed.storage.text_files import read_json
from neurofed.v1.control_pb2 import RunEntry
from neurofed.v1.monitor_pb2 import Snapshot

IN_USE_FILE: Final = "in-use.json"
COPY_FILE: Final = f".{IN_USE_FILE}.copy"
DAMAGED_FILE: Final = f"{IN_USE_FILE}.damaged"
"""The file after an aggregator has found it damaged, and without a copy."""
_VERSION: Final = 1


@dataclass(frozen=True, slots=True)
class RunModel:
    """A model of a run.

    Attributes:
        run_id: the run.
        begun_unix_s: when the run was submitted. It distinguishes runs with the same name.
        round_number: the round that made the model.
    """

    run_id: str
    begun_unix_s: float
    round_number: int

    def is_of(self, run: Snapshot | RunEntry) -> bool:
        """Whether a run has made this model."""
        return (self.run_id, self.begun_unix_s) == (run.run_id, run.started_unix_s)


@dataclass(frozen=True, slots=True)
class DataChoice:
    """The choice for one data name.

    Attributes:
        followed: the newest model of the run that the boards follow.
        chosen_unix_s: when the user chose that run; 0 if it has taken over by itself.
        pinned: the model that the boards keep instead.
        runs: the last runs that have trained on the data, oldest first.
        chosen_after: the run that was submitted last before the user chose. Unlike the time, it needs no correct clock.
    """

    followed: RunModel
    chosen_unix_s: float = 0.0
    pinned: RunModel | None = None
    runs: tuple[str, ...] = ()
    chosen_after: str = ""

    @property
    def model(self) -> RunModel:
        """The model in use."""
        return self.pinned or self.followed


def read_choices(runs: Path) -> dict[str, DataChoice] | None:
    """The stored choices by data name. None if no aggregator has stored any.

    Raises:
        DataError: if neither the file nor its copy can be read.
    """
    errors = []
    for path in filter(Path.exists, (runs / IN_USE_FILE, runs / COPY_FILE)):
        try:
            stored = read_json(path)
            if stored["version"] != _VERSION:
                raise ValueError(f"its version is {stored['version']!r}")
            return {str(row["data"]): _parse_choice(row) for row in stored["choices"]}
        except (ConfigError, KeyError, TypeError, ValueError) as error:
            errors.append(f"cannot read {path} ({error})")
    if errors:
        raise DataError(errors[0])
    return None


def write_choices(runs: Path, choices: Mapping[str, DataChoice]) -> None:
    """Store the choices.

    Raises:
        StorageError: if they cannot be written. `read_choices` then returns the earlier ones.
    """
    rows = [{"data": data, **asdict(choice)} for data, choice in choices.items()]
    content = json.dumps({"version": _VERSION, "choices": rows}, indent=1).encode()
    for name in (COPY_FILE, IN_USE_FILE):
        write_atomically(runs / name, content)


def set_aside_choices(runs: Path) -> None:
    """Rename the file that `read_choices` could not read. No run can be deleted while it is there.

    Raises:
        StorageError: if it cannot be renamed.
    """
    path = runs / IN_USE_FILE if (runs / IN_USE_FILE).exists() else runs / COPY_FILE
    with convert_write_errors(path):
        path.replace(runs / DAMAGED_FILE)


def read_round_in_use(runs: Path, run: Snapshot) -> int | None:
    """The round of a run's model that the boards predict with.

    It is -1 if they have another run's model. None means the run's current model, also if there is no choice.
    """
    try:
        choice = (read_choices(runs) or {})[run.spec.data]
    except (DataError, KeyError):
        return None
    if not choice.model.is_of(run):
        return -1
    return choice.pinned.round_number if choice.pinned else None


def _parse_choice(row: dict[str, Any]) -> DataChoice:
    def parse_model(model: dict[str, Any]) -> RunModel:
        return RunModel(require_run_id(model["run_id"]), float(model["begun_unix_s"]), int(model["round_number"]))

    followed, pinned = parse_model(row["followed"]), parse_model(row["pinned"]) if row["pinned"] else None
    runs = tuple(map(require_run_id, row["runs"]))
    return DataChoice(followed, float(row["chosen_unix_s"]), pinned, runs, str(row.get("chosen_after", "")))
