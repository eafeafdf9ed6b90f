"""How this process was started. Advice depends on it: a container has no command line to change."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

_DEPLOYMENTS: Final = ("compose", "kubernetes", "board")


def read_deployment() -> str:
    """`compose`, `kubernetes` or `board`, as the files in `deploy` set it. Otherwise `manual`."""
    if Path(sys.prefix, "extras.txt").is_file():  # of deploy/edge/install.sh: a board's shell lacks the variable
        return "board"
    name = os.environ.get("NEUROFED_DEPLOYMENT", "")
    return name if name in _DEPLOYMENTS else "manual"
