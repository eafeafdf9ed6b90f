"""The exports of Label Studio: JSON, JSON-MIN and CSV, with choices, regions on the sound track, or a timeline.

A timeline counts frames from 1, at the rate of the project and not of the video. The export does not have that rate.
"""

from __future__ import annotations

import contextlib
import json
import math
import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from neuro_engine.nesting import parse_json
from neurofed.errors import ConfigError
from workloads.data.private.labels.columns import FRAME_RATE
from workloads.data.private.labels.file_index import Naming, decode_address
from workloads.data.private.labels.json_tables import JsonObject, tabulate
from workloads.data.private.labels.table_files import Sheet, TableFile, TableFormat
from workloads.data.private.labels.timed_text import split_roughly
from workloads.data.private.reading_options import advise_option
from workloads.data.tables import Record, TableStream, match_titles, normalize_title

_MARKS: Final = frozenset({"annotationid", "annotator"})
_OWN_TITLES: Final = _MARKS | {"id", "createdat", "updatedat", "leadtime", "agreement"}
"""These columns describe the work of labelling."""
_TIMELINE_KEY: Final = "timelinelabels"
_DEFAULT_RATE: Final = 24
_LOCAL_FILES: Final = "/data/local-files/?d="
_UPLOAD: Final = re.compile(r".*upload/[0-9]+/[0-9a-f]{8}-([^/]+)")
"""An uploaded file gets a hash before its name."""


def _matches(file: TableFile) -> bool:
    if not isinstance(file.json, list):
        return any(_has_marks(split_roughly(line)) or _TIMELINE_KEY in line for line in file.head)
    keys = {key for one in file.json if isinstance(one, dict) for key in one}
    return _has_marks(keys) or any(map(_is_task, file.json)) or _TIMELINE_KEY in str(file.json[:1])


def _has_marks(titles: Iterable[str]) -> bool:
    return _MARKS.issubset(map(normalize_title, titles))


def _is_task(one: Any) -> bool:
    return isinstance(one, dict) and "annotations" in one and "data" in one


def _read(file: TableFile) -> Sheet:
    stream = tabulate(_flatten(file.json)) if file.json else file.open_table()
    hidden = _OWN_TITLES.difference(map(normalize_title, file.options.columns.values()))
    titles = ["" if normalize_title(title) in hidden else title for title in stream.titles]
    rate_at = match_titles(titles, (FRAME_RATE,)).get(FRAME_RATE.name)

    def iter_records() -> Iterator[Record]:
        for record in stream.iter_records():
            rate = "" if rate_at is None else record.get(rate_at)
            yield Record(record.line, [_convert_timeline(file, cell, rate) for cell in record.cells])

    return Sheet(TableStream(titles, iter_records, stream.delimiter), "choice")


def _flatten(tasks: Iterable[JsonObject]) -> Iterator[JsonObject]:
    """A row for each annotation, as in the CSV export. The predictions of models are not labels."""
    for task in tasks:
        if not _is_task(task):
            yield task
            continue
        for annotation in task["annotations"]:
            if not annotation.get("was_cancelled"):
                yield {**task["data"], **_collect_answers(annotation["result"])}


def _collect_answers(results: Iterable[JsonObject]) -> JsonObject:
    """The answers of an annotation, by the name of their control."""
    answers: JsonObject = {}
    regions: JsonObject = {}
    for result in results:
        if result.get("type") == "relation" or _repeats_box(result["value"]):
            continue
        name = result.get("from_name", "choice")
        value = result["value"]
        if value.keys() & {"start", "ranges"}:
            regions.setdefault(name, []).append(value)
            answers.setdefault(name, None)  # the columns keep their order
        elif "text" in value and isinstance(answers.get(name), dict):
            answers[name] = {"text": [answers[name].get("text"), value["text"]]}  # each box has its own text area
        else:
            answers[name] = value.get("choices", value)
    return answers | regions


def _repeats_box(value: JsonObject) -> bool:
    """The label of a box can be stored as a result of the timeline, without its ranges."""
    return "sequence" in value and _TIMELINE_KEY in value and "ranges" not in value


def _convert_timeline(file: TableFile, cell: str, rate_cell: str) -> str:
    """The cell with its regions in seconds. Any other cell stays, also a damaged one, which is refused later."""
    if not file.index.has_clips or not cell.startswith("[") or '"ranges"' not in cell:
        return cell
    rate = _find_rate(file, rate_cell)
    with contextlib.suppress(AttributeError, KeyError, OverflowError, TypeError, ValueError):
        return json.dumps([region for value in parse_json(cell) for region in _convert_ranges(value, rate)])
    return cell


def _convert_ranges(value: JsonObject, rate: float) -> Iterator[JsonObject]:
    labels = {key.replace(_TIMELINE_KEY, "labels"): item for key, item in value.items() if key != "ranges"}
    for one in value["ranges"]:
        yield {**labels, "start": max(0.0, float(one["start"]) - 1) / rate, "end": float(one["end"]) / rate}


def _find_rate(file: TableFile, rate_cell: str) -> float:
    with contextlib.suppress(ValueError):
        if 0 < (rate := file.options.frame_rate or float(rate_cell.replace(",", "."))) < math.inf:
            return rate
    raise ConfigError(
        f"{file.path} counts frames, but does not say at which rate. Label Studio uses the frameRate of the tag "
        f"<Video> in the project's labeling interface. That is 25 in its template, and {_DEFAULT_RATE} if the tag has "
        f"none: for {_DEFAULT_RATE}, {advise_option('frame_rate', _DEFAULT_RATE)}"
    )


def _parse_local_file(cell: str) -> str:
    return decode_address(cell.replace(_LOCAL_FILES, "/")) if _LOCAL_FILES in cell else ""


def _parse_upload(cell: str) -> str:
    upload = _UPLOAD.fullmatch(decode_address(cell.replace(_LOCAL_FILES, "/"))) if "upload/" in cell else None
    return _rename_upload(upload[1]) if upload else ""


def _rename_upload(name: str) -> str:
    """An upload turns `my cat (2).jpg` into `my_cat_2.jpg`."""
    return re.sub(r"[^-\w.]", "", name.replace(" ", "_"))


_NAMINGS: Final = (Naming(_parse_local_file), Naming(_parse_upload, _rename_upload))
FORMAT = TableFormat("label-studio", _matches, _read, namings=_NAMINGS)
