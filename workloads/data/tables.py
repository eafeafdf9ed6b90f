"""Reads the tables that users give, as spreadsheets, pandas and people write them.

    table = read_table(path, (FILE, LABEL), "a table of labels")
    labels = {row["file"]: row["label"] for row in table.rows}

Columns are found by their titles, and other columns are ignored. A table without titles has the columns in the given
order. A table with two possible readings is refused. `stream_table` reads a table of any size row by row.
"""

from __future__ import annotations

import contextlib
import csv
import itertools
import math
import re
import unicodedata
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, NamedTuple

from neuro_engine.text_files import NOT_TEXT, NOT_TEXT_ADVICE, open_text
from neurofed.errors import DataError
from neurofed.storage.text_files import CELL_PADDING, ErrorClass, read_text

_DELIMITERS = ",;\t|"
_HEAD_ROWS = 50
"""Number of rows in which the delimiter and the titles are looked for."""
_SEP_LINE = re.compile(r' *"?sep=([^"])"?[,;\t]* *', re.IGNORECASE)
_FILE_NAME = re.compile(r".*\.(?!(?<=[ :_][Ss]{2}\.)[Mm][Ss])[A-Za-z][A-Za-z0-9]{0,5}")
"""ELAN's titles `Begin Time - ss.msec` and `Begin Time - hh:mm:ss.ms` are none."""
_NUMBER = re.compile(r"[-+]?(?:\d+(?:([.,])\d*)?|([.,])\d+)(?:[eE][-+]?\d+)?")
_THOUSANDS = re.compile(r"[-+]?[1-9]\d{0,2}[.,]\d{3}")
_INDEX_TITLE = re.compile(r"|unnamed\d+|index|level0")
_CLOCK = re.compile(r"(?:([0-9]{1,4}):)?([0-9]{1,6}):([0-5]?[0-9](?:[.,][0-9]+)?)")
_HEAD_CHARS = 1 << 17
"""A stream finds its layout in about so much text, and has no longer line."""
_OPEN_QUOTE = "a cell begins with a quotation mark that is not closed: close it, or remove it"
ExtraCells = Literal["refuse", "ignore", "join"]


@dataclass(frozen=True, slots=True)
class Column:
    """A column that a reader needs.

    Attributes:
        name: its key in a row, and its usual title.
        synonyms: other titles, separated by spaces; an earlier one wins. Case and punctuation do not matter.
        kind: `str`, `int` or `float`.
        required: False if the table may lack the column, and if a cell with a number may be empty.
        needs_title: True if the column is never found by its position. Such columns come last.
        is_time: True if a number of seconds may also be written as `1:02.5` or `0:01:02.5`.
        stated_title: the title that the user has chosen. It replaces the usual one and the synonyms.
    """

    name: str
    synonyms: str = ""
    kind: type = str
    required: bool = True
    needs_title: bool = False
    is_time: bool = False
    stated_title: str = ""


FILE = Column(
    "file",
    "filepath path relative_path image_path img_path video_path clip_path filename fname file_id image_file image_name "
    "img_name video_file video_name clip_name image img video clip photo recording image_id img_id video_id clip_id "
    "files filenames images videos name id datei dateiname fichier archivo",
)
LABEL = Column(
    "label", "class class_name label_name category category_name labels classes target class_id label_id category_id y"
)
SPLIT = Column("split", "subset set partition usage phase", required=False)


@dataclass(frozen=True, slots=True)
class Row:
    """A row of a table. `row[name]` is a stripped text in Unicode NFC, or a number; if missing, "" or None."""

    line: int
    values: Mapping[str, Any]

    def __getitem__(self, name: str) -> Any:
        """The value in a column."""
        return self.values[name]


@dataclass(frozen=True, slots=True)
class Table:
    """The rows of a table that are not empty.

    Attributes:
        titles: the title in the file of each column that was found. Empty if the table has no known titles. The first
            row of a table of texts may then hold unknown ones.
        rows: the rows below the titles.
    """

    titles: Mapping[str, str]
    rows: Sequence[Row]


class Record(NamedTuple):
    """The cells of a row, without the empty ones at its end."""

    line: int
    cells: list[str]

    def get(self, position: int) -> str:
        """A cell; empty beyond the end of the row."""
        return self.cells[position] if position < len(self.cells) else ""


@dataclass(frozen=True, slots=True)
class TableStream:
    """A table that is not kept in memory.

    Attributes:
        titles: all its titles; empty if it has none.
        iter_records: gives the rows below them, from the first on.
        delimiter: it tells how numbers are written.
    """

    titles: Sequence[str]
    iter_records: Callable[[], Iterator[Record]]
    delimiter: str = ","

    def read_columns(self, columns: Sequence[Column], positions: Mapping[str, int]) -> Table:
        """Load the columns at some positions. Those without a position are empty.

        Raises:
            DataError: if a row cannot be read. The message names the line and the cause.
        """
        positions = dict(sorted(positions.items(), key=lambda item: item[1]))
        titles = {name: self.titles[at] for name, at in positions.items()}
        records = []
        _require_text(Record(1, list(self.titles)))
        _refuse_equal_titles(Record(1, list(self.titles)), positions.values(), columns)
        for record in self.iter_records():
            _refuse_extra_cells([record], len(self.titles), titled=True)
            records.append(Record(record.line, [record.get(at) for at in positions.values()]))
            _require_text(records[-1])
        order = {name: at for at, name in enumerate(positions)}
        return Table(titles, _convert(records, columns, order, self.delimiter))


class _Layout(NamedTuple):
    """A table's delimiter, its row of titles if that has a known one, and its rows of data."""

    delimiter: str
    header: Record | None
    records: list[Record]


def create_line_error(line: int, cause: str) -> DataError:
    """The error for what is wrong in a line of a table."""
    return DataError(f"line {line}: {cause}")


def read_table(
    path: Path,
    columns: Sequence[Column],
    what: str = "a table",
    error: ErrorClass = DataError,
    extra_cells: ExtraCells = "refuse",
) -> Table:
    """Read some columns of a CSV file. Commas, semicolons, tabs, bars or spaces separate its cells.

    Args:
        path: the file.
        columns: the columns, in the order of a table without titles.
        what: the expected content, for the message if the file is not text.
        error: the kind of error to raise.
        extra_cells: what to do with cells beyond the last column. "join" is for a last column of prose, whose commas
            people do not quote.

    Raises:
        NeuroFedError: if the table cannot be read. The message names the file, the line and the cause.
    """
    lines = unicodedata.normalize("NFC", read_text(path, what, error)).split("\n")
    ordered = [column for column in columns if not column.needs_title]
    try:
        delimiter, header, records = _find_layout(lines, columns, parse_rows)
        if header:
            header, positions = _locate_columns(header, records, columns)
            width = len(header.cells)
            titles = {name: header.cells[at] for name, at in positions.items()}
            if list(positions.values()) == list(range(width)) == [positions.get(c.name) for c in columns[:width]]:
                positions = {
                    column.name: at for at, column in enumerate(ordered)
                } | positions  # the last titles may be left out
        else:
            records = _put_file_first(records) if columns[0].name == FILE.name else records
            first = int(extra_cells != "ignore" and _has_index(records, len(ordered)))
            positions = {column.name: at for at, column in enumerate(ordered, first)}
            width, titles = first + len(ordered), {}
        if extra_cells == "join" and positions[ordered[-1].name] == width - 1:
            records = _join_prose(records, width, delimiter, lines)
        elif extra_cells != "ignore" or (header and any(len(cells) <= width for _, cells in records)):
            _refuse_extra_cells(records, width, bool(header))
        return Table(titles, _convert(records, columns, positions, delimiter))
    except DataError as problem:
        raise error(f"{path}, {problem}") from None


def stream_table(path: Path, columns: Sequence[Column]) -> TableStream:
    """Find the delimiter and the titles in the first lines of a CSV file. `columns` are those that it probably has.

    Raises:
        DataError: if a line is too long. Reading the rows raises it too, also for an open quotation mark.
        OSError: if the file cannot be read.
    """
    delimiter, header, records = _find_layout(_read_head(path), columns, _parse_until_error)
    if header is None and records and _has_only_titles(records):
        header = records.pop(0)
    titles_line, titles = header or (0, [])

    def iter_records() -> Iterator[Record]:
        every = parse_rows(_iter_lines(path), delimiter)
        return (record for record in every if record.line > titles_line and record.cells != titles)

    has_row_numbers = header and _has_index(records, len(titles))  # R writes no title for them
    return TableStream(["", *titles] if has_row_numbers else titles, iter_records, delimiter)


def stream_lines(path: Path) -> TableStream:
    """A list as a table with one column and no title. Its rows raise the errors of `stream_table`."""

    def iter_records() -> Iterator[Record]:
        for number, line in enumerate(_iter_lines(path), 1):
            yield from _trim(number, [line.strip(CELL_PADDING)])

    return TableStream([], iter_records)


def _iter_lines(path: Path) -> Iterator[str]:
    with open_text(path) as file:
        while line := file.readline(_HEAD_CHARS):
            if len(line) == _HEAD_CHARS:
                raise DataError(f"{path}: a line has more than {_HEAD_CHARS:,} characters")
            yield unicodedata.normalize("NFC", line.removesuffix("\n").replace("\ufeff", ""))


def _read_head(path: Path) -> list[str]:
    head, chars = [], 0
    for line in _iter_lines(path):
        head.append(line)
        if (chars := chars + len(line) + 1) > _HEAD_CHARS:
            break
    return head


def _find_layout(
    lines: Sequence[str], columns: Sequence[Column], parse: Callable[[Iterable[str], str], Iterator[Record]]
) -> _Layout:
    """The one decision on the delimiter and the row of titles, for whole tables and for streams."""
    delimiter = _choose_delimiter(lines, columns)
    return _Layout(delimiter, *_split_header(list(parse(lines, delimiter)), columns))


def _has_only_titles(records: Sequence[Record]) -> bool:
    """Whether the first row has unknown titles: no file name, no digit at a cell's end, and no cell that repeats."""
    first, *others = records
    below = {cell for record in others for cell in record.cells}
    cells = [cell for cell in first.cells if cell]
    has_file = _FILE_NAME.fullmatch(first.get(_find_file_position(records[:_HEAD_ROWS])))
    is_data = has_file or any(cell[-1].isdigit() or cell in below for cell in cells)
    has_names = any(_FILE_NAME.fullmatch(cell) or cell[-1:].isdigit() for cell in below)
    return len(cells) > 1 and has_names and not is_data


def _require_text(record: Record) -> None:
    if any(map(NOT_TEXT.search, record.cells)):
        raise create_line_error(record.line, NOT_TEXT_ADVICE)


def parse_rows(lines: Iterable[str], delimiter: str) -> Iterator[Record]:
    """The rows that are not empty.

    Raises:
        DataError: if a quotation mark is not closed. The reader has then put the following rows into its cell.
    """
    texts = ("\n" if at == 0 and _SEP_LINE.fullmatch(line) else f"{line}\n" for at, line in enumerate(lines))
    parsed, raw = itertools.tee(texts)
    reader = csv.reader(parsed, delimiter=delimiter, skipinitialspace=True)
    number = 1
    try:
        for cells in reader:
            text = "".join(itertools.islice(raw, reader.line_num + 1 - number))
            if any("\n" in cell and '"' + cell.replace('"', '""') + '"' not in text for cell in cells):
                raise create_line_error(number, _OPEN_QUOTE)
            yield from _trim(number, cells)
            number = reader.line_num + 1
    except csv.Error:
        too_long = f"a cell has more than {csv.field_size_limit():,} characters"
        raise create_line_error(number, _OPEN_QUOTE if reader.line_num > number else too_long) from None


def _parse_until_error(lines: Iterable[str], delimiter: str) -> Iterator[Record]:
    """For a look at a table: the delimiter may be wrong, or the lines may end within a cell."""
    with contextlib.suppress(DataError):
        yield from parse_rows(lines, delimiter)


def _trim(line: int, cells: Iterable[str]) -> Iterator[Record]:
    bare = [cell.strip() for cell in cells]
    while bare and not bare[-1]:
        bare.pop()
    if bare and not bare[0].startswith("```"):  # a table that was copied from Markdown
        yield Record(line, bare)


def _choose_delimiter(lines: Sequence[str], columns: Sequence[Column]) -> str:
    """The delimiter that Excel's line `sep=;` states, that shows the titles, or that shows the most rows of data."""
    if lines and (stated := _SEP_LINE.fullmatch(lines[0])):
        return stated[1]
    needed = sum(column.required for column in columns)

    def rate(delimiter: str) -> tuple[int, ...]:
        records = itertools.islice(_parse_until_error(lines, delimiter), _HEAD_ROWS)
        head = [cells for _, cells in records if len(cells) >= needed]
        return (
            any(_has_all_titles(cells, columns) for cells in head) and delimiter != " ",
            sum(_is_data(cells, columns) for cells in head),
            len(head) * (delimiter != " "),
            bool(head),
            -sum(len(cells[0]) for cells in head) * (delimiter != " "),
        )

    return max(_DELIMITERS + " ", key=rate)


def _find_file_position(records: Sequence[Record]) -> int:
    """The first column that has mostly names of files below its first row, or else the first column."""
    rows = records[1:] or records
    counts = Counter(at for _, cells in rows for at, cell in enumerate(cells) if _FILE_NAME.fullmatch(cell))
    return min((at for at, count in counts.items() if 2 * count > len(rows)), default=0)


def _is_data(cells: Sequence[str], columns: Sequence[Column], file_at: int = 0) -> bool:
    """Whether a row is surely data. Of texts, only the file's cell tells: `ground_truth.label` is no file."""
    if len(cells) < sum(column.required for column in columns):
        return False
    if columns[0].kind is str:
        cell = cells[file_at] if file_at < len(cells) else ""
        return bool(_FILE_NAME.fullmatch(cell)) and not match_titles([cell], columns)
    pairs = zip(cells, columns, strict=False)
    return all(_NUMBER.fullmatch(cell) for cell, column in pairs if column.required and column.kind is not str)


def normalize_title(title: str) -> str:
    """`Start time (s)` becomes `starttime`."""
    return "".join(filter(str.isalnum, re.sub(r"\(.*?\)|\[.*?\]", "", title[:100]).casefold()))


def is_index_title(title: str) -> bool:
    """Whether a title is one that pandas or R give to the numbers of the rows."""
    return bool(_INDEX_TITLE.fullmatch(normalize_title(title)))


def match_titles(cells: Sequence[str], columns: Sequence[Column]) -> dict[str, int]:
    """The position of each column that has one of its titles among the cells."""
    stated = {column.name: find_title(cells, column.stated_title) for column in columns if column.stated_title}
    positions = {name: at for name, at in stated.items() if at is not None}
    every = [normalize_title(cell) for cell in cells]
    free = ["" if at in positions.values() else title for at, title in enumerate(every)]
    for column in columns:
        titles = every if column.name == FILE.name else free  # the files may also be the groups
        known = (normalize_title(title) for title in (column.name, *column.synonyms.split()))
        if not column.stated_title and (title := next((title for title in known if title in titles), "")):
            positions[column.name] = titles.index(title)
    return positions


def find_title(titles: Sequence[str], wanted: str) -> int | None:
    """The position of a title, or else of one that differs only in case, punctuation or a remark in brackets."""
    if wanted and wanted in titles:
        return titles.index(wanted)
    simple = normalize_title(wanted)
    return next((at for at, title in enumerate(titles) if simple and normalize_title(title) == simple), None)


def _has_all_titles(cells: Sequence[str], columns: Sequence[Column]) -> bool:
    return {column.name for column in columns if column.required} <= match_titles(cells, columns).keys()


def _split_header(records: list[Record], columns: Sequence[Column]) -> tuple[Record | None, list[Record]]:
    """The row of titles, if one is known, and the rows of data. Headings above the table are left out."""
    if records and _is_numbered_header(records[0].cells):
        records = [Record(line, cells[0 if records[0].cells[0] else 1 :]) for line, cells in records[1:]]
    file_at = _find_file_position(records[:_HEAD_ROWS]) if columns[0].kind is str else 0
    head = list(itertools.takewhile(lambda record: not _is_data(record.cells, columns, file_at), records[:_HEAD_ROWS]))
    header = next((record for record in head if _has_all_titles(record.cells, columns)), None)
    if columns[0].kind is str:  # a file name may lack its extension, so only the first full row can hold other titles
        above = list(itertools.takewhile(lambda record: len(record.cells) < 2, head))
        candidates = head[len(above) :][:1]
    else:
        above = list(itertools.takewhile(lambda record: not any(map(_NUMBER.fullmatch, record.cells)), head))
        candidates = [record for record in above[-1:] if len(record.cells) > 1]
    header = header or next((record for record in candidates if match_titles(record.cells, columns)), None)
    if header is None:
        return None, records[len(above) :] or records[1:]
    return header, [record for record in records if record.line > header.line and record.cells != header.cells]


def _is_numbered_header(cells: Sequence[str]) -> bool:
    """Whether these are the titles of pandas for columns without names. `0,1,2` alone may be data."""
    numbers = cells if cells[0] else cells[1:]
    return len(numbers) >= (5 if cells[0] else 2) and list(numbers) == [str(n) for n in range(len(numbers))]


def _put_file_first(records: list[Record]) -> list[Record]:
    """Swap two columns without titles, if only the second one has names of files."""
    swapped = all([bool(_FILE_NAME.fullmatch(cell)) for cell in cells] == [False, True] for _, cells in records)
    return [Record(line, cells[::-1]) for line, cells in records] if swapped else records


def _has_index(records: Sequence[Record], width: int) -> bool:
    """Whether each row has one cell more than `width`, and starts with its number."""
    return bool(records) and any(
        all(len(cells) == width + 1 and cells[0] == str(number) for number, (_, cells) in enumerate(records, first))
        for first in (0, 1)
    )


def _locate_columns(
    header: Record, records: Sequence[Record], columns: Sequence[Column]
) -> tuple[Record, dict[str, int]]:
    """The titles, and the position of each column. A column with an unknown title is found if no other one is left."""
    if columns[0].kind is str and _has_index(records, len(header.cells)):  # R writes no title for its row numbers
        header = Record(header.line, ["", *header.cells])
    titles, positions = [normalize_title(cell) for cell in header.cells], match_titles(header.cells, columns)
    _refuse_equal_titles(header, positions.values(), columns)
    missing = [column.name for column in columns if column.required and column.name not in positions]
    unknown = [at for at, title in enumerate(titles) if at not in positions.values()]
    unknown = [at for at in unknown if not is_index_title(titles[at])]
    order = {column.name: at for at, column in enumerate(columns)}
    if len(missing) == len(unknown) and (len(missing) == 1 or unknown == [order[name] for name in missing]):
        positions.update(zip(missing, unknown, strict=True))
    elif missing:
        found = ", ".join(repr(title[:40]) for title in header.cells[:12] if title)
        raise create_line_error(header.line, f"no column has the title {missing[0]!r}: rename one of {found}")
    return header, dict(sorted(positions.items(), key=lambda item: item[1]))


def _refuse_equal_titles(header: Record, positions: Iterable[int], columns: Sequence[Column]) -> None:
    """The user may choose `text (de)` beside `text (en)`."""
    stated = {column.stated_title for column in columns if header.cells.count(column.stated_title) == 1} - {""}
    titles = [normalize_title(cell) for cell in header.cells]
    for at in positions:
        if titles.count(titles[at]) > 1 and header.cells[at] not in stated:
            raise create_line_error(
                header.line, f"two columns have the title {header.cells[at]!r}: rename or remove one"
            )


def _refuse_extra_cells(records: Iterable[Record], width: int, titled: bool) -> None:
    for line, cells in records:
        if len(cells) > width:
            advice = "put quotes around a cell that contains the delimiter" + ("" if titled else ", or add titles")
            raise create_line_error(line, f"expected {width} cells, got {len(cells)} in {_quote_row(cells)}: {advice}")


def _join_prose(records: Sequence[Record], width: int, delimiter: str, lines: Sequence[str]) -> list[Record]:
    """Join the cells from the last column on, unless all rows have more columns."""
    if delimiter != " " and len({len(cells) for _, cells in records}) == 1:
        line = lines[records[0].line - 1]
        if '"' in line or line.count(f"{delimiter} ") != len(records[0].cells) - width:  # prose has a space there
            _refuse_extra_cells(records, width, titled=False)
    glue = f"{delimiter.strip()} "
    return [Record(line, [*cells[: width - 1], glue.join(cells[width - 1 :])]) for line, cells in records]


def _convert(
    records: Sequence[Record], columns: Sequence[Column], positions: Mapping[str, int], delimiter: str
) -> list[Row]:
    numeric = [positions[column.name] for column in columns if column.kind is not str and column.name in positions]
    marks = _find_decimal_marks(cells[at] for _, cells in records for at in numeric if at < len(cells))
    if not marks and delimiter != ";":  # semicolons come from countries that write a thousand as 1.000
        marks = {"."}
    rows = []
    for line, cells in records:
        values: dict[str, Any] = {}
        for column in columns:
            at = positions.get(column.name, len(cells))
            cell = cells[at] if at < len(cells) else ""
            if column.kind is str:
                values[column.name] = cell
            else:
                values[column.name] = _parse_number(cell, column, marks, line) if cell or column.required else None
        rows.append(Row(line, values))
    return rows


def _find_decimal_marks(cells: Iterable[str]) -> set[str]:
    """The decimal marks in the numbers that have only one reading."""
    matches = (_NUMBER.fullmatch(cell) for cell in cells if not _THOUSANDS.fullmatch(cell))
    return {mark for match in matches if match and (mark := match[1] or match[2])}


def _parse_number(cell: str, column: Column, marks: set[str], line: int) -> float:
    cell = unicodedata.normalize("NFKC", cell).replace("\N{MINUS SIGN}", "-")
    if column.is_time and (clock := _CLOCK.fullmatch(cell)):
        return 3600 * int(clock[1] or 0) + 60 * int(clock[2]) + float(clock[3].replace(",", "."))
    if _THOUSANDS.fullmatch(cell) and cell[-4] not in marks:
        readings = f"{cell.replace(cell[-4], '')} or {float(cell.replace(',', '.')):.4f}"
        raise create_line_error(line, f"{column.name} {cell!r} has two readings: write {readings}")
    value = float(cell.replace(",", ".")) if _NUMBER.fullmatch(cell) else math.nan
    if not math.isfinite(value) or (column.kind is int and not value.is_integer()):
        expected = "a whole number" if column.kind is int else "a number"
        if column.is_time:
            expected = "a time such as 62.5 or 1:02.5"
        raise create_line_error(
            line, f"expected {expected} for {column.name}, got {repr(cell[:40]) if cell else 'nothing'}"
        )
    return int(value) if column.kind is int else value


def _quote_row(cells: Sequence[str]) -> str:
    return repr(",".join(cells)[:80])
