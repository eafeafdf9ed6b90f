"""Times whole commands, also with empty caches."""

from __future__ import annotations

import os
import resource
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any


def empty_caches(folder: Path) -> dict[str, str]:
    """An environment whose caches and state are in a new folder."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    return os.environ | dict.fromkeys(
        ("NEUROFED_EXAMPLE_CACHE", "NEUROFED_FROZEN_CACHE", "XDG_STATE_HOME"), str(folder)
    )


def time_command(command: Sequence[Any], **options: Any) -> float:
    """The CPU seconds of a command and its children. The options are those of `subprocess.run`."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, check=True, **{"stdout": subprocess.DEVNULL, **options})
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
