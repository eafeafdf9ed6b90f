"""Reads the rows of a table that names examples."""

from __future__ import annotations

import itertools
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from neurofed.errors import DataError
from workloads.data.clip_paths import TimeRange
from workloads.data.private.class_names import normalize_name
from workloads.data.private.labels.columns import (
    TEXT_COLUMNS,
    TIME_COLUMNS,
    counts_frames,
    find_unit_s,
    is_label_studio,
    is_technical,
    list_other_columns,
)
from workloads.data.private.labels.survey import TableSurvey
from workloads.data.private.labels.table_names import ROBOFLOW, has_label_name
from workloads.data.private.reading_options import ReadingOptions, advise_option
from workloads.data.private.split_names import parse_split
from workloads.data.private.walk import get_name
from workloads.data.tables import Record, Row, TableStream, normalize_title, read_table

_HEAD_ROWS: Final = 20
_PROSE_TITLES: Final = ("caption", "text", "prompt", "sentence", "comment", "notes")
_WHOLE_NUMBER = re.compile(r"([0-9]+)\.0+")
"""As pandas writes a column of whole numbers that has a gap."""
_TIME = re.compile(r"[0-9][0-9:.,]*")
_YES = re.compile(r"1([.,]0+)?(e\+0+)?|true", re.IGNORECASE)
_NO = re.compile(r"|0([.,]0+)?(e\+0+)?|false", re.IGNORECASE)


class LabelRow(NamedTuple):
    """What a row says of a file. A file with several labels has a row for each."""

    line: int
    file: str
    label: str = ""
    split: str = ""
    group: str = ""
    time_range: TimeRange | None = None


class LabelTable(NamedTuple):
    """The rows of a table, the title of each column that was read by its meaning, and the other titles."""

    rows: Sequence[LabelRow]
    titles: Mapping[str, str]
    other_titles: Sequence[str] = ()


def read_rows(
    folder: Path, survey: TableSurvey, stream: TableStream, options: ReadingOptions, *, has_time: bool
) -> LabelTable:
    """Read a table. Its columns of times are read only if the examples last for some time (`has_time`).

    Raises:
        DataError: if it cannot be understood.
    """
    if not stream.titles:
        return LabelTable(_read_without_titles(folder, survey, stream, has_time=has_time), {})
    columns = (*TEXT_COLUMNS, *TIME_COLUMNS) if has_time else TEXT_COLUMNS
    positions = {column.name: survey.positions[column.name] for column in columns if column.name in survey.positions}
    if get_name(survey.path) == ROBOFLOW:  # a class may be called `track` or `stop`
        positions = {"file": positions["file"]}
    others = list_other_columns(stream.titles, positions)
    one_hot: Sequence[int] = ()
    if "label" not in positions and "label" not in options.columns and survey.is_explicit:
        if get_name(survey.path) == ROBOFLOW:
            one_hot = _list_binary_columns(stream, positions["file"])
        elif _is_one_hot(stream, others):
            one_hot = others
        elif len(others) == 1 and _may_be_label(survey, stream, stream.titles[others[0]]):
            positions["label"] = others[0]
    if len(positions) == 1 and not one_hot and not survey.is_explicit:
        return LabelTable([], {})
    table = stream.read_columns(columns, positions)
    rows = list(_convert_rows(table.rows, table.titles, options))
    titles = dict(table.titles)
    if one_hot:
        labels = {record.line: _read_one_hot(record, stream.titles, one_hot) for record in stream.iter_records()}
        rows = [row._replace(label=label) for row in rows for label in labels[row.line]]
        titles["label"] = "a column for each class"
    unused = [stream.titles[at] for at in others if at not in one_hot and at not in positions.values()]
    if "split" in titles and not any(row.split for row in rows):
        if "split" in options.columns:
            raise DataError(f"the column {titles['split']!r} names no split: write train, val or test into it")
        unused.insert(0, titles.pop("split"))
    return LabelTable(rows, titles, [title for title in unused if not is_technical(title)])


def _may_be_label(survey: TableSurvey, stream: TableStream, title: str) -> bool:
    """Whether the only column without a meaning has the labels, as `breed` has in a `labels.csv`."""
    if is_technical(title) or normalize_title(title) in _PROSE_TITLES:
        return False
    return has_label_name(survey.path) or is_label_studio(stream.titles)


def _read_without_titles(folder: Path, survey: TableSurvey, stream: TableStream, *, has_time: bool) -> list[LabelRow]:
    """A list of files, or the columns file, label, split and group in this order."""
    if not survey.is_explicit:
        return []
    head = [record.cells for record in itertools.islice(stream.iter_records(), _HEAD_ROWS)]
    if all(len(cells) == 1 for cells in head):
        return [LabelRow(record.line, record.get(0)) for record in stream.iter_records()]
    numbers = sum(bool(_TIME.fullmatch(cell)) for cell in head[-1][survey.positions["file"] + 1 :])
    has_split = any(parse_split(cell)[0] for cell in head[-1][2:3])
    if len(head[-1]) > len(TEXT_COLUMNS) + 1 or (has_time and numbers > 1 and not has_split):
        example = "file,start,end,label" if has_time else "file,label"
        raise DataError(f"its columns have no known titles: give it a first row such as {example}")
    table = read_table(folder / survey.path, TEXT_COLUMNS, "a table of labels")
    return list(_convert_rows(table.rows, {}, ReadingOptions()))


def _convert_rows(rows: Sequence[Row], titles: Mapping[str, str], options: ReadingOptions) -> Iterator[LabelRow]:
    splits = {cell: parse_split(cell)[0] for cell in {row["split"] for row in rows}}
    if any(splits.values()):
        splits = {cell: split or cell or "no split" for cell, split in splits.items()}
    units_s = {
        column.name: find_unit_s(titles[column.name], options) for column in TIME_COLUMNS if column.name in titles
    }
    if len(units_s) == 1:
        found, missing = ("start", "end") if "start" in units_s else ("end", "start")
        raise DataError(
            f"it has the column {titles[found]!r}, but none with the title {missing!r}: rename or add one, or to use "
            f"whole videos, {advise_option('start', '')}"
        )
    for row in rows:
        time_range = _read_time_range(row, titles, units_s)
        for label in _split_labels(row):
            yield LabelRow(
                row.line,
                row["file"],
                _clean_label(label),
                splits[row["split"]],
                normalize_name(row["group"]),
                time_range,
            )


def _read_time_range(row: Row, titles: Mapping[str, str], units_s: Mapping[str, float]) -> TimeRange | None:
    times_s = {name: row[name] * unit_s for name, unit_s in units_s.items() if row[name] is not None}
    if not times_s:
        return None
    if missing := units_s.keys() - times_s.keys():
        raise DataError(
            f"line {row.line}: {titles[missing.pop()]!r} is empty: give both times, or none for a whole video"
        )
    if "duration" in times_s:
        times_s["end"] = times_s["start"] + times_s["duration"]
    elif counts_frames(titles["end"]):  # the last frame belongs to the range
        times_s["end"] += units_s["end"]
    return TimeRange(times_s["start"] + 0.0, times_s["end"])  # the sum turns -0.0 into 0.0


def _split_labels(row: Row) -> list[str]:
    """The labels in a cell. Exports write several as JSON."""
    cell = row["label"]
    if not cell.startswith(("[", "{")):
        return [cell]
    try:
        labels = json.loads(cell)
    except (ValueError, RecursionError):
        return [cell]
    if isinstance(labels, dict):
        labels = labels.get("choices")
    if not isinstance(labels, list) or any(isinstance(label, dict | list) for label in labels):
        raise DataError(
            f"line {row.line}: expected a class, got {cell[:40]!r}: boxes, masks and timelines are not read, so export "
            "a project for classification"
        )
    return [str(label).encode(errors="backslashreplace").decode() for label in labels] or [""]


def _clean_label(label: str) -> str:
    number = _WHOLE_NUMBER.fullmatch(label)
    return number[1] if number else normalize_name(label)


def _list_binary_columns(stream: TableStream, file_position: int) -> list[int]:
    """Roboflow's columns of classes, without remarks that somebody has added."""
    head = list(itertools.islice(stream.iter_records(), _HEAD_ROWS))
    positions = []
    for at, title in enumerate(stream.titles):
        cells = [record.get(at) for record in head if record.get(at)]
        is_text = cells and not any(cell[0].isdigit() or _is_binary(cell) for cell in cells)
        if title and at != file_position and not is_text:
            positions.append(at)
    return positions


def _is_binary(cell: str) -> bool:
    return bool(_YES.fullmatch(cell) or _NO.fullmatch(cell))


def _is_one_hot(stream: TableStream, positions: Sequence[int]) -> bool:
    cells = (record.get(at) for record in stream.iter_records() for at in positions)
    return len(positions) > 1 and all(map(_is_binary, cells))


def _read_one_hot(record: Record, titles: Sequence[str], positions: Sequence[int]) -> list[str]:
    labels = []
    for at in positions:
        if _YES.fullmatch(cell := record.get(at)):
            labels.append(titles[at])
        elif not _NO.fullmatch(cell):
            raise DataError(f"line {record.line}: expected 0 or 1 for the class {titles[at]!r}, got {cell[:40]!r}")
    return [label for label in labels if label != "Unlabeled"] or [""]  # Roboflow's column for files without a label
