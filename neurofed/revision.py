"""Version and commit of the running source."""

from __future__ import annotations

import functools
import subprocess
from importlib.metadata import PackageNotFoundError
from importlib.metadata import version as installed_version
from pathlib import Path

from neurofed.version import __version__


@functools.cache
def version() -> str:
    """The version with its commit, such as `0.3.0+g0a1b2c3d4e5f`. A build without git has no commit."""
    if found := _read_checkout_commit():
        return f"{__version__}+g{found}"
    try:
        return installed_version("neurofed")  # hatch_build.py has put the commit there
    except PackageNotFoundError:
        return __version__


@functools.cache
def commit() -> str:
    """The commit of this package; empty if it is unknown."""
    return version().partition("+g")[2]


def _read_checkout_commit() -> str:
    root = Path(__file__).resolve().parent.parent
    if not (root / ".git").exists():
        return ""
    try:
        done = subprocess.run(
            ["git", "-C", str(root), "rev-parse", "--short=12", "HEAD"],
            capture_output=True,
            text=True,
            check=True,
            timeout=5,
        )
    except (OSError, subprocess.SubprocessError):
        return ""
    return done.stdout.strip()
