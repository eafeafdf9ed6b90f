"""Makes sure that no file with labels is ignored: the folder is refused, or its owner is warned."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

from neuro_engine.text_files import open_text
from neurofed.errors import ConfigError, DataError
from workloads.data.private.labels.json_tables import NEEDED_COLUMNS
from workloads.data.private.labels.rows import LabelTable, split_labels
from workloads.data.private.labels.survey import TableSurvey, find_label_columns
from workloads.data.private.labels.table_names import (
    BINARY_ENDINGS,
    advise_on_caption_name,
    find_table_split,
    is_sentence,
    promises_labels,
)
from workloads.data.private.manifest import Entry
from workloads.data.private.reading_options import advise_option
from workloads.data.private.split_names import TRAIN, are_storage_folders, is_container
from workloads.data.private.walk import get_ending
from workloads.data.tables import TableStream

_MAX_TITLES: Final = 8
_MIN_COMPARED_ROWS: Final = 8
_HEAD_CHARS: Final = 4096


def check_unread_labels(surveys: Sequence[TableSurvey], entries: Sequence[Entry]) -> list[str]:
    """Check tables that gave no labels. Returns warnings for those beside folders that look like real classes.

    Raises:
        ConfigError: if they seem to label most examples, which have no classes, or only those of storage folders.
    """
    doubts = [(survey, advice) for survey in surveys if (advice := _advise(survey))]
    named = {path for survey, _ in doubts for path in survey.named}
    training = [entry for entry in entries if entry.split in ("", TRAIN)] or entries
    if any(get_ending(survey.path) in BINARY_ENDINGS for survey, _ in doubts):
        named = {entry.path for entry in training}
    concerned = [entry for entry in training if entry.path in named]
    if 2 * len(concerned) <= len(training):
        return [f"{survey.path} seems to have labels, but {advice}" for survey, advice in doubts if survey.is_explicit]
    survey, advice = max(doubts, key=lambda doubt: len(doubt[0].named))
    if sum(bool(one.stream and not one.stream.titles and one.named) for one in surveys) > 1:
        advice += ". All tables are joined, so if they are splits, name them train, val and test, with their endings"
    text = f"{survey.path} seems to have labels, but {advice}. To read no table, {advise_option('tables', [])}"
    is_split_list = survey.divides and survey.stream and survey.cells
    is_broken = survey.problem and (survey.positions.keys() & {"split", "group", "start"} or is_split_list)
    classes = {entry.label for entry in concerned} - {""}
    if is_broken or len(classes) < 2 or are_storage_folders(classes):
        raise ConfigError(text)
    return [f"the classes are the folders; {text}"]


def _advise(survey: TableSurvey) -> str:
    """Why a table's labels are not read, and what to do. Empty if it seems to have none."""
    if not survey.named and get_ending(survey.path) not in BINARY_ENDINGS:
        return ""
    if survey.problem or survey.stream is None:
        return f"cannot be read: {survey.problem}"
    if not (positions := find_label_columns(survey, survey.stream)):
        return ""
    if not survey.stream.titles:
        return (
            "its columns have no known titles: give it a first row with a title for each column, with file for column "
            f"{survey.positions['file'] + 1}, and label for the classes, such as column {positions[0] + 1}"
        )
    first = next(survey.stream.iter_records())
    if len(positions) == 1:
        try:
            split_labels(first.get(positions[0]), first.line)
        except DataError as error:  # naming that column would only lead to this refusal
            return f"its column {survey.stream.titles[positions[0]]!r} cannot be read: {error}"
    advice = f"no column has the title 'label': {_advise_on_columns(survey.stream, positions)}"
    if is_sentence(first.get(positions[0])):
        advice += f". If that column has captions, also {advise_on_caption_name(survey.path)}"
    return advice


def check_idle_tables(folder: Path, surveys: Sequence[TableSurvey], entries: Sequence[Entry]) -> list[str]:
    """Check tables that label no entry. Returns warnings for those that were meant to, beside other classes.

    Raises:
        ConfigError: if there is such a table, and no example has a class.
    """
    promising = [survey for survey in surveys if promises_labels(survey.path)]
    if not promising or not entries:
        return []
    endings = {get_ending(entry.path) for entry in entries} - {""}
    has_classes = any(entry.label and not is_container(entry.label) for entry in entries)
    doubts = [
        f"{survey.path} gives no example a class, because {cause}. To read no table, {advise_option('tables', [])}"
        for survey in promising
        if (cause := _explain_idle(folder, survey, endings, has_classes=has_classes))
    ]
    if doubts and not has_classes:
        raise ConfigError(doubts[0])
    return doubts


def _explain_idle(folder: Path, survey: TableSurvey, endings: Collection[str], *, has_classes: bool) -> str:
    """The cause and the advice. Empty if the table may be about something else, such as another kind of data."""
    if _has_no_rows(folder, survey):
        return f"it has no rows: fill in {NEEDED_COLUMNS}"
    if survey.stream is None or survey.problem:
        return ""
    if "label" not in survey.positions:  # it may only give the groups of class folders, or list the files of a split
        is_needed = survey.named and not has_classes and not find_table_split(survey.path)
        return "no column has the title 'label': add one, or name yours with --read label=TITLE" if is_needed else ""
    file_at, label_at = survey.positions["file"], survey.positions["label"]
    if survey.named:
        is_blank = not any(record.get(label_at) for record in survey.stream.iter_records())
        return f"its column {survey.get_title('label')!r} is empty: write the classes into it" if is_blank else ""
    name = next(survey.stream.iter_records()).get(file_at)
    return f"the folder lacks its files, such as {name!r}: correct their names" if get_ending(name) in endings else ""


def _has_no_rows(folder: Path, survey: TableSurvey) -> bool:
    if survey.named:
        return False
    if survey.stream is None or survey.problem:  # JSON is parsed only if it names an example
        with contextlib.suppress(OSError), open_text(folder / survey.path) as file:
            return not file.read(_HEAD_CHARS).strip("[]{} \t\n")
        return False
    records = list(itertools.islice(survey.stream.iter_records(), 2))
    if len(records) == 1 and not survey.stream.titles:  # these may be unknown titles
        return len(records[0].cells) > 1 and not any(map(get_ending, records[0].cells))
    return not records


def refuse_rare_labels(survey: TableSurvey, table: LabelTable) -> None:
    """Raise `ConfigError` if labels hardly repeat, while another column does: `template` in Something-Something."""
    labels = {row.label for row in table.rows} - {""}
    is_rare = len(table.rows) >= _MIN_COMPARED_ROWS and 2 * len(labels) > len(table.rows)
    if survey.stream is None or "label" not in survey.positions or survey.is_export or not is_rare:
        return
    if positions := find_label_columns(survey, survey.stream):
        raise ConfigError(
            f"{survey.path} has {len(labels)} classes in {len(table.rows)} rows, so another column may have the "
            f"classes: {_advise_on_columns(survey.stream, positions)}; else "
            f"{advise_option('label', survey.get_title('label'))}"
        )


def _advise_on_columns(stream: TableStream, positions: Sequence[int]) -> str:
    titles = [stream.titles[at] for at in positions[:_MAX_TITLES]]
    others = f" (or {', '.join(map(repr, titles[1:]))})" if titles[1:] else ""
    return f"if it is {titles[0]!r}{others}, {advise_option('label', titles[0])}"
