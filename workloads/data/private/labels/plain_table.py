"""A plain table in CSV, JSON or JSON Lines, which a file is if it has none of the `formats`.

A table that is named after a video needs no column `file`.
"""

from __future__ import annotations

from typing import Final

from neurofed.errors import DataError
from workloads.data.private.labels.table_files import Sheet, TableFile, TableFormat
from workloads.data.private.labels.table_names import ANNOTATION_ENDINGS, BINARY_ENDINGS, LABELS


def _matches(file: TableFile) -> bool:
    return file.ending not in (*BINARY_ENDINGS, *ANNOTATION_ENDINGS, ".xml")


def _read(file: TableFile) -> Sheet:
    if not file.video:
        return Sheet(file.open_table())
    stream = file.open_times()
    if not stream.titles:
        raise DataError("its columns have no known titles: give it a first row such as start,end,label")
    return Sheet(stream)


PLAIN_TABLE: Final = TableFormat("table", _matches, _read, (LABELS,), is_export=False)
