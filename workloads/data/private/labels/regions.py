"""Gives each region a row, in tables whose cells list the labelled regions of a video as JSON.

{"start": 1.5, "end": 3, "labels": ["fall"]}
{"segment": [1.5, 3], "label": "fall"}
[1.5, 3]                                        in a column `segment`

A region's label is its class. If all regions have the same label, the region's choice is the class.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from neuro_engine.nesting import parse_json
from neurofed.errors import DataError
from workloads.data.private.labels.columns import REGION_LABEL
from workloads.data.private.labels.json_tables import format_cell
from workloads.data.private.labels.time_columns import find_time_role
from workloads.data.tables import Record, TableStream, normalize_title

_HEAD_ROWS: Final = 1000
_LABEL_KEYS: Final = ("labels", "label", "choices")
_PAIR_TITLES: Final = ("segment", "interval", "timerange", "timespan")


class _Region(NamedTuple):
    start: str
    end: str
    label: str = ""
    is_choice: bool = False


def expand_regions(stream: TableStream, *, is_export: bool) -> TableStream | None:
    """The table with a row for each region. None if it has no regions. An export may begin with many empty rows.

    Raises:
        DataError: if a cell with regions is damaged.
    """
    head = itertools.islice(stream.iter_records(), None if is_export else _HEAD_ROWS)
    if not any(_read_regions(record, stream.titles) for record in head):
        return None
    rows = [(record, _read_regions(record, stream.titles)) for record in stream.iter_records()]
    regions = [item for _, found in rows for item in found]
    labelling = _rank_label_columns(regions)
    with_regions = {at for at, _ in regions}
    for record, found in rows:
        for at in with_regions.difference(at for at, _ in found):
            if record.get(at) not in ("", "[]"):
                raise DataError(f"line {record.line}: expected regions, got {record.get(at)[:40]!r}: export it again")
    kept = [at for at, title in enumerate(stream.titles) if at not in with_regions and not find_time_role(title)]
    titles = [
        "start",
        "end",
        *(stream.titles[at] if rank else REGION_LABEL for rank, at in enumerate(labelling)),
        *(stream.titles[at] for at in kept),
    ]
    records = [
        Record(record.line, [*cells, *map(record.get, kept)])
        for record, found in rows
        for cells in _join_regions(found, labelling)
    ]
    return TableStream(titles, lambda: iter(records))


def _rank_label_columns(regions: Sequence[tuple[int, _Region]]) -> list[int]:
    """A region's label is its class, unless all have the same one. Its choice is the class then."""
    labels: dict[int, set[str]] = {}
    choices = set()
    for at, region in regions:
        if region.label:
            labels.setdefault(at, set()).add(region.label)
        if region.is_choice:
            choices.add(at)
    return sorted(labels, key=lambda at: (len(labels[at]) < 2, at in choices))


def _join_regions(regions: Sequence[tuple[int, _Region]], labelling: Sequence[int]) -> Iterator[list[str]]:
    """The times and labels of a row's regions. Those in several columns are one region if their times are equal."""
    by_times: dict[tuple[str, str], dict[int, list[str]]] = {}
    for at, region in regions:
        by_times.setdefault((region.start, region.end), {}).setdefault(at, []).append(region.label)
    for times, labels in (by_times or {("", ""): {}}).items():
        for cells in itertools.zip_longest(*(labels.get(at, [""]) for at in labelling), [""], fillvalue=""):
            yield [*times, *cells[:-1]]


def _read_regions(record: Record, titles: Sequence[str]) -> list[tuple[int, _Region]]:
    """The regions in a row, each with its column."""
    regions = []
    for at, (title, cell) in enumerate(zip(titles, record.cells, strict=False)):
        if cell.startswith("["):
            with contextlib.suppress(AttributeError, KeyError, TypeError, ValueError):
                regions += [(at, region) for region in _parse_regions(title, parse_json(cell))]
    return regions


def _parse_regions(title: str, values: list[Any]) -> Iterator[_Region]:
    """Raises one of many errors if these are no regions."""
    if normalize_title(title) in _PAIR_TITLES and not any(isinstance(value, dict | list) for value in values):
        values = [{"segment": values}]
    for value in values:
        label = next((value[key] for key in _LABEL_KEYS if key in value), None)
        if isinstance(label, list) and len(label) == 1:
            (label,) = label
        start, end = value["segment"] if "segment" in value else (value["start"], value["end"])
        yield _Region(format_cell(start), format_cell(end), format_cell(label), "choices" in value)
