"""Gives clips their captions, splits and groups from a table. Its rows name files as those of a table of labels do."""

from __future__ import annotations

import ast
import contextlib
import functools
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, NamedTuple

import xxhash

from neurofed.errors import DataError
from workloads.data import videos
from workloads.data.private.labels.assignment import TableReport, assign_rows, match_rows
from workloads.data.private.labels.columns import GROUP
from workloads.data.private.labels.file_index import FileIndex
from workloads.data.private.labels.json_exports import read_json_table
from workloads.data.private.labels.rows import LabelRow, LabelTable, convert_text_rows
from workloads.data.private.labels.survey import TableSurvey, refuse_large_table
from workloads.data.private.labels.table_names import CSV_ENDINGS, JSON_ENDINGS, TEXT_ENDINGS
from workloads.data.private.layouts import Entry
from workloads.data.private.reading_options import ReadingOptions
from workloads.data.private.walk import get_ending, remove_ending
from workloads.data.tables import FILE, LABEL, SPLIT, Column, Table, match_titles, read_table, stream_table

CAPTIONS: Final = "captions.csv"
"""The usual name of the table. A clip may have several rows."""
CAPTION: Final = Column("caption", "captions sentence sentences description text annotation comment")
_SURE_CAPTION: Final = Column("caption", "captions sentence sentences text")
_ENDINGS: Final = (*CSV_ENDINGS, ".jsonl", ".json", ".txt")


class Caption(NamedTuple):
    """A caption as its owner wrote it, and its line in the table."""

    line: int
    text: str


@dataclass(frozen=True, slots=True)
class CaptionTable:
    """The captions of a folder.

    Attributes:
        path: that of their table in the folder; empty if there is none.
        by_clip: the captions of each clip, by its path.
        problem: why there are no captions.
    """

    path: str = ""
    by_clip: Mapping[str, Sequence[Caption]] = field(default_factory=dict)
    problem: str = ""


def find_caption_table(folder: Path, files: Iterable[str], *, has_classes: bool = False) -> str:
    """The table of captions among the paths of a folder, or "". Beside classes, only `CAPTIONS` is one."""
    tables = [path for path in files if "/" not in path and get_ending(path) in _ENDINGS]
    if CAPTIONS in tables or has_classes:
        return CAPTIONS if CAPTIONS in tables else ""
    tables.sort(key=lambda path: (_ENDINGS.index(get_ending(path)), path))
    named = (path for path in tables if remove_ending(path).lower() == "captions")
    exported = (path for path in tables if remove_ending(path) == "metadata" and _has_only_captions(folder / path))
    return next(named, "") or next(exported, "")


def has_caption_table(folder: Path, *, has_classes: bool) -> bool:
    """As `find_caption_table`, for a folder that was not listed."""
    if (folder / CAPTIONS).is_file():
        return True
    with contextlib.suppress(OSError):
        files = [file.name for file in folder.iterdir() if file.suffix.lower() in _ENDINGS]
        return bool(find_caption_table(folder, files, has_classes=has_classes))
    return False


def _has_only_captions(path: Path) -> bool:
    """Hugging Face's `metadata` may have labels instead."""
    with contextlib.suppress(DataError, OSError):
        is_json = get_ending(path.name) in JSON_ENDINGS
        stream = read_json_table(path, has_regions=False) if is_json else stream_table(path, (FILE, _SURE_CAPTION))
        return match_titles(stream.titles, (_SURE_CAPTION, LABEL)).keys() == {CAPTION.name}
    return False


def apply_captions(
    folder: Path, path: str, entries: Sequence[Entry], options: ReadingOptions
) -> tuple[list[Entry], TableReport, CaptionTable]:
    """The entries with the splits and groups of a table, what was done with it, and its captions.

    Raises:
        ConfigError: if two rows give a clip different splits or groups.
    """
    survey = TableSurvey(path, FileIndex(entries), is_explicit=True)
    report = TableReport(used={path: f"captions from {path}"})
    try:
        refuse_large_table(folder / path, survey)
        digest = xxhash.xxh3_128_digest((folder / path).read_bytes())
        rows = _read_rows(folder / path, tuple(options.columns.items()), digest)
    except (DataError, OSError) as error:
        problem = str(error) if str(folder / path) in str(error) else f"{folder / path}: {error}"
        return list(entries), report, CaptionTable(path, problem=problem)
    files = {name: _choose_name(survey, name) for name in {row.file for row in rows}}
    matches, report.unused_rows = match_rows(
        survey, LabelTable([row._replace(file=files[row.file]) for row in rows], {})
    )
    if not matches:
        got = f"line {rows[0].line} names {rows[0].file[:80]!r}" if rows else "the table has no rows"
        such_as = f", such as {entries[0].path!r}" if entries else ""
        problem = f"{folder / path}: no row names a video of this folder{such_as}: {got}; write lines FILE,CAPTION"
        return list(entries), replace(report, unused_rows=[]), CaptionTable(path, problem=problem)
    by_clip: dict[str, list[Caption]] = {}
    for entry, row, _ in matches:
        by_clip.setdefault(entry.path, []).extend(Caption(row.line, text) for text in _split_list(row.label))
    unlabelled = [match._replace(row=match.row._replace(label="")) for match in matches]
    assigned, _ = assign_rows(entries, unlabelled, options, report)
    names = {entry.path: entry.name for entry in entries}  # a folder is no session here, so it stays in the name
    assigned = [replace(entry, name=names[entry.path], group=entry.table_group) for entry in assigned]
    return assigned, report, CaptionTable(path, by_clip)


def _choose_name(survey: TableSurvey, name: str) -> str:
    """A video may have been converted to another format since the table was written."""
    is_converted = get_ending(name) in videos.ENDINGS and not survey.index.find(name, survey.path)
    return remove_ending(name) if is_converted and survey.index.find(remove_ending(name), survey.path) else name


@functools.lru_cache(maxsize=8)  # each task of each round asks again, and a large table takes seconds
def _read_rows(path: Path, stated: tuple[tuple[str, str], ...], _digest: bytes) -> list[LabelRow]:
    """The rows, with the caption as their label. The option `label` names the column of captions."""
    titles = dict(stated)
    optional = [replace(column, needs_title=True) for column in (SPLIT, GROUP) if titles.get(column.name) != ""]
    caption = replace(CAPTION, synonyms=titles.get("label") or CAPTION.synonyms)
    columns = [_retitle(column, titles) for column in (FILE, caption, *optional)]
    table = _read_columns(path, columns)
    return convert_text_rows(table.rows, CAPTION.name)


def _retitle(column: Column, titles: Mapping[str, str]) -> Column:
    title = titles.get(column.name)
    return replace(column, synonyms=title.replace(" ", "_")) if title else column


def _read_columns(path: Path, columns: Sequence[Column]) -> Table:
    if get_ending(path.name) in TEXT_ENDINGS:
        return read_table(path, columns, "lines FILE,CAPTION", extra_cells="join")
    stream = read_json_table(path, has_regions=False)
    positions = match_titles(stream.titles, (columns[0], replace(columns[1], synonyms=f"{columns[1].synonyms} value")))
    if len(positions) < 2:
        raise DataError("expected objects with the keys file and caption, or a list of captions for each file")
    return stream.read_columns(columns, positions | match_titles(stream.titles, columns[2:]))


def _split_list(cell: str) -> list[str]:
    """The captions in a cell. JSON and pandas write several as a list."""
    if cell.startswith("[") and cell.endswith("]"):
        for parse in (json.loads, ast.literal_eval):
            with contextlib.suppress(ValueError, SyntaxError, TypeError, RecursionError, MemoryError):
                if isinstance(texts := parse(cell), list) and all(isinstance(text, str) for text in texts):
                    return [text.encode(errors="replace").decode() for text in texts]
    return [cell]
