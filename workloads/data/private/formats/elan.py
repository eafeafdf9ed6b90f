"""ELAN's export as tab-delimited text, for one video or for several.

Without a row of titles, the export needs the names of the tiers, and either the time format `hh:mm:ss.ms` or its
default columns. The export of several files needs the column of file names, and each `.eaf` file must have the name of
its video.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from neurofed.errors import DataError
from workloads.data.private.labels.columns import list_other_columns, locate_columns
from workloads.data.private.labels.table_files import Sheet, TableFile, TableFormat, list_first_files, name_files
from workloads.data.private.labels.time_columns import find_time_role
from workloads.data.private.labels.timed_text import (
    CLOCK,
    find_line_with_clocks,
    find_range_titles,
    list_timed_rows,
    starts_with_word,
)
from workloads.data.tables import FILE, Column, Record, TableStream, create_line_error, match_titles, stream_table

_ENDING: Final = ".eaf"
_TIME_TITLE: Final = re.compile(r"begin.time.[- _].", re.IGNORECASE)
_TITLES: Final = ("file", "start", "end", "label")
_ID: Final = re.compile(r"\s*\[a[0-9]+\]$")
"""ELAN can write the id of an annotation after its text."""
_OFFSET: Final = re.compile(r"#.* -- offset: (-?[0-9]+)")
_NUMBER: Final = re.compile(r"[0-9]{1,9}(?:\.[0-9]+)?")
_MIN_ANNOTATION_MS: Final = 100
"""If all annotations would be shorter, their whole numbers count seconds or frames."""
_ADVICE: Final = "export it from ELAN with the names of the tiers and the time format hh:mm:ss.ms"
_NO_TITLES: Final = f"its columns have no known titles: give it a first row such as start,end,label, or {_ADVICE}"


class _Positions(NamedTuple):
    """The cells of a row that are read."""

    start: int
    end: int
    label: int


def _matches(file: TableFile) -> bool:
    if file.ending == _ENDING:
        return True
    if not file.index.has_clips:
        return False
    if titles := find_range_titles(file.head):
        return any(map(_TIME_TITLE.match, titles))
    line = find_line_with_clocks(file.head) or "\t".join(next(iter(list_timed_rows(file.head)), ()))
    return bool(line) and (bool(file.video) or _ENDING in line)


def _read(file: TableFile) -> Sheet:
    if file.ending == _ENDING:
        raise DataError("ELAN's own files are not read: export it as tab-delimited text, under the same name")
    if find_range_titles(file.head):
        sheet = _read_with_titles(file)
    elif find_line_with_clocks(file.head):
        sheet = _read_without_titles(file, _locate_clocks)
    elif all(map(_locate_numbers, list_timed_rows(file.head))):
        sheet = _read_without_titles(file, _locate_numbers)
    else:
        raise DataError(_NO_TITLES if file.video else f"the unit of its times is not known: {_ADVICE}")
    return sheet._replace(doubts=_describe_offset(file))


def _describe_offset(file: TableFile) -> tuple[str, ...]:
    """The annotations are on the clock of the first medium. The file does not say whether its offset was added."""
    offset_ms = next((int(found[1]) for found in map(_OFFSET.search, file.head) if found), 0)
    if not offset_ms:
        return ()
    return (
        f"{file.path} gives its video an offset of {offset_ms / 1000:g} s, and its times are used as they "
        "are: they fit only if it was exported with 'Add master media time offset to annotation times'",
    )


def _read_with_titles(file: TableFile) -> Sheet:
    """Each tier has a column with its name. If there is only one, it has the classes."""
    stream = file.open_times()
    if not stream.titles:
        raise DataError(_NO_TITLES)
    if any(cell.endswith(_ENDING) for cell in list_first_files(stream)):
        at = match_titles(stream.titles, (FILE,))[FILE.name]
        stream = name_files(stream, lambda record: record.get(at).removesuffix(_ENDING))
    positions = locate_columns(stream.titles, file.options.columns, has_clips=True)
    others = (stream.titles[at] for at in list_other_columns(stream.titles, positions))
    tiers = [title for title in others if not find_time_role(title)]
    return Sheet(_remove_ids(stream), tiers[0] if len(tiers) == 1 and "label" not in positions else "")


def _remove_ids(stream: TableStream) -> TableStream:
    def iter_records() -> Iterator[Record]:
        for line, cells in stream.iter_records():
            yield Record(line, [_ID.sub("", cell) for cell in cells])

    return TableStream(stream.titles, iter_records, stream.delimiter)


def _read_without_titles(file: TableFile, locate: Callable[[Sequence[str]], _Positions | None]) -> Sheet:
    """A row has the tier, perhaps the participant, each time in each chosen format, the annotation, and the file."""
    stream = stream_table(file.folder / file.path, [Column(name) for name in _TITLES])
    records = []
    tiers = []
    for line, cells in _remove_ids(stream).iter_records():
        if positions := locate(cells):
            label, *names = cells[positions.label :] or [""]
            video = next((name.removesuffix(_ENDING) for name in names if name.endswith(_ENDING)), file.video)
            records.append(Record(line, [video, cells[positions.start], cells[positions.end], label]))
            tiers.append(cells[0])
        elif len(cells) > 1 and records:
            raise create_line_error(line, "expected a tier and times such as 00:01:02.500: export it from ELAN again")
    stand_in = ""
    if not any(record.cells[-1] for record in records):
        records = [Record(line, [*cells[:-1], tier]) for (line, cells), tier in zip(records, tiers, strict=True)]
        stand_in = "its annotations are empty, unlike those of other files: write their classes in ELAN"
    elif len(set(tiers)) > 1:
        found = " and ".join(map(repr, sorted(set(tiers))[:2]))
        raise DataError(f"it has several tiers, such as {found}: export only the tier with the classes")
    return Sheet(TableStream(_choose_titles(records), lambda: iter(records)), stand_in=stand_in)


def _locate_clocks(cells: Sequence[str]) -> _Positions | None:
    clocks = [at for at, cell in enumerate(cells) if CLOCK.fullmatch(cell)]
    return _Positions(clocks[0], clocks[1], clocks[-1] + clocks[1] - clocks[0]) if len(clocks) > 1 else None


def _locate_numbers(cells: Sequence[str]) -> _Positions | None:
    """Plain numbers are ELAN's times if they follow a tier and a participant, and the third is their duration."""
    if not starts_with_word(cells):
        return None
    for formats in (3, 2, 1):
        positions = _Positions(2, 2 + formats, 2 + 3 * formats)
        times = cells[positions.start : positions.label : formats]
        if len(times) == 3 and all(map(_NUMBER.fullmatch, times)):
            start, end, duration = map(float, times)
            if math.isclose(end - start, duration, abs_tol=0.002):
                return positions
    return None


def _choose_titles(records: Sequence[Record]) -> Sequence[str]:
    """ELAN writes seconds with a decimal point, so whole numbers are milliseconds."""
    ranges = [record.cells[1:3] for record in records]
    if not ranges or not all(start.isdigit() and end.isdigit() for start, end in ranges):
        return _TITLES
    if all(int(end) - int(start) < _MIN_ANNOTATION_MS for start, end in ranges):
        raise DataError(_NO_TITLES)
    return "file", "start_ms", "end_ms", "label"


FORMAT = TableFormat("elan", _matches, _read)
