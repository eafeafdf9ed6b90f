"""Draws a schedule along a time axis: a row for each engine and one for the DRAM. Below its tasks are a row's waits."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from neuro_engine.pictures.canvas import (
    BUFFER,
    COLOURS,
    DRAM,
    INK,
    MESH,
    NAMES,
    OPERANDS,
    PAPER,
    Box,
    Canvas,
    Key,
    format_percent,
    measure_text,
)
from neuro_engine.pictures.drawing import Drawing
from neuro_engine.schedule.result import Schedule, Stall, TaskEvent
from neuro_engine.trace import Engine
from neuro_engine.units import format_si

_WAITS: Final = {
    Stall.DEPENDENCY: Key("another engine", OPERANDS, 0.5),
    Stall.NOC: Key("the mesh", MESH),
    Stall.DRAM: Key("the DRAM", DRAM, 0.55),
    Stall.BUFFER: Key("room in the buffers", BUFFER),
}
_ARRAYS: Final = (Engine.FP, Engine.BP, Engine.WG)
_LEFT, _RIGHT = 48, 40
_BAR, _WAIT, _ROW = 24, 4, 37
_LIGHT: Final = 0.62
"""Opacity of every other layer or micro-batch."""
_PALE, _LABEL_SIZE = 0.16, 10.5
_MOST_WITHOUT_ZOOM: Final = 2
_FINEST, _COARSEST = 0.15, 0.5
"""Smaller gaps are closed, in pixels. The second is for so many micro-batches that the picture would grow with them."""

Span = tuple[float, float]


def draw_timeline(schedule: Schedule, width: int, frequency_hz: float | None = None) -> Drawing:
    """A step on the first replica of each stage. With many micro-batches, a second chart enlarges the middle.

    Args:
        schedule: the step.
        width: of the picture, in pixels.
        frequency_hz: the chip's clock; None for an axis in cycles.
    """
    canvas = Canvas(width)
    if not schedule.cycles:
        return canvas.finish(1, "A step without work")
    chart = _Chart(canvas, schedule, frequency_hz)
    turns = len({event.micro_batch for event in chart.events[0]})
    batches = 1 + max(event.micro_batch for event in schedule.events)
    replicas = 1 + max(lane.replica for lane in schedule.lanes)
    title = f"One step: {chart.format(schedule.cycles)}"
    title += f", {batches} micro-batches" if batches > 1 else ", the whole batch at once"
    title += f", replica 1 of {replicas}" if replicas > 1 else ""
    whole = 0.0, schedule.cycles
    if turns > _MOST_WITHOUT_ZOOM:
        starts = sorted({event.micro_batch: event.start for event in chart.events[0][::-1]}.values())
        first = turns // 2 - 1
        zoom = starts[first], starts[first + 1]
        bottom = chart.draw(title, whole, 0, by_layer=False, marked=zoom)
        if zoom[0] < zoom[1]:
            bottom = chart.draw("The marked part, by layer", zoom, bottom + 14, by_layer=True)
    else:
        bottom = chart.draw(title, whole, 0, by_layer=True)
    waits = chart.sum_waits()
    keys = [
        key._replace(name=f"{key.name} {format_percent(waits[cause] / waits.total())}")
        for cause, key in _WAITS.items()
        if waits[cause]
    ]
    bottom = canvas.add_legend(keys, bottom + 6, "Waits for") if keys else bottom
    return canvas.finish(bottom, f"When each engine works and waits. {title}")


class _Chart:
    """Draws the rows of a schedule for a span of its cycles."""

    def __init__(self, canvas: Canvas, schedule: Schedule, frequency_hz: float | None) -> None:
        self._canvas, self._schedule = canvas, schedule
        self._per_cycle, self._unit = (1 / frequency_hz, "s") if frequency_hz else (1.0, "cycles")
        self._span: Span = 0.0, schedule.cycles
        forward = (event.layer for event in schedule.events if schedule.lanes[event.lane].engine is Engine.FP)
        self._numbers = {layer: number for number, layer in enumerate(dict.fromkeys(forward), 1)}
        self.events: dict[int, list[TaskEvent]] = {at: [] for at, lane in enumerate(schedule.lanes) if not lane.replica}
        for event in schedule.events:
            if event.lane in self.events:
                self.events[event.lane].append(event)
        self._gap = _COARSEST if max(event.micro_batch for event in schedule.events) > canvas.width / 4 else _FINEST
        self._shown = [at for at in self.events if schedule.lanes[at].busy]

    def format(self, cycles: float) -> str:
        """A duration with its unit."""
        return format_si(cycles * self._per_cycle, self._unit)

    def sum_waits(self) -> Counter[Stall]:
        """The cycles in which the shown arrays wait, by cause."""
        total = Counter[Stall]()
        for lane in (self._schedule.lanes[at] for at in self._shown):
            total.update({cause: round(cycles) for cause, cycles in lane.stalls.items() if lane.engine in _ARRAYS})
        return total

    def draw(self, title: str, span: Span, top: float, *, by_layer: bool, marked: Span | None = None) -> float:
        """Draw the rows and their axis, and return the bottom. The tones tell layers or micro-batches apart."""
        canvas, schedule, self._span = self._canvas, self._schedule, span
        is_whole = span == (0.0, schedule.cycles)
        canvas.write(0, top + 8, title, colour=INK)
        y = top + 28
        shown = [at for at in self._shown if is_whole or schedule.lanes[at].engine in _ARRAYS]
        height = _ROW * len(shown) + (_BAR if schedule.dram_bytes else 0)
        area = _LEFT, y - 4, canvas.width - _LEFT - _RIGHT, height + 8
        canvas.add_axis((span[0] * self._per_cycle, span[1] * self._per_cycle), self._unit, area)
        if is_whole and canvas.width > 400:
            canvas.write(canvas.width, top + 8, "busy", "end")
        has_stages = schedule.lanes[-1].stage > 0
        for at in shown:
            lane = schedule.lanes[at]
            name = f"{NAMES[lane.engine][:3]} {lane.stage + 1}" if has_stages else NAMES[lane.engine]
            self._label_row(name, lane.busy if is_whole else None, y)
            self._draw_tasks(self.events[at], lane.engine, y, by_layer=by_layer)
            if lane.engine in _ARRAYS:
                self._draw_waits(self.events[at], y + _BAR + 1)
            y += _ROW
        if schedule.dram_bytes:
            self._label_row("DRAM", schedule.dram_busy if is_whole else None, y)
            for engine, colour in COLOURS.items():
                spans = (event.fetch for event in schedule.events if schedule.lanes[event.lane].engine is engine)
                canvas.fill(self._place(spans, y + 4, _BAR - 8), colour, _LIGHT, f"DRAM traffic of {NAMES[engine]}")
        if marked:
            canvas.fill(self._place([marked], area[1], area[3]), INK, 0)
        return top + 28 + height + 26

    def _label_row(self, name: str, busy: float | None, y: float) -> None:
        self._canvas.write(0, y + _BAR / 2, name, colour=INK)
        if busy is not None:
            self._canvas.write(self._canvas.width, y + _BAR / 2, format_percent(busy / self._schedule.cycles), "end")

    def _draw_tasks(self, events: Sequence[TaskEvent], engine: Engine, y: float, *, by_layer: bool) -> None:
        """A pale band for each micro-batch, or for each of its layers. In it, the engine's work has the full colour."""
        canvas, colour, (low, high) = self._canvas, COLOURS[engine], self._span
        groups: defaultdict[tuple[int, str], list[Span]] = defaultdict(list)
        for event in events:
            if event.end > low and event.start < high:
                groups[event.micro_batch, event.layer if by_layer else ""].append((event.start, event.end))
        if len(groups) > canvas.width / 4 or engine is Engine.UPDATE:
            spans = [span for group in groups.values() for span in group]
            canvas.fill(self._place(spans, y, _BAR), colour, tip=NAMES[engine])
            return
        for turn, ((batch, layer), spans) in enumerate(groups.items()):
            busy = sum(end - start for start, end in spans)
            tip = f"{NAMES[engine]} of {layer or f'micro-batch {batch + 1}'}: {self.format(busy)}"
            band, work = self._place([(spans[0][0], spans[-1][1])], y, _BAR), self._place(spans, y, _BAR)
            is_full = busy > 0.8 * (spans[-1][1] - spans[0][0])
            is_light = is_full and (self._numbers[layer] - 1 if layer else turn) % 2
            canvas.fill(band if len(work) > 1 else (), colour, _PALE, tip)
            canvas.fill(work, colour, _LIGHT if is_light else 1.0, tip)
            names = (layer, str(self._numbers[layer])) if layer else (f"micro-batch {batch + 1}", str(batch + 1))
            ((x, _, width, _),) = band or [(0, 0, 0, 0)]
            label = next((name for name in names if 0.88 * measure_text(name) + 3 <= width), "")
            if label and is_full:
                canvas.write(x + width / 2, y + _BAR / 2, label, "middle", INK if is_light else PAPER, _LABEL_SIZE)
            elif label:
                canvas.write_over(x + width / 2, y + _BAR / 2, label, _LABEL_SIZE)

    def _draw_waits(self, events: Sequence[TaskEvent], y: float) -> None:
        for cause, key in _WAITS.items():
            spans = [(wait.start, wait.end) for event in events for wait in event.waits if wait.cause is cause]
            self._canvas.fill(self._place(spans, y, _WAIT), key.colour, key.opacity, f"waits for {key.name}")

    def _place(self, spans: Iterable[Span], y: float, height: float) -> list[Box]:
        """The boxes of spans that are in order, as far as they are in the chart."""
        low, high = self._span
        scale = (self._canvas.width - _LEFT - _RIGHT) / (high - low)
        merged: list[list[float]] = []
        for start, end in spans:
            left, right = (max(start, low) - low) * scale, (min(end, high) - low) * scale
            if right <= left:
                continue
            if merged and left - merged[-1][1] < self._gap:
                merged[-1][1] = right
            else:
                merged.append([left, right])
        return [(_LEFT + left, y, right - left, height) for left, right in merged]
