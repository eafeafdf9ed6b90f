"""Runs `neurofed` with a wrong clock: `python -m drills.chaos.skewed FILE COMMAND...`. FILE has the error."""

from __future__ import annotations

import sys
import time
from pathlib import Path

from neurofed.storage.files import write_atomically

_true_time = time.time


def set_offset(file: Path, seconds: float) -> None:
    """Set the error of the clock from now on."""
    write_atomically(file, str(seconds).encode())


def main() -> None:
    """Change the clock before any other module can use it, then run the command."""
    file = Path(sys.argv[1])
    time.time = lambda: _true_time() + float(file.read_text())
    from neurofed.cli import main as neurofed

    sys.argv[1:2] = []
    neurofed()


if __name__ == "__main__":
    main()
