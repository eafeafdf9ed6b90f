"""The colours, shapes, axes and legends of the pictures."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final, NamedTuple

from neuro_engine.pictures.drawing import Area, Drawing, Frame, Group, Line, Shape, Text
from neuro_engine.trace import Engine
from neuro_engine.units import choose_prefix

INK, SOFT, LINE = "var(--ink,#17212b)", "var(--soft,#5b6873)", "var(--line,#e1e6e5)"
PAPER, GREY = "var(--card,#fff)", "var(--c7,#84878a)"
MESH, OPERANDS, BUFFER = "var(--c4,#6a62b8)", "var(--c5,#a68a1e)", "var(--c6,#0f8f83)"
DRAM: Final = GREY
COLOURS: Final = {
    Engine.FP: "var(--c0,#2f6f8f)",
    Engine.BP: "var(--c1,#c9782a)",
    Engine.WG: "var(--c2,#4d8f5b)",
    Engine.UPDATE: "var(--c3,#a8527a)",
}
NAMES: Final = {Engine.FP: "FP", Engine.BP: "BP", Engine.WG: "WG", Engine.UPDATE: "update"}
LETTER: Final = 6.4
"""Mean width of a letter of the usual size, in pixels."""

Box = tuple[float, float, float, float]
"""Left, top, width and height."""


class Key(NamedTuple):
    """An entry of a legend. An opacity of 0 is a dashed outline."""

    name: str
    colour: str
    opacity: float = 1.0


class Canvas:
    """A picture that grows downwards."""

    def __init__(self, width: int) -> None:
        self.width = width
        self._shapes: list[Shape] = []
        self._open_group = self._shapes

    def fill(self, boxes: Iterable[Box], colour: str, opacity: float = 1.0, tip: str = "") -> None:
        """Fill rectangles. They are one path, so that thousands stay small. An opacity of 0 draws a dashed outline."""
        if path := "".join(f"M{x:.1f} {y:.1f}h{w:.2f}v{h:.1f}h-{w:.2f}z" for x, y, w, h in boxes if w > 0):
            self._open_group.append(Area(path, colour, opacity, tip))

    def frame(self, box: Box, radius: float = 6) -> None:
        """A rounded rectangle that hides what is below it."""
        x, y, width, height = box
        across, down, corner = width - 2 * radius, height - 2 * radius, f"a{radius} {radius} 0 0 1"
        path = (
            f"M{x + radius:.1f} {y:.1f}h{across:.1f}{corner} {radius} {radius}v{down:.1f}{corner} -{radius} {radius}"
            f"h-{across:.1f}{corner} -{radius} -{radius}v-{down:.1f}{corner} {radius} -{radius}z"
        )
        self._open_group.append(Frame(path, PAPER, GREY))

    def line(self, start: tuple[float, float], end: tuple[float, float], colour: str = LINE, width: float = 1) -> None:
        """A straight line."""
        path = f"M{start[0]:.1f} {start[1]:.1f}L{end[0]:.1f} {end[1]:.1f}"
        self._open_group.append(Line(path, colour, width))

    def write(
        self, x: float, y: float, text: str, anchor: str = "start", colour: str = SOFT, size: float = 12, tip: str = ""
    ) -> None:
        """Text whose middle is at the height `y`."""
        self._open_group.append(Text(x, y + 0.35 * size, text, anchor, colour, size, tip))

    def write_over(self, x: float, y: float, text: str, size: float) -> None:
        """Centred text on a blank label, which keeps it readable on stripes."""
        width = measure_text(text) * size / 12
        self.fill([(x - width / 2 - 1, y - 0.65 * size, width + 2, 1.3 * size)], PAPER)
        self.write(x, y, text, "middle", INK, size)

    def begin_group(self, name: str, tip: str) -> None:
        """Begin a group of shapes with a class and a tooltip. Groups do not nest."""
        self._open_group = []
        self._shapes.append(Group(name, tip, self._open_group))

    def end_group(self) -> None:
        """End the group."""
        self._open_group = self._shapes

    def add_legend(self, keys: Iterable[Key], top: float, title: str = "") -> float:
        """Draw a legend in as many lines as it needs, and return its bottom."""
        x, y = 1.0, top + 9
        if title:
            self.write(x, y, title, colour=INK)
            x += measure_text(title) + 10
        for key in keys:
            width = 15 + measure_text(key.name)
            if x + width > self.width:
                x, y = 1.0, y + 19
            self.fill([(x, y - 5, 10, 10)], key.colour, key.opacity)
            self.write(x + 15, y, key.name)
            x += width + 12
        return y + 10

    def add_axis(self, span: tuple[float, float], unit: str, area: Box) -> None:
        """Grid lines in an area whose width stands for `span`, with their values below it."""
        (low, high), (left, top, width, height) = span, area
        rough = (high - low) / max(2.0, width / 90)
        power = 10 ** math.floor(math.log10(rough))
        step = next(factor * power for factor in (1, 2, 5, 10) if factor * power >= rough * 0.8)
        exponent, prefix = choose_prefix(high)
        for index in range(math.ceil(low / step), math.floor(high / step) + 1):
            x = left + width * (index * step - low) / (high - low)
            self.line((x, top), (x, top + height + 4))
            label = f"{index * step / 10.0**exponent:.6g} {prefix}{unit}" if index else "0"
            self.write(x, top + height + 13, label, "middle")

    def finish(self, height: float, description: str) -> Drawing:
        """The whole picture."""
        return Drawing(self.width, math.ceil(height), description, PAPER, self._shapes)


def format_percent(fraction: float) -> str:
    """A fraction in whole percent."""
    return "<1 %" if 0 < fraction < 0.005 else f"{100 * fraction:.0f} %"


def measure_text(text: str) -> float:
    """About the width of a text of the usual size, in pixels, in a wide font."""
    return sum(4.0 if letter in " .,fijlrt" else 7.3 if letter.islower() else 8.6 for letter in text)


def shorten(name: str, pixels: float, letter: float = LETTER) -> str:
    """A name that fits a width. It keeps its start and its end, which tell layers apart."""
    most = max(3, int(pixels / letter))
    return name if len(name) <= most else f"{name[: most // 2]}…{name[-(most - most // 2 - 1) :]}"
