"""Lays out line charts, scatter charts, matrices of counts, bar charts and sparklines as shapes."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from neurofed.report.shapes import Band, Chart, Dot, GridLine, Polyline, Rectangle, Shape, Text

_PALETTE_SIZE: Final = 8
"""Number of colours in the style sheet."""
# About the width of a phone, so that text stays readable when the chart is scaled to its column.
_WIDTH: Final = 400
_HEIGHT: Final = 210
_MARGIN_LEFT, _MARGIN_RIGHT, _MARGIN_TOP, _MARGIN_BOTTOM = 46, 14, 12, 28
_BAR_ROW_HEIGHT: Final = 30
_LAST_LABEL_MARGIN: Final = 12
"""Margin for half of an axis's last label."""
_SCATTER_HEIGHT: Final = 270
_TITLE_HEIGHT, _TEXT_HEIGHT, _CHARACTER_WIDTH = 26, 13, 7.5
_LOG_RATIO: Final = 30
"""If the largest x is this many times the smallest, a scatter chart has a logarithmic axis."""


@dataclass(frozen=True, slots=True)
class ChartLine:
    """One line of a chart. Without a `colour` of the palette, it has that of its place among the lines.

    The points whose x is in `hollow` are hollow, and the one at `marked` is large.
    """

    name: str
    points: Sequence[tuple[float, float]]
    colour: int | None = None
    hollow: Container[float] = ()
    marked: float | None = None


@dataclass(frozen=True, slots=True)
class Spread:
    """A group of a scatter chart: the mean of its points, and their standard deviation in x and y."""

    name: str
    colour: int
    mean: tuple[float, float]
    deviation: tuple[float, float]
    points: Sequence[tuple[float, float, str, bool]]
    """Each with its description, and whether it is hollow."""


@dataclass(frozen=True, slots=True)
class MeanCurve:
    """A line of a band chart. Each point has a round, the mean of some runs, and their standard deviation."""

    colour: int
    points: Sequence[tuple[int, float, float]]


@dataclass(frozen=True, slots=True)
class _AxisScale:
    """Maps a range of values to a range of pixels."""

    low: float
    high: float
    start: float
    end: float

    def __call__(self, value: float) -> float:
        return self.start + (value - self.low) / (self.high - self.low) * (self.end - self.start)


@dataclass(frozen=True, slots=True)
class LogAxis:
    """A logarithmic axis: its lowest and highest value, and their positions in pixels."""

    low: float
    high: float
    start: float
    end: float
    unit: str = ""

    @classmethod
    def from_values(cls, values: Sequence[float], start: float, end: float, unit: str = "") -> LogAxis:
        """An axis with a margin around the values, which must be above 0."""
        low, high = math.log10(min(values)), math.log10(max(values))
        margin = max(0.06 * (high - low), 0.05)
        return cls(10 ** (low - margin), 10 ** (high + margin), start, end, unit)

    def __call__(self, value: float) -> float:
        """The position of a value in pixels."""
        share = math.log(value / self.low) / math.log(self.high / self.low)
        return self.start + share * (self.end - self.start)

    def ticks(self) -> Iterator[float]:
        """Powers of ten, and values between them if the axis has few."""
        decades = math.log10(self.high / self.low)
        first, last = math.floor(math.log10(self.low)), math.ceil(math.log10(self.high))
        between = (1.0, 2.0, 5.0) if decades > 1 else (1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 7.0)
        steps = (1.0,) if decades > 3 else between
        decade_step = max(1, (last - first) // 8)
        values = (step * 10.0**power for power in range(first, last + 1, decade_step) for step in steps)
        return (value for value in values if self.low <= value <= self.high)


def line_chart(
    lines: Sequence[ChartLine],
    label: str,
    show: Callable[[float], str],
    on_axis: Callable[[float], str],
    format_x: Callable[[float], str] | None = None,
    band: Sequence[tuple[float, float, float]] = (),
    ceiling: float = math.inf,
) -> Chart:
    """Lines over rounds, or over another quantity.

    Args:
        lines: at least one line with at least one point; x is a round, unless `format_x` is given.
        label: description of the chart for screen readers.
        show: formats a value of y.
        on_axis: formats a value beside the axis, with fewer digits.
        format_x: formats a value of x if it is not a round.
        band: x and a range of y around the first line.
        ceiling: the axis of y ends here at the latest, unless a value is larger.
    """
    xs = [x for line in lines for x, _ in line.points]
    ys = [y for line in lines for _, y in line.points] + [y for _, *ends in band for y in ends]
    low, high, step = _round_axis_range(min(ys), max(ys))
    if max(ys) <= ceiling < high:  # a horizontal line at the ceiling
        low, high = low - step, high - step
    places, x_scale = _make_round_axis(xs) if format_x is None else _make_value_axis(xs)
    name_x = format_x or (lambda x: f"{x:.0f}")
    y_scale = _AxisScale(low, high, _HEIGHT - _MARGIN_BOTTOM, _MARGIN_TOP)
    shapes = draw_grid_lines(_ticks(low, high, step), y_scale, on_axis, _MARGIN_LEFT, _WIDTH - _MARGIN_RIGHT)
    shapes += [Text(x_scale(x), _HEIGHT - 9, name_x(x), "middle") for x in places]
    if len(band) > 1:
        edge = [(x, bottom) for x, bottom, _ in band] + [(x, top) for x, _, top in reversed(band)]
        shapes.append(Band([(x_scale(x), y_scale(y)) for x, y in edge], name_colour(0)))
    where = format_x or (lambda x: f"round {x:g}")
    legend = []
    for index, line in enumerate(lines):
        colour = name_colour(index if line.colour is None else line.colour)
        radius = 3 if len(line.points) <= 40 else 1.5
        dots = [
            Dot(
                x_scale(x),
                y_scale(y),
                5.5 if x == line.marked else radius,
                f"{colour} hollow" if x in line.hollow else colour,
                f"{line.name}, {where(x)}: {show(y)}",
            )
            for x, y in line.points
        ]
        shapes += [Polyline([(dot.x, dot.y) for dot in dots], colour), *dots]
        legend.append((line.name, colour))
    return Chart(_WIDTH, _HEIGHT, label, shapes, legend)


def scatter_chart(
    groups: Sequence[Spread],
    titles: tuple[str, str],
    format_x: Callable[[float], str],
    format_y: Callable[[float], str],
    ceiling: float = math.inf,
) -> Chart:
    """The points of each group, and its mean with error bars and its name.

    Args:
        groups: at least one. No x is below 0.
        titles: those of the axes of x and y.
        format_x: formats a value beside the axis of x.
        format_y: formats a value beside the axis of y.
        ceiling: the axis of y ends here at the latest, unless a value is larger.
    """
    left, right, bottom = _MARGIN_LEFT + 20, _WIDTH - _MARGIN_RIGHT - _LAST_LABEL_MARGIN, _SCATTER_HEIGHT - 46
    xs = [x for group in groups for x, *_ in group.points]
    xs += [group.mean[0] + group.deviation[0] for group in groups]
    ys = [y for group in groups for _, y, *_ in group.points]
    ys += [min(ceiling, group.mean[1] + sign * group.deviation[1]) for group in groups for sign in (-1, 1)]
    low, high, step = _round_axis_range(min(ys), max(ys))
    if max(ys) <= ceiling < high:
        low, high = low - step, high - step
    y_scale = _AxisScale(low, high, bottom - 10, _MARGIN_TOP + 6)
    is_logarithmic = max(xs) > _LOG_RATIO * min(xs) > 0
    x_scale: LogAxis | _AxisScale
    if is_logarithmic:
        x_scale = LogAxis.from_values(xs, left, right)
        places = list(x_scale.ticks())
        if len(powers := [x for x in places if f"{x:.0e}".startswith("1")]) > 1:
            places = powers
        places = places[:: math.ceil(len(places) / 5)]
    else:
        _, x_high, x_step = _round_axis_range(0, max(xs))
        x_scale, places = _AxisScale(0, x_high, left, right), _ticks(0, x_high, x_step)
    shapes = draw_grid_lines(_ticks(low, high, step), y_scale, format_y, left, right)
    for x in map(x_scale, places):
        shapes.append(GridLine(x, _MARGIN_TOP, x, bottom))
    shapes += [Text(x_scale(x), bottom + 16, re.sub(r"\.0+\b", "", format_x(x)), "middle") for x in places]
    x_title = f"{titles[0]}, logarithmic" if is_logarithmic else titles[0]
    shapes.append(Text((left + right) / 2, _SCATTER_HEIGHT - 8, x_title, "middle", "value"))
    shapes.append(Text(12, (_MARGIN_TOP + bottom) / 2, titles[1], "middle", "value", is_vertical=True))
    for group in groups:
        shapes += _draw_spread(group, lambda x: x_scale(max(x, x_scale.low)), lambda y: y_scale(min(y, high)))
    return Chart(_WIDTH, _SCATTER_HEIGHT, f"{titles[1]} against {titles[0]}", shapes)


def _draw_spread(group: Spread, across: Callable[[float], float], up: Callable[[float], float]) -> list[Shape]:
    colour, (x, y), (x_deviation, y_deviation) = name_colour(group.colour), group.mean, group.deviation
    shapes: list[Shape] = []
    if y_deviation:
        ends = up(y - y_deviation), up(y + y_deviation)
        shapes.append(Polyline([(across(x) + side, end) for end in ends for side in (0, -4, 4, 0)], f"{colour} error"))
    if x_deviation:
        ends = across(x - x_deviation), across(x + x_deviation)
        shapes.append(Polyline([(end, up(y) + side) for end in ends for side in (0, -4, 4, 0)], f"{colour} error"))
    shapes.append(Rectangle(across(x) - 5, up(y) - 5, 10, 10, f"{colour} mean"))
    shapes += [
        Dot(across(one_x), up(one_y), 3, f"{colour} {'hollow' if is_hollow else 'seed'}", tip)
        for one_x, one_y, tip, is_hollow in group.points
    ]
    return [*shapes, Text(across(x) + 8, up(y) - 7, group.name, css_class="value")]


def band_chart(
    curves: Sequence[MeanCurve],
    titles: tuple[str, str],
    format_y: Callable[[float], str],
    shown: tuple[float, float],
    ceiling: float = math.inf,
) -> Chart:
    """Means over rounds, each in the band of its deviation. Colours that the palette repeats have dashed lines.

    Args:
        curves: at least one, with at least one point.
        titles: those of the chart and of the axis of y.
        format_y: formats a value beside the axis of y.
        shown: the axis of y includes these two values. A band ends at the axis.
        ceiling: the axis of y ends here at the latest, unless a value is larger.
    """
    left, right, top, bottom = _MARGIN_LEFT + 20, _WIDTH - _MARGIN_RIGHT, _TITLE_HEIGHT, _SCATTER_HEIGHT - 42
    low, high, step = _round_axis_range(*shown)
    if shown[1] <= ceiling < high:
        low, high = low - step, high - step
    last = max(1, *(x for curve in curves for x, _, _ in curve.points))
    x_step = max(1, math.ceil(_round_axis_range(0, last)[2]))
    across, y_scale = _AxisScale(0, last, left, right), _AxisScale(low, high, bottom, top)
    shapes = draw_grid_lines(_ticks(low, high, step), y_scale, format_y, left, right)
    shapes += [Text(across(x), bottom + 16, str(x), "middle") for x in range(0, last + 1, x_step)]
    shapes.append(Text((left + right) / 2, 14, titles[0], "middle", "value"))
    shapes.append(Text((left + right) / 2, _SCATTER_HEIGHT - 8, "round", "middle", "value"))
    shapes.append(Text(12, (top + bottom) / 2, titles[1], "middle", "value", is_vertical=True))
    for curve in curves:
        edge = [(x, y - spread) for x, y, spread in curve.points] + [(x, y + s) for x, y, s in reversed(curve.points)]
        shapes.append(Band([(across(x), y_scale(min(max(y, low), high))) for x, y in edge], name_colour(curve.colour)))
    for curve in curves:
        points = [(across(x), y_scale(y)) for x, y, _ in curve.points]
        shapes += [Polyline(points, name_line(curve.colour)), Dot(*points[-1], 2.5, name_colour(curve.colour))]
    return Chart(_WIDTH, _SCATTER_HEIGHT, f"{titles[1]} by round. {titles[0]}", shapes)


def name_line(index: int) -> str:
    """The CSS classes of a line of a band chart."""
    return f"{name_colour(index)} curve{' dashed' if index // _PALETTE_SIZE % 2 else ''}"


def count_matrix(rows: Sequence[tuple[str, Sequence[int]]], classes: Sequence[str], title: str) -> Chart:
    """The examples of each client and class. A cell is darker the more it has, and shows its number if that fits."""
    names = [_truncate_label(name) for name in classes]
    left = 30 + _CHARACTER_WIDTH * max(len(_truncate_label(name)) for name, _ in rows)
    width, height = (_WIDTH - _MARGIN_RIGHT - left) / len(classes), min(20.0, max(4.0, 300 / len(rows)))
    largest = max(max(counts) for _, counts in rows) or 1
    has_numbers = height >= _TEXT_HEIGHT and width >= _CHARACTER_WIDTH * len(str(largest)) + 2
    shapes: list[Shape] = [Text((left + _WIDTH - _MARGIN_RIGHT) / 2, 14, title, "middle", "value")]
    for row, (name, counts) in enumerate(rows):
        y = _TITLE_HEIGHT + row * height
        if row % math.ceil(_TEXT_HEIGHT / height) == 0:
            shapes.append(Text(left - 5, y + height / 2 + 4, _truncate_label(name), "end"))
        for column, count in enumerate(counts):
            x, tip = left + column * width, f"{name}, {classes[column]}: {count}"
            if count:
                shapes.append(Rectangle(x, y, width, height, "c0 cell", tip, 0.08 + 0.92 * count / largest))
            if count and has_numbers:
                css_class = "light" if count > 0.6 * largest else "value"
                shapes.append(Text(x + width / 2, y + height / 2 + 4, str(count), "middle", css_class))
    bottom, longest = _TITLE_HEIGHT + len(rows) * height, _CHARACTER_WIDTH * max(map(len, names))
    is_vertical = longest > width
    for column in range(0, len(classes), math.ceil(_TEXT_HEIGHT / width)):
        x = left + (column + 0.5) * width
        vertical = Text(x + 4, bottom + 5, names[column], "end", is_vertical=True)
        shapes.append(vertical if is_vertical else Text(x, bottom + 15, names[column], "middle"))
    end = bottom + (longest if is_vertical else _TEXT_HEIGHT) + 28
    shapes.append(Text((left + _WIDTH - _MARGIN_RIGHT) / 2, end - 8, "class", "middle", "value"))
    shapes.append(Text(12, (_TITLE_HEIGHT + bottom) / 2, "client", "middle", "value", is_vertical=True))
    return Chart(_WIDTH, math.ceil(end), f"Examples by client and class. {title}", shapes)


def bar_chart(rows: Mapping[str, Mapping[str, float]], label: str, show: Callable[[float], str]) -> Chart:
    """Horizontal bars, each stacked from segments.

    Args:
        rows: for each bar its segments in drawing order. A segment has the same colour in all bars.
        label: description of the chart for screen readers.
        show: formats a value.
    """
    segments = dict.fromkeys(name for parts in rows.values() for name in parts)
    colours = {name: name_colour(index) for index, name in enumerate(segments)}
    longest = max((sum(parts.values()) for parts in rows.values()), default=0.0)
    names_width = min(150.0, 14 + 6.8 * max((len(name) for name in rows), default=0))
    along = _AxisScale(0, longest or 1, names_width, _WIDTH - 66)
    shapes: list[Shape] = []
    for index, (name, parts) in enumerate(rows.items()):
        y = index * _BAR_ROW_HEIGHT + 6
        shapes.append(Text(names_width - 8, y + 14, _truncate_label(name), "end"))
        reached = 0.0
        for segment, value in parts.items():
            x, reached = along(reached), reached + value
            tip = f"{name}, {segment}: {show(value)}" if segment else f"{name}: {show(value)}"
            shapes.append(Rectangle(x, y, max(0.0, along(reached) - x), 20, colours[segment], tip))
        shapes.append(Text(along(reached) + 6, y + 14, show(reached), css_class="value"))
    return Chart(_WIDTH, len(rows) * _BAR_ROW_HEIGHT + 4, label, shapes, list(colours.items()))


def sparkline(values: Sequence[float], top: float, label: str) -> Chart:
    """A chart in the size of a word, from 0 to `top`.

    Args:
        values: at least one value.
        top: the value at the upper edge, the same for sparklines to compare.
        label: description of the chart for screen readers.
    """
    x_scale = _AxisScale(0, max(1, len(values) - 1), 3, 117)
    y_scale = _AxisScale(0, top or 1, 23, 3)
    points, colour = [(x_scale(x), y_scale(y)) for x, y in enumerate(values)], name_colour(0)
    shapes: list[Shape] = [GridLine(3, 23, 117, 23), Polyline(points, colour), Dot(*points[-1], 2.5, colour)]
    return Chart(120, 26, label, shapes, css_class="spark")


def name_colour(index: int) -> str:
    """The CSS class of a colour of the palette. After the last colour, the palette starts again."""
    return f"c{index % _PALETTE_SIZE}"


def filter_drawable(pairs: Iterable[tuple[float, float | None]]) -> list[tuple[float, float]]:
    """The points that an axis can show. Diverging training can report infinite or huge values."""
    return [(float(x), y) for x, y in pairs if y is not None and (y == 0 or 1e-30 < abs(y) < 1e30)]


def draw_grid_lines(
    values: Iterable[float], up: Callable[[float], float], name: Callable[[float], str], left: float, right: float
) -> list[Shape]:
    """Horizontal grid lines.

    Args:
        values: one for each line.
        up: gives the position of a value in pixels.
        name: gives the label of a value.
        left: start of the lines. Labels are to the left of it.
        right: end of the lines.
    """
    shapes: list[Shape] = []
    for value in values:
        y = up(value)
        shapes += [GridLine(left, y, right, y), Text(left - 7, y + 4, name(value), "end")]
    return shapes


def _truncate_label(name: str) -> str:
    return name if len(name) <= 20 else name[:19] + "…"


def _round_axis_range(low: float, high: float) -> tuple[float, float, float]:
    """Bounds that are multiples of a round step, about four steps apart."""
    span = high - low
    if span < 1e-9 * max(abs(high), 1e-3):  # a horizontal line
        span = abs(high) or 1.0
    magnitude = 10.0 ** math.floor(math.log10(span / 4))
    step = next(factor * magnitude for factor in (1, 2, 2.5, 5, 10) if factor * magnitude * 4 >= span * 0.999)
    bottom = math.floor(low / step + 1e-9) * step
    top = math.ceil(high / step - 1e-9) * step
    return bottom, top if top > bottom else bottom + step, step


def _ticks(low: float, high: float, step: float) -> list[float]:
    return [low + index * step for index in range(round((high - low) / step) + 1)]


def _make_round_axis(xs: Sequence[float]) -> tuple[list[float], _AxisScale]:
    first, last = int(min(xs)), int(max(xs))
    step = max(1, math.ceil((last - first) / 6))
    scale = _AxisScale(first, max(last, first + 1), _MARGIN_LEFT, _WIDTH - _MARGIN_RIGHT)
    return [float(x) for x in range(first, last + 1, step)], scale


def _make_value_axis(xs: Sequence[float]) -> tuple[list[float], _AxisScale]:
    low, high, step = _round_axis_range(min(xs), max(xs))
    return _ticks(low, high, step), _AxisScale(low, high, _MARGIN_LEFT, _WIDTH - _MARGIN_RIGHT - _LAST_LABEL_MARGIN)
