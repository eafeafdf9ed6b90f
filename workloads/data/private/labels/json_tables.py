"""Turns JSON objects into the rows of a table."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from neuro_engine.nesting import parse_json
from neurofed.errors import DataError
from neurofed.storage.text_files import read_json, read_text
from workloads.data.tables import Record, TableStream

NEEDED_COLUMNS = "the columns file and label, and for parts of videos also start and end"
UNKNOWN_STRUCTURE = f"NeuroFed does not read its structure: convert it to a table with {NEEDED_COLUMNS}"
_MAX_COLUMNS = 1024
JsonObject = dict[str, Any]


def read_json_content(path: Path) -> Any:
    """The content of a JSON file, or a list with that of each line of JSON Lines. Raises `DataError` if damaged."""
    if path.suffix.lower() not in (".jsonl", ".ndjson"):
        return read_json(path, error=DataError)
    objects = []
    for number, line in enumerate(read_text(path, "JSON lines", DataError).split("\n"), 1):
        try:
            objects.append(parse_json(line.strip() or "{}"))
        except ValueError:
            raise DataError(f"line {number}: expected a JSON object, got {line[:40]!r}") from None
    return objects


def tabulate_json(content: Any) -> TableStream:
    """The table of a list of objects, or of an object with a value for each file. Errors are those of `tabulate`."""
    return tabulate(content if isinstance(content, list) else _flatten_by_file(content))


def tabulate(source: Iterable[JsonObject]) -> TableStream:
    """A table with a row for each object. A cell with a list or an object has its JSON text.

    Raises:
        DataError: if these are no objects, or if a generator of them meets a structure that it does not expect.
    """
    try:
        objects = list(source)
        titles = list(dict.fromkeys(title for one in objects for title, _ in one.items()))[:_MAX_COLUMNS]
    except (AttributeError, KeyError, TypeError):
        raise DataError(UNKNOWN_STRUCTURE) from None

    def iter_records() -> Iterator[Record]:
        for number, one in enumerate(objects, 1):
            if one:
                yield Record(number, [format_cell(one.get(title)) for title in titles])

    return TableStream(titles, iter_records)


def _flatten_by_file(content: Mapping[str, Any]) -> Iterator[JsonObject]:
    for file, value in content.items():
        yield {**value, "file": file} if isinstance(value, dict) else {"file": file, "value": value}


def format_cell(value: Any) -> str:
    """A JSON value as the text of a cell."""
    if value is None:
        return ""
    text = value.strip() if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return text.encode(errors="backslashreplace").decode()  # JSON may have half of a surrogate pair
