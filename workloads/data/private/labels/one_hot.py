"""Reads tables that have a column of 0 and 1 for each class."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from workloads.data.tables import Record, TableStream, create_line_error

ONE_HOT_TITLE: Final = "a column for each class"
_YES = re.compile(r"1([.,]0+)?(e\+0+)?|true", re.IGNORECASE)
_NO = re.compile(r"|0([.,]0+)?(e\+0+)?|false", re.IGNORECASE)


def is_binary(cell: str) -> bool:
    """Whether a cell says yes or no."""
    return bool(_YES.fullmatch(cell) or _NO.fullmatch(cell))


def is_one_hot(stream: TableStream, positions: Sequence[int]) -> bool:
    """Whether these are several columns, and all their cells say yes or no."""
    cells = (record.get(at) for record in stream.iter_records() for at in positions)
    return len(positions) > 1 and all(map(is_binary, cells))


def read_one_hot(record: Record, titles: Sequence[str], positions: Sequence[int]) -> list[str]:
    """The classes of a row, or one empty label. Raises `DataError` if a cell says neither yes nor no."""
    labels = []
    for at in positions:
        if _YES.fullmatch(cell := record.get(at)):
            labels.append(titles[at])
        elif not _NO.fullmatch(cell):
            raise create_line_error(record.line, f"expected 0 or 1 for the class {titles[at]!r}, got {cell[:40]!r}")
    return labels or [""]
