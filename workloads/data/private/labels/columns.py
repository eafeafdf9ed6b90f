"""Finds out what the columns of a table mean, from their titles."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from neurofed.errors import DataError
from workloads.data.private.reading_options import ReadingOptions, advise_option
from workloads.data.private.split_names import split_into_words
from workloads.data.tables import FILE, LABEL, SPLIT, Column, is_index_title, match_titles, normalize_title

GROUP: Final = Column(
    "group", "session group_id session_id track track_id subject subject_id patient_id", required=False
)
_UNITS: Final = ("", "s", "sec", "secs", "seconds", "ms", "frame")
_LABEL_STUDIO_TITLES: Final = frozenset(
    {"annotationid", "annotator", "id", "createdat", "updatedat", "leadtime", "agreement"}
)
_TECHNICAL_TITLE = re.compile(r"width|height|size|bytes|channels|format|licen[cs]e|date|duration|fps|frames")


def _create_time_column(name: str, *words: str) -> Column:
    forms = ("{}", "{}_time", "time_{}", "{}_timestamp", "t_{}", "frame_{}")
    titles = [f"{form.format(word)}_{unit}" for unit in _UNITS for word in (name, *words) for form in forms]
    return Column(name, " ".join(titles), float, required=False, is_time=True)


TEXT_COLUMNS: Final = (FILE, LABEL, SPLIT, GROUP)
TIME_COLUMNS: Final = (
    _create_time_column("start", "begin", "onset", "from"),
    _create_time_column("end", "stop", "offset", "to"),
    _create_time_column("duration", "length"),
)


def locate_columns(titles: Sequence[str], stated: Mapping[str, str]) -> dict[str, int]:
    """The position of each column that has its stated title, or a usual one."""
    usual = match_titles(titles, (*TEXT_COLUMNS, *TIME_COLUMNS))
    if is_label_studio(titles) and (choice := _find_title(titles, "choice")) is not None:
        usual["label"] = choice
    chosen = {name: at for name, title in stated.items() if (at := _find_title(titles, title)) is not None}
    positions = {name: at for name, at in usual.items() if name not in stated and at not in chosen.values()} | chosen
    if "start" not in positions or "end" in positions:
        positions.pop("duration", None)
    if stated.get("start") == "":
        positions.pop("end", None)
    return positions


def _find_title(titles: Sequence[str], wanted: str) -> int | None:
    if wanted and wanted in titles:
        return titles.index(wanted)
    simple = normalize_title(wanted)
    return next((at for at, title in enumerate(titles) if simple and normalize_title(title) == simple), None)


def list_other_columns(titles: Sequence[str], positions: Mapping[str, int]) -> list[int]:
    """The positions of the columns that have no meaning yet, and could be labels or groups."""
    own = _LABEL_STUDIO_TITLES if is_label_studio(titles) else ()
    others = (at for at, title in enumerate(titles) if normalize_title(title) not in own and not is_index_title(title))
    return [at for at in others if at not in positions.values()]


def is_label_studio(titles: Sequence[str]) -> bool:
    """Whether a table is an export of Label Studio, whose users choose the title of the labels."""
    return {"annotationid", "annotator"}.issubset(map(normalize_title, titles))


def is_technical(title: str) -> bool:
    """Whether a column describes the file, and not what it shows."""
    return any(map(_TECHNICAL_TITLE.fullmatch, split_into_words(title)))


def counts_frames(title: str) -> bool:
    """Whether a column of times has the numbers of frames."""
    return "frame" in title.lower()


def find_unit_s(title: str, options: ReadingOptions) -> float:
    """The unit of a column of times, in seconds.

    Raises:
        DataError: if the column counts frames, and the frame rate is not stated.
    """
    words = split_into_words(title)
    if counts_frames(title):
        if not options.frame_rate:
            advice = advise_option("frame_rate", 30)
            raise DataError(f"the column {title!r} counts frames: for 30 frames a second, {advice}")
        return 1 / options.frame_rate
    if not {"ms", "msec", "millis", "milliseconds"}.isdisjoint(words) and ":" not in title:
        return 0.001
    if not {"min", "minutes", "hours"}.isdisjoint(words) and ":" not in title:
        raise DataError(f"the column {title!r} is not in seconds: write times as 62.5 or 1:02.5, and rename it")
    return 1.0
