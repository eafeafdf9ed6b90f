"""Find a run by its name or folder."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from neurofed.errors import RunNotFoundError
from neurofed.options.model_choice import ModelChoice, split_model_choice
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings

if TYPE_CHECKING:
    from server.rounds.checkpoint import Checkpoint
    from server.stored_run import StoredRun


def find_event_log(out: Path, run: str) -> Path:
    """Find the event log of a run.

    Args:
        out: folder of the runs.
        run: name of a run in `out`, or the path of any run's folder.

    Raises:
        RunNotFoundError: if there is no such run; the message lists the runs in `out`.
    """
    for folder in (out / run, Path(run)):
        try:
            if run and (folder / EVENTS_FILE).is_file():
                return folder / EVENTS_FILE
        except PermissionError:
            raise RunNotFoundError(f"{folder} is private to another user: run the command as its owner") from None
    raise RunNotFoundError(f"no run named {run!r} in {out} (known: {', '.join(sorted(list_runs(out))) or 'none'})")


def list_runs(out: Path) -> list[str]:
    """The names of the runs in a folder. The one that has changed last comes first."""
    logs = [path for path in out.glob(f"*/{EVENTS_FILE}") if path.is_file()]
    return [path.parent.name for path in sorted(logs, key=lambda path: (path.stat().st_mtime, path), reverse=True)]


def find_model(out: Path, run: str) -> tuple[Path, ModelChoice]:
    """The folder of a run, and the model that `RUN`, `RUN@best` or `RUN@ROUND` names. See `find_event_log`."""
    is_folder = any((folder / EVENTS_FILE).is_file() for folder in (out / run, Path(run)))  # its name may have an @
    name, choice = (run, None) if is_folder else split_model_choice(run)
    return find_event_log(out, name).parent, choice


def open_stored_run(folder: Path) -> StoredRun:
    """The models of a run. This imports the aggregator's packages, which commands that only read events do not need."""
    import_siblings(*SIBLING_PACKAGES)
    from server.stored_run import StoredRun

    return StoredRun(folder)


def load_latest_checkpoint(folder: Path, choice: ModelChoice = None) -> Checkpoint:
    """The newest checkpoint of a run with the chosen model. Raises `CheckpointError` if there is none."""
    return open_stored_run(folder).load_checkpoint(choice)
