"""Puts `workloads.readers.squares.fit_image` before a graph, bit for bit.

ONNX's own Resize has no box filter, and rounds differently. So these nodes repeat Pillow's arithmetic: weights in
float64, sums in integers, and bytes after each axis.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import torch

from workloads.export.nodes import NodeBuilder
from workloads.readers.fit import Fit
from workloads.readers.squares import MAX_WHOLE_PIXELS, TALL_FACTOR

_ONE: Final = 2**22
"""Pillow's weight of 1."""
_SWAPPED: Final = [0, 2, 1, 3]
_BYTES, _INT32, _INT64, _DOUBLE = 2, 6, 7, 11
"""ONNX's numbers of these types."""


class _Axis(NamedTuple):
    """Of an axis with `length` pixels, the `span` in the middle becomes `scaled` pixels. All are float64 values."""

    length: str
    span: str
    scaled: str


def prepend_scaling(model: Any, name: str, size: int, fit: Fit) -> None:
    """Replace the input (N, size, size, 3) of a `ModelProto` by the input `name` (N, H, W, 3). Both are bytes."""
    g, graph = NodeBuilder("scaling/", torch.float64), model.graph
    rows, columns = _measure(g, name, size, fit)
    lost_rows, lost_columns = (g("Sub", axis.length, axis.scaled) for axis in (rows, columns))
    is_tall = g("Greater", lost_rows, g("Max", g("Mul", lost_columns, float(TALL_FACTOR)), 0.0))
    down_first = g("And", is_tall, g("LessOrEqual", g("Mul", rows.length, columns.length), float(MAX_WHOLE_PIXELS)))
    shrinks = g("And", *(g("GreaterOrEqual", axis.span, axis.scaled) for axis in (rows, columns)))

    images = _swap_axes_if(g, g("Not", down_first), name)
    first, second = _measure(g, images, size, fit)
    images = g("Transpose", _scale_rows(g, images, first, shrinks), perm=_SWAPPED)
    images = _swap_axes_if(g, down_first, _scale_rows(g, images, second, shrinks))

    missing = g("Sub", [size, size], g("Shape", images, start=1, end=3))
    before = g("Div", missing, 2)
    pads = g("Concat", [0], before, [0, 0], g("Sub", missing, before), [0], axis=0)
    g("Reshape", g("Pad", images, pads), [-1, size, size, 3], name=graph.input[0].name)

    graph.input[0].CopyFrom(g.onnx.helper.make_tensor_value_info(name, _BYTES, ["N", "H", "W", 3]))
    graph.initializer.extend(g.constants)
    for position, node in enumerate(g.nodes):
        graph.node.insert(position, node)


def _measure(g: NodeBuilder, images: str, size: int, fit: Fit) -> list[_Axis]:
    """The rows and the columns, as `find_visible_box` and `find_content_size` treat them."""
    lengths = [g("Cast", g("Gather", g("Shape", images), axis), to=_DOUBLE) for axis in (1, 2)]
    spans = [g("Min", *lengths)] * 2 if fit == "crop" else lengths
    counts = [g.value(float(size))] * 2
    if fit == "pad":
        factor = g("Div", float(size), g("Max", *lengths))
        counts = [g("Max", g("Round", g("Mul", length, factor)), 1.0) for length in lengths]
    return list(map(_Axis, lengths, spans, counts))


def _swap_axes_if(g: NodeBuilder, condition: str, images: str) -> str:
    helper, branches = g.onnx.helper, {}
    for branch, order in (("then_branch", _SWAPPED), ("else_branch", [0, 1, 2, 3])):
        name = f"scaling/{branch}{len(g.nodes)}"
        node = helper.make_node("Transpose", [images], [name], perm=order)
        result = helper.make_tensor_value_info(name, _BYTES, [None, None, None, 3])
        branches[branch] = helper.make_graph([node], name, [], [result])
    return g("If", condition, **branches)


def _scale_rows(g: NodeBuilder, images: str, axis: _Axis, shrinks: str) -> str:
    taps, weights = _compute_filter(g, axis, shrinks)
    products = g("Mul", g("Cast", g("Gather", images, taps, axis=1), to=_INT32), g("Unsqueeze", weights, [2, 3]))
    one, half, white = (torch.tensor(number, dtype=torch.int32) for number in (_ONE, _ONE // 2, 255))
    sums = g("Add", g("ReduceSum", products, [2], keepdims=0), half)
    return g("Cast", g("Min", g("Div", sums, one), white), to=_BYTES)


def _compute_filter(g: NodeBuilder, axis: _Axis, shrinks: str) -> tuple[str, str]:
    """For each new row, the old rows that it reads and their weights: a box if the image shrinks, else a triangle."""
    scale = g("Div", axis.span, axis.scaled)
    width = g("Max", scale, 1.0)
    reach = g("Mul", width, g("Where", shrinks, 0.5, 1.0))
    start = g("Div", g("Sub", axis.length, axis.span), 2.0)
    middles = g("Add", g("Range", 0.0, axis.scaled, 1.0), 0.5)
    centres = g("Unsqueeze", g("Add", start, g("Mul", middles, scale)), [1])
    first = g("Max", g("Floor", g("Add", g("Sub", centres, reach), 0.5)), 0.0)
    end = g("Min", g("Floor", g("Add", g("Add", centres, reach), 0.5)), axis.length)
    taps = g("Add", first, g("Range", 0.0, g("ReduceMax", g("Sub", end, first), keepdims=0), 1.0))

    distances = g("Mul", g("Add", g("Sub", taps, centres), 0.5), g("Div", 1.0, width))
    box = g("Cast", g("And", g("Greater", distances, -0.5), g("LessOrEqual", distances, 0.5)), to=_DOUBLE)
    triangle = g("Max", g("Sub", 1.0, g("Abs", distances)), 0.0)
    weights = g("Where", g("Less", taps, end), g("Where", shrinks, box, triangle), 0.0)
    shares = g("Div", weights, g("Max", g("ReduceSum", weights, [1]), 1e-300))
    whole = g("Floor", g("Add", g("Mul", shares, float(_ONE)), 0.5))
    return g("Cast", g("Min", taps, g("Sub", axis.length, 1.0)), to=_INT64), g("Cast", whole, to=_INT32)
