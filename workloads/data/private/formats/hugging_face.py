"""The file `metadata.csv` or `metadata.jsonl` of a Hugging Face data set, with the columns file_name and label."""

from __future__ import annotations

from workloads.data.private.labels.table_files import Sheet, TableFile, TableFormat

_CSV, _JSON_LINES = "metadata.csv", "metadata.jsonl"


def _matches(file: TableFile) -> bool:
    if file.name == _CSV:  # many other tables have this name
        return {"file_name", "label"} <= set(file.open_table().titles)
    return file.name == _JSON_LINES


def _read(file: TableFile) -> Sheet:
    return Sheet(file.open_table())


FORMAT = TableFormat("hugging-face", _matches, _read, (_CSV, _JSON_LINES), is_export=False)
