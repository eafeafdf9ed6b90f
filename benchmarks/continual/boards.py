"""Workers with folders of digits, which answer predictions."""

from __future__ import annotations

import os

from benchmarks.support.fleet.processes import Child, Fleet


def board(fleet: Fleet, number: int) -> Child:
    """Start the worker for the folder `parts/worker-N`."""
    name = f"worker-{number}"
    own = ["--data", f"camera={fleet.folder / 'parts' / name}", "--state-dir", str(fleet.folder / "state" / name)]
    command = ["neurofed", "worker", "join", fleet.address, "--name", name, "--serve", "0", *own]
    return Child(command, fleet.folder / f"{name}.log", os.environ)
