"""The training examples of several workers as one data set, for a baseline on one machine."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from workloads.data.private.examples import DecodeCache, OwnData
from workloads.data.private.held_out import Example, add_partner


class PooledData(OwnData):
    """The training examples of some subfolders of `folder`. What a worker holds out is left out.

    Attributes:
        parts: the data of each subfolder.
    """

    def __init__(self, folder: Path, parts: Sequence[OwnData], decoded: DecodeCache | None = None) -> None:
        examples = (move_into(part.folder.name, example) for part in parts for example in part.train)
        super().__init__(folder, examples, decoded)
        self.parts = parts
        self.rows = {f"{part.folder.name}/{path}": row for part in parts for path, row in part.rows.items()}


def move_into(folder: str, example: Example) -> Example:
    """The example of a subfolder, as one of the folder above it."""
    moved = example._replace(path=f"{folder}/{example.path}", unit=type(example.unit)(f"{folder}/{example.unit}"))
    return add_partner(moved, f"{folder}/{example.partner}") if example.partner else moved
