"""Makes sure that no times are ignored, because the label of a moment would then be that of a whole video."""

from __future__ import annotations

import contextlib
import itertools
import re
from collections.abc import Mapping, Sequence
from typing import Final

from neurofed.errors import DataError
from workloads.data.private.labels.columns import is_technical, list_other_columns
from workloads.data.private.labels.time_columns import TIME, find_time_role
from workloads.data.private.reading_options import advise_option, format_options
from workloads.data.private.split_names import split_into_words
from workloads.data.tables import FILE, Record, TableStream, match_titles

_HEAD_ROWS: Final = 20
_MAX_TITLES: Final = 4
_MAX_DIGITS: Final = 8
"""A longer whole number is a date, or identifies something."""
_TIME: Final = re.compile(rf"-1|(?![0-9]{{{_MAX_DIGITS + 1}}}){TIME}")
_SPAN: Final = re.compile(
    rf"^{TIME} ?(?:-+>?|\u2013) ?{TIME}$|[\[(]\"?{TIME}\"?, ?\"?{TIME}\"?[\])]|(?:^| ){TIME} {TIME}(?:;|$)"
    r"|[\"'](?:start|begin)\w*[\"']: ?[\"']?[0-9]"
)
"""Two times in one cell: `1:02-1:05`, `[3, 7]`, Charades' `c092 11.9 21.2;`, or a JSON object."""
_LEADING_TIMES: Final = re.compile(rf"\S+ {TIME} {TIME}(?![0-9])")
_TIME_WORDS: Final = frozenset(
    {"start", "begin", "onset", "end", "stop", "offset", "in", "out", "t", "time", "timestamp", "frame", "second"}
)


def describe_unread_times(table: str, stream: TableStream, positions: Mapping[str, int]) -> str:
    """A warning if a table of videos has no time ranges, but columns that look like times; else empty."""
    if not (found := _find_time_columns(stream, positions)):
        return ""
    advice = "give it a first row with titles such as file,start,end,label"
    if stream.titles and len(found) > 1:
        start, end = (stream.titles[at] for at in found[:2])
        advice = f"if they are ranges, {advise_option('start', start)}, and `{format_options({'end': end})}`"
    elif stream.titles:
        advice = "if they are ranges, give it the columns start and end"
    return (
        f"{table} seems to have times{_name_columns(stream, found)}, but whole videos are used: {advice}; "
        f"else {advise_option('start', '')}"
    )


def list_caption_doubts(table: str, stream: TableStream) -> list[str]:
    """A warning if a table of captions has times. Its other faults are named when the captions are read."""
    with contextlib.suppress(DataError, OSError):
        found = _find_time_columns(stream, match_titles(stream.titles, (FILE,)) or {"file": 0})
        lines = [" ".join(record.cells) for record in _read_head(stream) if not stream.titles]
        if found or (lines and all(map(_LEADING_TIMES.match, lines))):
            return [
                f"{table} seems to have times{_name_columns(stream, found)}, but each caption describes its whole "
                "video: cut each range into a file of its own, and write lines FILE,CAPTION"
            ]
    return []


def _name_columns(stream: TableStream, positions: Sequence[int]) -> str:
    titles = [repr(stream.titles[at]) for at in positions[:_MAX_TITLES] if stream.titles]
    return f" ({', '.join(titles)})" if titles else ""


def _read_head(stream: TableStream) -> list[Record]:
    return list(itertools.islice(stream.iter_records(), _HEAD_ROWS))


def _find_time_columns(stream: TableStream, positions: Mapping[str, int]) -> list[int]:
    """The unused columns with two times in a cell, with times below a fitting title, or with a start beside an end."""
    head = _read_head(stream)
    titles = stream.titles or [""] * max((len(record.cells) for record in head), default=0)
    unused = list_other_columns(titles, positions) if stream.titles else range(len(titles))
    found = set()
    numeric = []
    for at in unused:
        cells = [record.get(at) for record in head if record.get(at)]
        words = split_into_words(titles[at])
        is_named = find_time_role(titles[at]) in ("start", "end") or not _TIME_WORDS.isdisjoint(words)
        is_other = is_technical(titles[at]) or not {"id", "length"}.isdisjoint(words)
        if not cells or at == positions.get("file") or (is_other and not is_named):
            continue
        if all(map(_TIME.fullmatch, cells)):
            numeric.append(at)
            if is_named or ":" in cells[0]:
                found.add(at)
        elif 2 * sum(bool(_SPAN.search(cell)) for cell in cells) > len(cells) or "timestamps" in words:
            found.add(at)
    for first, second in itertools.pairwise(numeric):
        if second == first + 1 and are_ranges([(record.get(first), record.get(second)) for record in head]):
            found.update((first, second))
    return sorted(found)


def are_ranges(pairs: Sequence[tuple[str, str]]) -> bool:
    """Whether each first time is before the second. Cells that are empty or -1 stand for no range."""
    times = [[_parse_roughly(cell) for cell in pair] for pair in pairs if {"", "-1"}.isdisjoint(pair)]
    return bool(times) and all(start < end for start, end in times)


def _parse_roughly(time: str) -> float:
    return float(sum(float(part) * 60**place for place, part in enumerate(time.replace(",", ".").split(":")[::-1])))
