"""The parts of a page as plain data. The macros of `templates/parts.html.jinja` have their markup.

All strings are plain text. A *provenance* is the source of a number: `measured`, `counted` or `modelled`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from neurofed.report.shapes import Chart


class Card(NamedTuple):
    """A number in large print."""

    name: str
    value: str
    remark: str
    provenance: str


class Figure(NamedTuple):
    """A chart with its title."""

    title: str
    provenance: str
    chart: Chart


class Code(NamedTuple):
    """Text in a fixed-width font."""

    text: str
    tip: str = ""


class Styled(NamedTuple):
    """Text that the style sheet highlights, such as the symbol of a worker's state."""

    text: str
    css_class: str
    tip: str = ""


class Explained(NamedTuple):
    """A symbol with its meaning."""

    symbol: Styled
    meaning: str


class Strip(NamedTuple):
    """Symbols in a row that may wrap."""

    symbols: Sequence[Styled]


class Numbered(NamedTuple):
    """A name after its number."""

    number: int
    name: str


Cell = str | Code | Styled | Explained | Strip | Numbered | Chart


class Table(NamedTuple):
    """A table whose first column names its rows.

    Attributes:
        head: name and provenance of each column. The provenance is empty for a column of text.
        rows: the cells.
        total: the cells of the last row.
        compact: whether the table fits a phone. Otherwise each row becomes a block there, with labelled cells.
    """

    head: Sequence[tuple[str, str]]
    rows: Sequence[Sequence[Cell]]
    total: Sequence[Cell] = ()
    compact: bool = False
