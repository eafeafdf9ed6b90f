"""How earlier versions read a table of captions, with their faults. Their stored runs keep these rules."""

from __future__ import annotations

import ast
import contextlib
import json
import unicodedata
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path, PurePosixPath
from typing import Final

from neurofed.python_parsing import parse_with_retries
from workloads.data import videos
from workloads.data.private.caption_cells import PARSE_ERRORS
from workloads.data.private.class_names import normalize_name
from workloads.data.private.labels.rows import LabelRow, convert_text_rows
from workloads.data.private.layouts import Entry
from workloads.data.private.walk import remove_ending
from workloads.data.tables import FILE, Column, read_table

_CAPTION: Final = Column("caption", "captions sentence description text annotation comment")


def read_plain_rows(path: Path) -> list[LabelRow]:
    """Up to version 0.6, a table had only files and captions."""
    table = read_table(path, (FILE, _CAPTION), "lines FILE,CAPTION", extra_cells="join")
    return convert_text_rows(table.rows, _CAPTION.name)


def match_plain_rows(rows: Sequence[LabelRow], entries: Sequence[Entry]) -> Iterator[tuple[str, LabelRow]]:
    """Each row with the path of each clip that it names. Up to version 0.6, a row could name several."""
    paths: dict[str, set[str]] = {}
    for entry in entries:
        for name in (normalize_name(remove_ending(entry.name)), _normalize_path(entry.path)):
            paths.setdefault(name, set()).add(entry.path)
    caseless = Counter(name.casefold() for name in paths)
    paths = {name.casefold(): clips for name, clips in paths.items() if caseless[name.casefold()] == 1} | paths
    for row in rows:
        name = _normalize_path(row.file)
        for path in paths.get(name) or paths.get(name.casefold()) or ():
            yield path, row


def _normalize_path(name: str) -> str:
    path = PurePosixPath(unicodedata.normalize("NFC", name.strip().replace("\\", "/")))
    return str(path.with_suffix("") if path.suffix.lower() in videos.ENDINGS else path)


def convert_title_to_synonym(column: Column) -> Column:
    """In version 0.7, a column's usual title came before the stated one."""
    title = column.stated_title if column.name == _CAPTION.name else column.stated_title.replace(" ", "_")
    return replace(column, synonyms=title or column.synonyms, stated_title="")


def split_flat_list(cell: str) -> list[str]:
    """In version 0.7, any cell but a list of strings was one caption."""
    if cell.startswith("[") and cell.endswith("]"):
        for parse in (json.loads, lambda text: parse_with_retries(ast.literal_eval, text)):
            with contextlib.suppress(*PARSE_ERRORS):
                if isinstance(texts := parse(cell), list) and all(isinstance(text, str) for text in texts):
                    return [text.encode(errors="replace").decode() for text in texts]
    return [cell]
