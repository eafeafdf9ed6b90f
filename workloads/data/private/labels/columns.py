"""Finds out what the columns of a table mean, from their titles."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from workloads.data.private.labels.time_columns import locate_time_columns
from workloads.data.private.split_names import split_into_words
from workloads.data.tables import FILE, LABEL, SPLIT, Column, find_title, is_index_title, match_titles, normalize_title

GROUP: Final = Column(
    "group", "session group_id session_id track track_id subject subject_id patient_id", required=False
)
TEXT_COLUMNS: Final = (FILE, LABEL, SPLIT, GROUP)
FRAME_RATE: Final = Column("fps", "frame_rate video_fps", float, required=False)
REGION_LABEL: Final = "region label"
"""The title that the classes of an export's regions get."""
_ACTION: Final = Column("action", "activity behavior behaviour gesture")
"""In a table of time ranges, these are titles of the label."""
_TECHNICAL_TITLE = re.compile(r"width|height|size|bytes|channels|format|licen[cs]e|date|duration|fps|frames")
_PROSE_TITLES: Final = ("caption", "text", "prompt", "sentence", "comment", "notes")
_PERSON_WORDS: Final = frozenset({"person", "participant", "subject", "patient", "actor", "signer", "user", "session"})


def locate_columns(
    titles: Sequence[str], stated: Mapping[str, str], label_title: str = "", *, has_clips: bool
) -> dict[str, int]:
    """The position of each column that has its stated title, or a usual one. A format may know its `label_title`."""
    usual = match_titles(titles, TEXT_COLUMNS) | locate_time_columns(titles, has_clips=has_clips)
    if (label := find_title(titles, REGION_LABEL if REGION_LABEL in titles else label_title)) is not None:
        usual["label"] = label
    if has_clips and stated.get("start", "start" in usual) and (action := match_titles(titles, (_ACTION,))):
        usual.setdefault("label", action[_ACTION.name])
    chosen = {name: at for name, title in stated.items() if (at := find_title(titles, title)) is not None}
    positions = {name: at for name, at in usual.items() if name not in stated and at not in chosen.values()} | chosen
    if "start" not in positions or "end" in positions:
        positions.pop("duration", None)
    if stated.get("start") == "":
        positions.pop("end", None)
    return positions


def list_other_columns(titles: Sequence[str], positions: Mapping[str, int]) -> list[int]:
    """The positions of the columns that have no meaning yet, and could be labels or groups."""
    return [at for at, title in enumerate(titles) if at not in positions.values() and not is_index_title(title)]


def may_have_classes(title: str) -> bool:
    """Whether a title is neither that of prose nor of a property of the file."""
    return not is_technical(title) and normalize_title(title) not in _PROSE_TITLES


def names_people(title: str) -> bool:
    """Whether a column says who or what was recorded."""
    return not _PERSON_WORDS.isdisjoint(split_into_words(title))


def is_technical(title: str) -> bool:
    """Whether a column describes the file, and not what it shows."""
    return any(map(_TECHNICAL_TITLE.fullmatch, split_into_words(title)))
