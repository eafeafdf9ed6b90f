"""Remembers the classes that were renamed in a folder, so that a run and its model keep them."""

from __future__ import annotations

import functools
import json
import logging
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

from neuro_engine.nesting import parse_json
from neurofed.storage.files import write_atomically

RENAMES_FILE: Final = ".neurofed-renames.json"
_LOG = logging.getLogger(__name__)


def record_rename(folder: Path, old: str, new: str) -> None:
    """Add a rename. One that takes back the last removes that. Raises `StorageError` if it cannot be written."""
    renames = read_renames(folder)
    renames = renames[:-1] if renames[-1:] == [(new, old)] else [*renames, (old, new)]
    if renames:
        write_atomically(folder / RENAMES_FILE, json.dumps(renames).encode())
    else:
        (folder / RENAMES_FILE).unlink(missing_ok=True)


def apply_renames(folder: Path, classes: Sequence[str]) -> tuple[str, ...]:
    """The names that a model's classes have in a folder today, in their order."""
    return follow_renames(classes, read_renames(folder), functools.partial(_has_class, folder))


def follow_renames(
    classes: Sequence[str], renames: Iterable[tuple[str, str]], has_class: Callable[[str], bool]
) -> tuple[str, ...]:
    """The names of a model's classes after some renames, each an old and a new name.

    A class keeps its name if the model also has the new one, or if no folder has that. Names that were only swapped
    stay too: the model may be newer than the swap.
    """
    names = list(classes)
    for old, new in renames:
        if old in names and new not in names:
            names[names.index(old)] = new
    today = tuple(new if new == old or has_class(new) else old for old, new in zip(classes, names, strict=True))
    return tuple(classes) if set(today) <= set(classes) or len(set(today)) < len(today) else today


def _has_class(folder: Path, name: str) -> bool:
    """Its folder may be below those of a split, such as `set/train`."""
    parents = (folder, *folder.glob("[!.]*/"))
    if any((parent / name).is_dir() for parent in parents):
        return True
    return any((parent / name).is_dir() for parent in folder.glob("[!.]*/[!.]*/"))


def read_renames(folder: Path) -> list[tuple[str, str]]:
    """The old and the new name of each rename in a folder, the oldest first."""
    try:
        return [(str(old), str(new)) for old, new in parse_json((folder / RENAMES_FILE).read_bytes())]
    except FileNotFoundError:
        return []
    except (OSError, ValueError, TypeError) as error:
        _LOG.warning("%s cannot be read, so models keep their old class names: %s", folder / RENAMES_FILE, error)
        return []
