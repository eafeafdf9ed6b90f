"""Tells from the first lines of a text whether it has time ranges."""

from __future__ import annotations

import itertools
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from neuro_engine.text_files import open_text
from workloads.data.private.labels.table_names import ANNOTATION_ENDINGS, TEXT_ENDINGS
from workloads.data.private.labels.time_columns import TIME, has_range_titles
from workloads.data.private.labels.unread_times import are_ranges
from workloads.data.private.walk import get_ending
from workloads.readers import videos

CLOCK: Final = re.compile(r"[0-9]{2}:[0-9]{2}:[0-9]{2}[.,][0-9]{3}")
_HEAD_CHARS: Final = 4096
_HEAD_LINES: Final = 12
_GAP: Final = r"[,;\t| ]+"
_TIMED_LINE: Final = re.compile(rf"({TIME}){_GAP}({TIME}){_GAP}[^\W\d].*|[^\W\d][^,;\t|]*{_GAP}({TIME}){_GAP}({TIME})")
"""A start and an end, before or after a label."""
_MAX_TIMES: Final = 14
"""A row may have three times in four formats, and two other numbers."""


def read_head(path: Path) -> list[str]:
    """The first lines that are not empty."""
    with open_text(path) as file:
        lines = file.read(_HEAD_CHARS).splitlines()
    return [line for line in lines if line.strip(' ,;\t"')][:_HEAD_LINES]


def split_roughly(line: str) -> list[str]:
    """The cells of a line whose delimiter is not known."""
    return [cell.strip(' "\xa0\ufeff') for cell in re.split(r"[,;\t|]", line)]


def find_range_titles(head: Sequence[str]) -> list[str]:
    """The cells of the first line that has titles such as start and end."""
    return next(filter(has_range_titles, map(split_roughly, head)), [])


def has_time_ranges(path: Path) -> bool:
    """Whether a file looks like annotations of a video."""
    ending = get_ending(path.name)
    try:
        return ending in ANNOTATION_ENDINGS or (ending in TEXT_ENDINGS and has_times(read_head(path)))
    except OSError:
        return False


def has_times(head: Sequence[str]) -> bool:
    """Whether the first lines of a text have time ranges, with or without titles."""
    if list_timed_rows(head) or find_range_titles(head) or find_line_with_clocks(head):
        return True
    lines = [_TIMED_LINE.fullmatch(line.replace('"', "").strip()) for line in head[-2:]]
    return are_ranges([(line[1] or line[3], line[2] or line[4]) for line in lines if line])


def find_line_with_clocks(head: Sequence[str]) -> str:
    """The first line with two times like 00:01:02.500, if it begins with a word that is no video; else empty."""
    line = next((line for line in head if len(CLOCK.findall(line)) > 1), "")
    return line if starts_with_word(split_roughly(line)) and "-->" not in line else ""


def starts_with_word(cells: Sequence[str]) -> bool:
    """Whether the first cell is neither a time nor the name of a video."""
    return not re.fullmatch(TIME, cells[0]) and get_ending(cells[0]) not in videos.ENDINGS


def list_timed_rows(head: Sequence[str]) -> list[list[str]]:
    """The rows of a table with tabs, if each has a start and a later end in any format, and words or clock times."""
    lines = (line for line in head if "\t" in line and not line.startswith(("#", '"#')))
    rows = [[cell.strip(' "') for cell in line.split("\t")] for line in lines]
    if len(rows) > 1:
        rows.pop()  # the head may end within a row
    for cells in rows:
        times = [cell for cell in cells if re.fullmatch(TIME, cell)]
        has_range = any(are_ranges([pair]) for pair in itertools.combinations(times[:_MAX_TIMES], 2))
        if not has_range or len(times) > _MAX_TIMES or not any(cell[:1].isalpha() or ":" in cell for cell in cells):
            return []
    return rows
