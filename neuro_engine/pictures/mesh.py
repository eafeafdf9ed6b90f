"""Draws the cores on their mesh, each with its load and its parts of the layers, and the DRAM that they share."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from neuro_engine.cost.noc import Link
from neuro_engine.mapping import core_shares
from neuro_engine.pictures.canvas import (
    COLOURS,
    DRAM,
    GREY,
    INK,
    LINE,
    MESH,
    NAMES,
    Box,
    Canvas,
    Key,
    format_percent,
)
from neuro_engine.pictures.drawing import Drawing
from neuro_engine.studies.profile import Profile
from neuro_engine.trace import Engine
from neuro_engine.units import format_si

MAX_CORES: Final = 256
_ARRAYS: Final = {Engine.FP: "forward propagation", Engine.BP: "back-propagation", Engine.WG: "weight gradient"}
_LEAST_PITCH, _MOST_PITCH = 56, 124
_MAX_NAMED_LAYERS: Final = 24


@dataclass(frozen=True, slots=True)
class _Core:
    """A core: its load, the load of each array, and its fraction of each layer's work in its replica."""

    load: float
    engines: Mapping[Engine, float] = field(default_factory=dict)
    layers: Mapping[str, float] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _Dram:
    """The DRAM in a step: the fraction of the time in which it is busy, and its traffic."""

    load: float
    moved_bytes: float


def draw_mesh(step: Profile, width: int) -> Drawing:
    """The cores in a step. A chip with more cores than nodes is drawn without links."""
    chip, run = step.chip, step.schedule
    (stage,) = step.mapping.stages
    shares = {
        layer: core_shares(step.shape.layers[layer], split, chip.lanes.fp_rows)
        for layer, split in zip(stage.layers, stage.splits, strict=True)
        if layer in step.shape.layers  # a counted step also has neurons without synapses
    }
    cores = [_Core(0.0)] * min(chip.cores.count, MAX_CORES)
    for number, engines in run.utilisation.items():
        if number < MAX_CORES:
            place = number % stage.cores
            layers = {layer: parts[place] if place < len(parts) else 0.0 for layer, parts in shares.items()}
            cores[number] = _Core(max(engines.values()), {engine: engines[engine] for engine in _ARRAYS}, layers)
    dram = _Dram(run.dram_busy / run.cycles if run.cycles else 0.0, run.dram_bytes)
    nodes = chip.noc.rows * chip.noc.columns
    if not chip.cores.count <= nodes <= MAX_CORES:
        return _draw_cores(cores, range(len(cores)), 0, {}, width, chip.cores.count, dram)
    places = [*run.nodes, *(node for node in range(nodes) if node not in run.nodes)][: len(cores)]
    links = {link: cycles / run.cycles for link, cycles in run.link_busy.items()}
    return _draw_cores(cores, places, chip.noc.columns, links, width, chip.cores.count, dram)


def draw_loads(loads: Sequence[float], width: int) -> Drawing:
    """Cores of which only the load is known."""
    cores = [_Core(min(1.0, max(0.0, load))) for load in loads[:MAX_CORES]]
    return _draw_cores(cores, range(len(cores)), 0, {}, width, len(loads))


def _draw_cores(
    cores: Sequence[_Core],
    nodes: Sequence[int],
    columns: int,
    links: Mapping[Link, float],
    width: int,
    count: int,
    dram: _Dram | None = None,
) -> Drawing:
    """Draw cores at their nodes. Without `columns` there is no mesh. One that is too wide is drawn on its side."""
    canvas, has_mesh, most_columns = Canvas(width), columns > 0, width // _LEAST_PITCH
    columns = columns or min(most_columns, math.ceil(math.sqrt(len(cores))))
    rows = max(nodes) // columns + 1
    is_turned = columns > most_columns and rows < columns
    across, down = (rows, columns) if is_turned else (columns, rows)
    pitch = min(_MOST_PITCH, width / across)
    gap = min(16.0, 0.16 * pitch)
    is_detailed = any(core.engines for core in cores)
    size = (pitch - gap + (gap - 2) / across, 70.0 if is_detailed else 38.0)
    left = (width - across * size[0] - (across - 1) * gap) / 2

    def locate(node: int) -> tuple[float, float]:
        row, column = divmod(node, columns)[:: -1 if is_turned else 1]
        return left + column * (size[0] + gap) + size[0] / 2, 1 + row * (size[1] + gap) + size[1] / 2

    for node in range(rows * columns if has_mesh else 0):
        for other in (node + 1 if (node + 1) % columns else -1, node + columns):
            if 0 <= other < rows * columns:
                busy = max(links.get((node, other), 0.0), links.get((other, node), 0.0))
                canvas.line(locate(node), locate(other), MESH if busy else LINE, 1 + 16 * busy if busy else 2)
    most = {layer: max(core.layers.get(layer, 0.0) for core in cores) for layer in cores[0].layers}
    for number, (core, node) in enumerate(zip(cores, nodes, strict=True)):
        x, y = locate(node)
        _draw_core(canvas, number, core, most, (x - size[0] / 2, y - size[1] / 2, *size))
    bottom = down * (size[1] + gap) - gap + 4
    if dram is not None:
        bottom = _draw_dram(canvas, dram, left, bottom)
    if is_detailed:
        keys = [Key(f"{name} ({NAMES[engine]})", COLOURS[engine]) for engine, name in _ARRAYS.items()]
        shares = f"share of each of the {len(most)} layers" if len(most) > 1 else "share of the layer"
        keys.append(Key(f"columns: {shares}", INK, 0.45))
        keys += [Key(f"links, busy up to {format_percent(max(links.values()))}", MESH)] if links else []
        bottom = canvas.add_legend(keys, bottom + 8)
    if count > len(cores):
        canvas.write(1, bottom + 10, f"The first {len(cores)} of {count} cores")
        bottom += 20
    mean = format_percent(sum(core.load for core in cores) / len(cores))
    return canvas.finish(bottom, f"{count} cores, whose busiest engines work {mean} of the time on average")


def _draw_dram(canvas: Canvas, dram: _Dram, cores_left: float, top: float) -> float:
    """Draw the DRAM with its load, and return its bottom. A bracket joins it to all cores, because it has no node."""
    middle, cores_right = canvas.width / 2, canvas.width - cores_left
    bracket = [(cores_left, top), (cores_left, top + 6), (cores_right, top + 6), (cores_right, top)]
    for start, end in pairwise(bracket):
        canvas.line(start, end, DRAM, 1.5)
    canvas.line((middle, top + 6), (middle, top + 18), DRAM, 6)
    left, inner = 9, canvas.width - 18
    canvas.begin_group("dram", "All cores share the DRAM")
    canvas.frame((1, top + 18, canvas.width - 2, 42))
    canvas.write(left, top + 32, f"DRAM: moves {format_si(dram.moved_bytes, 'B')}", colour=INK)
    canvas.write(left + inner, top + 32, f"busy {format_percent(dram.load)}", "end", INK)
    canvas.fill([(left, top + 44, inner, 8)], LINE)
    canvas.fill([(left, top + 44, inner * dram.load, 8)], DRAM)
    canvas.end_group()
    return top + 62


def _draw_core(canvas: Canvas, number: int, core: _Core, most: Mapping[str, float], box: Box) -> None:
    """Its number and load, a bar for each engine, and a column for each layer, as high as the core's part of it."""
    x, y, width, height = box
    pad = 8 if width > 70 else 4
    left, inner = x + pad, width - 2 * pad
    canvas.begin_group("core", _describe_core(number, core))
    canvas.frame(box)
    canvas.write(left, y + 13, f"core {number}" if width > 84 else str(number), size=10.5 if width > 70 else 9)
    canvas.write(left + inner, y + 13, format_percent(core.load), "end", INK, 12 if width > 70 else 9.5)
    bars = [(COLOURS[engine], load) for engine, load in core.engines.items()] or [(GREY, core.load)]
    for row, (colour, load) in enumerate(bars):
        canvas.fill([(left, y + 24 + 7 * row, inner, 5)], LINE)
        canvas.fill([(left, y + 24 + 7 * row, inner * load, 5)], colour)
    if core.layers:
        pitch, floor = inner / len(core.layers), y + height - 7
        heights = [14 * share / most[layer] if share else 0.0 for layer, share in core.layers.items()]
        columns = [
            (left + at * pitch, floor - high, pitch - min(2, pitch / 4), high) for at, high in enumerate(heights)
        ]
        canvas.fill([(left, floor, inner, 1)], LINE)
        canvas.fill((column for column in columns if column[3]), INK, 0.45)
    canvas.end_group()


def _describe_core(number: int, core: _Core) -> str:
    engines = ", ".join(f"{NAMES[engine]} {format_percent(load)}" for engine, load in core.engines.items())
    layers = [f"{layer}: {100 * share:.2g} %" if share < 1 else layer for layer, share in core.layers.items() if share]
    more = [f"and {len(layers) - _MAX_NAMED_LAYERS} more"] if len(layers) > _MAX_NAMED_LAYERS else []
    return "\n".join([f"core {number}: {engines or format_percent(core.load)}", *layers[:_MAX_NAMED_LAYERS], *more])
