"""Workers with folders of digits, which answer predictions."""

from __future__ import annotations

import os

from support.testbed.processes import ChildProcess, Fleet


def start_board(fleet: Fleet, index: int) -> ChildProcess:
    """Start the worker for the folder `parts/worker-N`."""
    name = f"worker-{index}"
    own = ["--data", f"camera={fleet.folder / 'parts' / name}", "--state-dir", str(fleet.folder / "state" / name)]
    command = ["neurofed", "worker", "join", fleet.address, "--name", name, "--serve", "0", *own]
    return ChildProcess(command, fleet.folder / f"{name}.log", os.environ)
