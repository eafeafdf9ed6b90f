"""What a format of tables gets, and what it returns. `formats` has the formats themselves."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any, Final, NamedTuple

from workloads.data.private.class_names import normalize_name
from workloads.data.private.labels.file_index import FileIndex, Naming
from workloads.data.private.labels.json_tables import read_json_content, tabulate_json
from workloads.data.private.labels.table_names import ANNOTATION_ENDINGS, JSON_ENDINGS, TEXT_ENDINGS
from workloads.data.private.labels.time_columns import find_time_role
from workloads.data.private.labels.timed_text import find_range_titles, has_times, read_head
from workloads.data.private.reading_options import ReadingOptions
from workloads.data.private.walk import get_ending, get_name, remove_ending
from workloads.data.tables import FILE, LABEL, Column, Record, TableStream, match_titles, stream_lines, stream_table

_PROBED_ROWS: Final = 12


@dataclass
class TableFile:
    """A file that may have labels. Its properties read it once, and raise `DataError` or `OSError` if they cannot.

    Attributes:
        folder: the folder of the examples.
        path: its path in that folder.
        index: the examples that it may name.
        options: what the owner has stated.
    """

    folder: Path
    path: str
    index: FileIndex
    options: ReadingOptions

    @property
    def name(self) -> str:
        """The last part of its path."""
        return get_name(self.path)

    @property
    def ending(self) -> str:
        """Its ending, in lower case."""
        return get_ending(self.path)

    @cached_property
    def head(self) -> list[str]:
        """The first lines of a text that are not empty; none for other files."""
        return read_head(self.folder / self.path) if self.ending in TEXT_ENDINGS else []

    @cached_property
    def json(self) -> Any:
        """The content of a JSON file, or the list of the objects in JSON Lines; None for other files."""
        return read_json_content(self.folder / self.path) if self.ending in JSON_ENDINGS else None

    @cached_property
    def video(self) -> str:
        """The video that a file of times is named after, as `monday.csv` is after `monday.mp4`; else empty."""
        if not self.index.has_clips or self.ending not in (*TEXT_ENDINGS, *ANNOTATION_ENDINGS):
            return ""
        found = self.index.find(remove_ending(self.name), self.path)
        if len(found) != 1 or not self.index.is_clip(found[0]):
            return ""
        try:
            return found[0].path if self.ending in ANNOTATION_ENDINGS or has_times(self.head) else ""
        except OSError:
            return ""

    def open_table(self) -> TableStream:
        """Its rows as they stand. In a list of paths, spaces and commas separate nothing."""
        if self.ending in JSON_ENDINGS:
            return tabulate_json(self.json)
        lines = stream_lines(self.folder / self.path)
        for record in itertools.islice(lines.iter_records(), 1):
            line = record.get(0).replace("\\", "/")
            paths = [normalize_name(entry.path) for entry in self.index.find(line, self.path)]
            if any(path.endswith(line) or remove_ending(path).endswith(line) for path in paths):
                return lines
        columns = [replace(one, name=self.options.columns.get(one.name) or one.name) for one in (FILE, LABEL)]
        return stream_table(self.folder / self.path, columns)

    def open_times(self) -> TableStream:
        """Its rows below the titles of its times. They get its `video` in a column `file`, unless they name videos."""
        columns = [Column(title) for title in find_range_titles(self.head) if find_time_role(title)]
        stream = stream_table(self.folder / self.path, columns or (FILE, LABEL))
        names = (cell for cell in list_first_files(stream) if not cell.isdigit())
        if not stream.titles or not self.video or any(self.index.find(name, self.path) for name in names):
            return stream
        return name_files(stream, lambda _: self.video)


class Sheet(NamedTuple):
    """A file as its format has read it.

    Attributes:
        stream: rows whose titles say which cell is the file, the label, the split, the group, the start and the end.
        label: the title of the labels, if it is not a usual one.
        doubts: warnings about its times.
        stand_in: not empty if its labels only stand in for missing ones. It is the reason for leaving the file out if
            another file of its format has real labels.
    """

    stream: TableStream
    label: str = ""
    doubts: tuple[str, ...] = ()
    stand_in: str = ""


class TableFormat(NamedTuple):
    """A format of files with labels.

    Attributes:
        name: the value of the option `format`.
        matches: whether a file has this format.
        read: reads such a file. It raises `DataError` for a damaged file, and `ConfigError` if an option is missing.
        file_names: files with these names are read also in the folder of a class.
        is_export: whether a program writes the files, so that they have no slips such as 1.05 for 1:05.
        namings: the names that its program gives files. They stay when a user copies them into another table.
    """

    name: str
    matches: Callable[[TableFile], bool]
    read: Callable[[TableFile], Sheet]
    file_names: tuple[str, ...] = ()
    is_export: bool = True
    namings: tuple[Naming, ...] = ()


def list_first_files(stream: TableStream) -> list[str]:
    """The first cells of the column that has a title such as `file`."""
    at = match_titles(stream.titles, (FILE,)).get(FILE.name)
    return [] if at is None else [record.get(at) for record in itertools.islice(stream.iter_records(), _PROBED_ROWS)]


def name_files(stream: TableStream, find_file: Callable[[Record], str]) -> TableStream:
    """The table with a new first column `file`, in place of its columns `file` and `file path`."""
    kept = [at for at, title in enumerate(stream.titles) if title.lower() not in ("file", "file path")]

    def iter_records() -> Iterator[Record]:
        for record in stream.iter_records():
            extra = record.cells[len(stream.titles) :]  # they are refused later
            yield Record(record.line, [find_file(record), *map(record.get, kept), *extra])

    return TableStream([FILE.name, *(stream.titles[at] for at in kept)], iter_records, stream.delimiter)
