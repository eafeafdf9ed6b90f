"""Turns the JSON files of Hugging Face, Edge Impulse, Label Studio and ActivityNet into tables."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from neurofed.errors import DataError
from neurofed.options.reading_rules import NEWEST_RULES, ReadingRules
from neurofed.storage.text_files import read_json, read_text
from workloads.data.tables import Record, TableStream

NEEDED_COLUMNS = "the columns file and label, and for parts of videos also start and end"
UNKNOWN_STRUCTURE = f"it is not an export for classification: convert it to a table with {NEEDED_COLUMNS}"
_MAX_COLUMNS = 1024
_Object = dict[str, Any]


def read_json_table(path: Path, rules: ReadingRules = NEWEST_RULES, *, has_regions: bool) -> TableStream:
    """A table with a row for each object of a file. A cell with a list or an object has its JSON text.

    With `has_regions`, the labelled regions of a video are kept, as a list in a cell.

    Raises:
        DataError: if the file has another structure.
    """
    try:
        objects = list(_read_objects(path, rules, has_regions))
        titles = list(dict.fromkeys(title for one in objects for title, _ in one.items()))[:_MAX_COLUMNS]
    except (AttributeError, KeyError, TypeError):
        raise DataError(UNKNOWN_STRUCTURE) from None

    def iter_records() -> Iterator[Record]:
        for number, one in enumerate(objects, 1):
            if one:
                yield Record(number, [format_cell(one.get(title)) for title in titles])

    return TableStream(titles, iter_records)


def _read_objects(path: Path, rules: ReadingRules, has_regions: bool) -> Iterator[_Object]:
    if path.suffix.lower() in (".jsonl", ".ndjson"):
        yield from _read_json_lines(path)
        return
    content = read_json(path, error=DataError)
    if isinstance(content, list):
        for one in content:
            if "annotations" in one and "data" in one:
                yield from _flatten_label_studio(one, rules, has_regions)
            else:
                yield one
    elif "files" in content:
        yield from map(_flatten_edge_impulse, content["files"])
    elif has_regions and "database" in content:
        database = content["database"]
        yield from _flatten_by_file(database if rules < ReadingRules.V0_7 else _name_training_subset(database))
    else:
        yield from _flatten_by_file(content)


def _flatten_by_file(content: _Object) -> Iterator[_Object]:
    for file, value in content.items():
        yield {**value, "file": file} if isinstance(value, dict) else {"file": file, "value": value}


def _name_training_subset(database: _Object) -> _Object:
    """THUMOS has only the subsets `Validation` and `Test`, and the first is its training set."""
    subsets = {file: str(one.get("subset")).lower() for file, one in database.items() if isinstance(one, dict)}
    if set(subsets.values()) != {"validation", "test"}:
        return database
    training = (file for file, subset in subsets.items() if subset == "validation")
    return database | {file: {**database[file], "subset": "train"} for file in training}


def _read_json_lines(path: Path) -> Iterator[_Object]:
    for number, line in enumerate(read_text(path, "JSON lines", DataError).split("\n"), 1):
        try:
            yield json.loads(line.strip() or "{}")
        except (ValueError, RecursionError):
            raise DataError(f"line {number}: expected a JSON object, got {line[:40]!r}") from None


def _flatten_edge_impulse(file: _Object) -> _Object:
    label = file.get("label")
    if isinstance(label, dict):
        label = label.get("labels") or label.get("label")
    row = {"file": file["path"], "label": file.get("boundingBoxes") or label, "split": file.get("category")}
    return {**(file.get("metadata") or {}), **row}


def _flatten_label_studio(task: _Object, rules: ReadingRules, has_regions: bool) -> Iterator[_Object]:
    """A row for each annotation, as in its CSV export. The predictions of models are not labels."""
    for annotation in task["annotations"]:
        if not annotation.get("was_cancelled"):
            answers = _collect_answers(annotation["result"], rules, has_regions)
            yield {"annotation_id": annotation.get("id"), "annotator": None, **task["data"], **answers}


def _collect_answers(results: list[_Object], rules: ReadingRules, has_regions: bool) -> _Object:
    """The answers of an annotation, by the name of their control."""
    answers: _Object = {}
    keeps_regions = rules >= ReadingRules.V0_7  # before, a later answer of the same name replaced them
    regions: _Object = {} if keeps_regions else answers
    for result in results:
        if has_regions and (result.get("type") == "relation" or (keeps_regions and _repeats_box(result))):
            continue
        name = result.get("from_name", "choice")
        value = result["value"]
        if has_regions and value.keys() & {"start", "ranges"}:
            regions.setdefault(name, []).append(value)
            answers.setdefault(name, None)  # the columns keep their order
        elif rules >= ReadingRules.V0_8 and "text" in value and isinstance(answers.get(name), dict):
            answers[name] = {"text": [answers[name].get("text"), value["text"]]}  # each box has its own text area
        else:
            answers[name] = value.get("choices", value)
    return answers | regions


def _repeats_box(result: _Object) -> bool:
    """Label Studio can store the label of a box as a result of the timeline, without its ranges."""
    return "sequence" in result["value"] and "timelinelabels" in result["value"] and "ranges" not in result["value"]


def format_cell(value: Any) -> str:
    """A JSON value as the text of a cell."""
    if value is None:
        return ""
    text = value.strip() if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return text.encode(errors="backslashreplace").decode()  # JSON may have half of a surrogate pair
