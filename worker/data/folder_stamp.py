"""Tells cheaply whether a folder of data has changed."""

from __future__ import annotations

import contextlib
from pathlib import Path

from workloads.data.camera.limits import UNLABELLED_FOLDER
from workloads.data.camera.unlabelled import list_unlabelled
from workloads.data.private.file_digest import read_file_version
from workloads.data.private.labels.table_names import is_table
from workloads.data.private.reading_options import OPTIONS_FILE
from workloads.data.private.walk import walk_folder


def read_stamp(folder: Path) -> int:
    """A number that changes with the paths in a folder, and with its tables and options. No file is opened."""
    with contextlib.suppress(OSError):
        tree = walk_folder(folder)
        tables = [read_file_version(folder / path) for path in tree.files if is_table(path) or path == OPTIONS_FILE]
        waiting = len(list_unlabelled(folder / UNLABELLED_FOLDER))
        return hash((*tree.files, *sorted(tree.left_out), *tables, waiting))
    return 0
