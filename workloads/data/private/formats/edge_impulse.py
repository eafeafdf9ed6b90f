"""The file `info.labels` of an export from Edge Impulse."""

from __future__ import annotations

from workloads.data.private.labels.json_tables import JsonObject, tabulate
from workloads.data.private.labels.table_files import Sheet, TableFile, TableFormat


def _matches(file: TableFile) -> bool:
    samples = file.json.get("files") if isinstance(file.json, dict) else None
    return isinstance(samples, list) and any(isinstance(one, dict) and "path" in one for one in samples)


def _read(file: TableFile) -> Sheet:
    return Sheet(tabulate(map(_flatten, file.json["files"])))


def _flatten(sample: JsonObject) -> JsonObject:
    label = sample.get("label")
    if isinstance(label, dict):
        label = label.get("labels") or label.get("label")
    row = {"file": sample["path"], "label": sample.get("boundingBoxes") or label, "split": sample.get("category")}
    return {**(sample.get("metadata") or {}), **row}


FORMAT = TableFormat("edge-impulse", _matches, _read, ("info.labels",))
