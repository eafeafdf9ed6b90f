"""The file `_classes.csv` of Roboflow, which has a column of 0 and 1 for each class."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Final

from workloads.data.private.labels.one_hot import ONE_HOT_TITLE, is_binary, read_one_hot
from workloads.data.private.labels.table_files import Sheet, TableFile, TableFormat
from workloads.data.tables import FILE, Record, TableStream, find_title

_NAME: Final = "_classes.csv"
_HEAD_ROWS: Final = 20


def _matches(file: TableFile) -> bool:
    return file.name == _NAME and bool(file.open_table().titles)


def _read(file: TableFile) -> Sheet:
    """No other title has a meaning, because a class may be called `track` or `stop`."""
    stream = file.open_table()
    file_title = file.options.columns.get(FILE.name, "filename")
    file_at = find_title(stream.titles, file_title) or 0
    classes = [at for at in _list_class_columns(stream) if at != file_at]

    def iter_records() -> Iterator[Record]:
        for record in stream.iter_records():
            extra = record.cells[len(stream.titles) :]  # they are refused later
            for label in read_one_hot(record, stream.titles, classes):
                yield Record(record.line, [record.get(file_at), label, *extra])

    return Sheet(TableStream([file_title, ONE_HOT_TITLE], iter_records), ONE_HOT_TITLE)


def _list_class_columns(stream: TableStream) -> list[int]:
    """All but the remarks that somebody has added."""
    head = list(itertools.islice(stream.iter_records(), _HEAD_ROWS))
    positions = []
    for at, title in enumerate(stream.titles):
        cells = [record.get(at) for record in head if record.get(at)]
        is_text = cells and not any(cell[0].isdigit() or is_binary(cell) for cell in cells)
        if title and not is_text:
            positions.append(at)
    return positions


FORMAT = TableFormat("roboflow", _matches, _read, (_NAME,))
