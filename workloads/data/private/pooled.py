"""The training examples of several workers as one data set, for a baseline on one machine."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from workloads.data.private.examples import DecodeCache, OwnData


class PooledData(OwnData):
    """The training examples of some subfolders of `folder`. What a worker holds out is left out.

    Attributes:
        parts: the data of each subfolder.
    """

    def __init__(self, folder: Path, parts: Sequence[OwnData], decoded: DecodeCache | None = None) -> None:
        examples = (
            example._replace(
                path=f"{part.folder.name}/{example.path}",
                unit=type(example.unit)(f"{part.folder.name}/{example.unit}"),
                partner=example.partner and f"{part.folder.name}/{example.partner}",
            )
            for part in parts
            for example in part.train
        )
        super().__init__(folder, examples, decoded)
        self.parts = parts
