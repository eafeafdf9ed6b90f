"""Find a run by its name or folder."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from neurofed.errors import CheckpointError, RunNotFoundError

if TYPE_CHECKING:
    from server.rounds.checkpoint import Checkpoint

EVENTS_FILE = "events.jsonl"


def find_event_log(out: Path, run: str) -> Path:
    """Find the event log of a run.

    Args:
        out: folder of the runs.
        run: name of a run in `out`, or the path of any run's folder.

    Raises:
        RunNotFoundError: if there is no such run; the message lists the runs in `out`.
    """
    for folder in (out / run, Path(run)):
        if run and (folder / EVENTS_FILE).is_file():
            return folder / EVENTS_FILE
    known = ", ".join(sorted(path.parent.name for path in out.glob(f"*/{EVENTS_FILE}"))) or "none"
    raise RunNotFoundError(f"no run named {run!r} in {out} (known: {known})")


def load_latest_checkpoint(folder: Path) -> Checkpoint:
    """Load the newest undamaged checkpoint of a run.

    Args:
        folder: folder of the run, which may still be running.

    Raises:
        CheckpointError: if there is none.
    """
    from server.rounds.checkpoint import CheckpointStore
    from server.rounds.lineage import Lineage

    checkpoint = CheckpointStore(folder / "checkpoints").newest()
    if checkpoint is None:
        raise CheckpointError(f"{folder} has no checkpoint yet: wait until the run has finished a round")
    if Lineage.is_untrained(checkpoint):
        raise CheckpointError(f"the last layer of the model in {folder} is untrained: wait until a round has finished")
    return checkpoint
