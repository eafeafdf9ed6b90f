"""Draws the energy of a step by layer and engine, and what zeros saved."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from typing import Final

from neuro_engine.cost import Component, Cost, cost
from neuro_engine.cost.sparsity import Sparsity
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.pictures.canvas import (
    COLOURS,
    DRAM,
    GREY,
    INK,
    LETTER,
    NAMES,
    Canvas,
    Key,
    format_percent,
    shorten,
)
from neuro_engine.pictures.drawing import Drawing
from neuro_engine.studies.profile import Profile
from neuro_engine.trace import Trace
from neuro_engine.units import format_si

_PARTS: Final = {**{NAMES[engine]: colour for engine, colour in COLOURS.items()}, "DRAM": DRAM}
_SAVED: Final = "saved by zeros"
_OPACITIES: Final = {"DRAM": 0.55, _SAVED: 0.0}
_NUMBER_WIDTH, _ENERGY_WIDTH, _SAVED_WIDTH = 21, 58, 42
_ROWS_HEIGHT: Final = 300
"""A few layers share this height. Many have rows that are just high enough for their names."""


def split_energy(step: Profile) -> dict[str, dict[str, float]]:
    """Joules of each layer: on the chip by engine, in the DRAM, and how many more a step without zeros would take."""
    dense = _sum_by_layer(cost(_make_dense_trace(step), step.chip, byte_hops=step.schedule.byte_hops))
    return {
        layer: {**parts, _SAVED: max(0.0, sum(dense[layer].values()) - sum(parts.values()))}
        for layer, parts in _sum_by_layer(step.cost).items()
    }


def _make_dense_trace(step: Profile) -> Trace:
    if step.counted is None:
        return synthetic_trace(step.shape, Sparsity(1.0, 1.0, 1.0, 1.0), step.batch, step.optimizer_moments)
    dense = step.trace.copy_shapes()
    for layer, engine, count in step.trace:
        dense.record(layer, engine, replace(count, executed_ops=count.dense_ops))
    return dense


def draw_energy(layers: dict[str, dict[str, float]], width: int) -> Drawing:
    """A bar for each layer of `split_energy`."""
    canvas = Canvas(width)
    total: defaultdict[str, float] = defaultdict(float)
    for parts in layers.values():
        for name, joules in parts.items():
            total[name] += joules
    dense_j, used_j = sum(total.values()), sum(total.values()) - total[_SAVED]
    if not dense_j:
        return canvas.finish(1, "A step without work")
    title = f"One step: {format_si(used_j, 'J')}. Zeros saved {format_percent(total[_SAVED] / dense_j)}."
    canvas.write(0, 8, title, colour=INK)
    canvas.write(width, 8, "saved", "end")
    row = min(width / 8, 72.0, max(16.0, _ROWS_HEIGHT / len(layers)))
    size = 12 if row > 18 else 11
    letter = LETTER * size / 12
    left = min(0.33 * width, letter * max(map(len, layers))) + 8 + _NUMBER_WIDTH
    inner, most = width - left - _ENERGY_WIDTH - _SAVED_WIDTH, max(sum(parts.values()) for parts in layers.values())
    canvas.add_axis((0.0, most), "J", (left, 22, inner, row * len(layers)))
    for place, (layer, parts) in enumerate(layers.items()):
        x, y, height = left, 22 + row * (place + 0.5), min(row - 4, 12 + row / 4)
        canvas.write(_NUMBER_WIDTH - 6, y, str(place + 1), "end", size=10)
        canvas.write(
            _NUMBER_WIDTH, y, shorten(layer, left - _NUMBER_WIDTH - 7, letter), colour=INK, size=size, tip=layer
        )
        for name, colour in (*_PARTS.items(), (_SAVED, GREY)):
            length, tip = inner * parts[name] / most, f"{layer}, {name}: {format_si(parts[name], 'J')}"
            canvas.fill([(x, y - height / 2, length, height)], colour, _OPACITIES.get(name, 1.0), tip)
            x += length
        whole = sum(parts.values())
        canvas.write(width - _SAVED_WIDTH, y, format_si(whole - parts[_SAVED], "J"), "end", INK, size)
        canvas.write(width, y, format_percent(parts[_SAVED] / whole), "end", size=size)
    keys = [
        Key(f"{name} {format_percent(total[name] / used_j)}", colour, _OPACITIES.get(name, 1.0))
        for name, colour in _PARTS.items()
        if total[name]
    ]
    bottom = canvas.add_legend([*keys, Key(_SAVED, GREY, 0)], 22 + row * len(layers) + 28)
    return canvas.finish(bottom, f"Energy by layer and engine. {title}")


def _sum_by_layer(step_cost: Cost) -> dict[str, dict[str, float]]:
    layers: dict[str, dict[str, float]] = {}
    for (layer, engine), part in step_cost.layers.items():
        parts = layers.setdefault(layer, dict.fromkeys(_PARTS, 0.0))
        for component, picojoules in part.energy_pj.items():
            parts["DRAM" if component is Component.DRAM else NAMES[engine]] += picojoules * 1e-12
    return layers
