"""The JSON file of ActivityNet and THUMOS: {"database": {VIDEO: {"subset": ..., "annotations": [REGION, ...]}}}."""

from __future__ import annotations

import re
from typing import Final

from workloads.data.private.labels.file_index import Naming
from workloads.data.private.labels.json_tables import tabulate_json
from workloads.data.private.labels.table_files import Sheet, TableFile, TableFormat

_VIDEO_ID: Final = re.compile(r"(.*/)?([-\w]{11})")


def _matches(file: TableFile) -> bool:
    return isinstance(file.json, dict) and isinstance(file.json.get("database"), dict)


def _read(file: TableFile) -> Sheet:
    """THUMOS has only the subsets `Validation` and `Test`, and the first is its training set."""
    database = file.json["database"]
    subsets = {video: str(one.get("subset")).lower() for video, one in database.items() if isinstance(one, dict)}
    if set(subsets.values()) == {"validation", "test"}:
        training = (video for video, subset in subsets.items() if subset == "validation")
        database = database | {video: {**database[video], "subset": "train"} for video in training}
    return Sheet(tabulate_json(database))


def _add_prefix(cell: str) -> str:
    """ActivityNet's table lacks the prefix of its files."""
    video = _VIDEO_ID.fullmatch(cell)
    return f"{video[1] or ''}v_{video[2]}" if video else ""


FORMAT = TableFormat("activity-net", _matches, _read, namings=(Naming(_add_prefix),))
