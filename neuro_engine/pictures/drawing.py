"""A picture as plain data. `templates/drawing.svg.jinja` has the markup of each shape. Lengths are in pixels."""

from __future__ import annotations

from typing import Final, NamedTuple

from neuro_engine.markup import Templates

_TEMPLATES: Final = Templates("neuro_engine.pictures")


class Area(NamedTuple):
    """A filled path. With an opacity of 0, it has a dashed outline."""

    path: str
    colour: str
    opacity: float
    tip: str


class Frame(NamedTuple):
    """An opaque path with a faint outline."""

    path: str
    colour: str
    outline_colour: str


class Line(NamedTuple):
    """A path that is not filled."""

    path: str
    colour: str
    width: float


class Text(NamedTuple):
    """Text whose baseline is at the height `y`."""

    x: float
    y: float
    text: str
    anchor: str
    colour: str
    size: float
    tip: str


class Group(NamedTuple):
    """Shapes with a common CSS class and tooltip."""

    css_class: str
    tip: str
    shapes: list[Shape]


Shape = Area | Frame | Line | Text | Group


class Drawing(NamedTuple):
    """A whole picture. `description` is for screen readers."""

    width: int
    height: int
    description: str
    background: str
    shapes: list[Shape]

    def to_svg(self) -> str:
        """The content of an SVG file."""
        return _TEMPLATES.render("drawing.svg", drawing=self)
