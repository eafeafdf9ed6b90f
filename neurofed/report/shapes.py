"""A chart as plain data. `templates/shapes.svg.jinja` has the markup of each shape.

Lengths are in pixels. Colours come from the style sheet, by a shape's CSS class.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class Text(NamedTuple):
    """Text whose baseline is at the height `y`. Vertical text runs upwards."""

    x: float
    y: float
    text: str
    anchor: str = ""
    css_class: str = ""
    is_vertical: bool = False


class GridLine(NamedTuple):
    """A faint line behind the data."""

    x1: float
    y1: float
    x2: float
    y2: float


class Rectangle(NamedTuple):
    """A bar, or a cell of a matrix."""

    x: float
    y: float
    width: float
    height: float
    css_class: str
    tip: str = ""
    opacity: float = 1.0


class Dot(NamedTuple):
    """A point of the data."""

    x: float
    y: float
    radius: float
    css_class: str
    tip: str = ""


class Polyline(NamedTuple):
    """A line through points."""

    points: Sequence[tuple[float, float]]
    css_class: str


class Band(NamedTuple):
    """A translucent polygon."""

    points: Sequence[tuple[float, float]]
    css_class: str


Shape = Text | GridLine | Rectangle | Dot | Polyline | Band


class Chart(NamedTuple):
    """Shapes in their drawing order. `label` is for screen readers. `legend` has names with their colours' classes."""

    width: int
    height: int
    label: str
    shapes: Sequence[Shape]
    legend: Sequence[tuple[str, str]] = ()
    css_class: str = "chart"
