"""The folders of new runs, and those of the user, who may have no home folder, for example in a container."""

from __future__ import annotations

import os
import time
from pathlib import Path

from neurofed.errors import ConfigError
from neurofed.storage.files import convert_write_errors, make_folder, sync_folder
from neurofed.storage.modes import get_private_mode, to_folder_mode
from neurofed.storage.run_folder import BASELINES_FOLDER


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


def reserve_run_id(out: Path) -> str:
    """Make the folder of a new run, and return its name.

    The new folder reserves the name, so that processes that start in the same second get different names.

    Args:
        out: folder of the runs.

    Raises:
        StorageError: if the folder cannot be created.
    """
    make_folder(out)
    stamp = time.strftime("%Y%m%d-%H%M%S")
    name, copy_number = stamp, 1
    while not _try_make_folder(out / name):
        copy_number += 1
        name = f"{stamp}-{copy_number}"
    return name


def _try_make_folder(folder: Path) -> bool:
    """Make a folder; False if the name exists already."""
    with convert_write_errors(folder):
        try:
            folder.mkdir(to_folder_mode(get_private_mode()))
        except FileExistsError:
            return False
        sync_folder(folder.parent)
    return True


def request_baselines(run_folder: Path) -> None:
    """Record that a run needs baselines, so that it still gets them when it is resumed."""
    make_folder(run_folder / BASELINES_FOLDER)


def has_pending_baselines(run_folder: Path) -> bool:
    """Whether a run's baselines were requested and are not complete."""
    return (run_folder / BASELINES_FOLDER).is_dir()
