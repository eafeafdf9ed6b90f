"""Folders of the user, who may have no home folder, for example in a container."""

from __future__ import annotations

import os
from pathlib import Path

from neurofed.errors import ConfigError


def expand_home(path: str | Path) -> Path:
    """Replace `~` in a path by the home folder.

    Raises:
        ConfigError: if there is no home folder.
    """
    try:
        return Path(path).expanduser()
    except RuntimeError:
        raise ConfigError(
            f"cannot expand {str(path)!r} without a home folder: set HOME, or use the full path"
        ) from None


def state_home() -> Path:
    """The user's folder for the state of programs: $XDG_STATE_HOME, or ~/.local/state.

    Raises:
        ConfigError: if there is neither.
    """
    if base := os.environ.get("XDG_STATE_HOME"):
        return Path(base)
    try:
        return Path.home() / ".local" / "state"
    except RuntimeError:
        raise ConfigError(
            "there is no home folder for the worker's state: use --state-dir, or set XDG_STATE_HOME"
        ) from None
