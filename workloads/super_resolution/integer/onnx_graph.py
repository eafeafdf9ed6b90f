"""Describes a network with integer spikes in ONNX, with the weights that the integer kernel uses."""

from __future__ import annotations

from workloads.super_resolution.common.onnx_builder import GraphBuilder, add_bands
from workloads.super_resolution.integer import fast, imdn
from workloads.super_resolution.integer.graph import INPUT, ConvGraph, SignedConv
from workloads.super_resolution.integer.kernel import round_conv
from workloads.super_resolution.integer.model import IntegerUpscaler, build_bicubic_filters
from workloads.super_resolution.photos.latent import MID_GREY


def add_network(g: GraphBuilder, network: IntegerUpscaler, low: str) -> str:
    """The enlarged image for pixels from -1 to 1."""
    mean = g.local_mean(low)
    detail = g("Sub", low, mean)
    contrast = g.local_contrast(detail)
    if isinstance(network, fast.FastUpscaler):
        floored = g("Add", contrast, fast.CONTRAST_FLOOR)
        inputs = [
            g("Div", detail, floored),
            g("Add", g("Log", floored), fast.LOG_SHIFT),
            g("Mul", g("ReduceMean", mean, axes=[1]), fast.BRIGHTNESS_FACTOR),
            g("Expand", 1.0, g("Shape", contrast)),
            g("Mul", add_bands(g, low), fast.BAND_FACTOR),
        ]
        whole = g("Round", g("Mul", g("Concat", *inputs, axis=1), fast.INPUT_GAIN))
        residual = add_graph(g, network.graph, g("Clip", whole, float(-fast.INPUT_LIMIT), float(fast.INPUT_LIMIT)))
        blocks = g("Add", _add_bicubic(g, low, network.scale), g("Mul", residual, contrast))
    else:
        levels = g("Round", g("Mul", g("Add", low, 1.0), MID_GREY))
        sharp = g("Sub", g("Div", add_graph(g, network.graph, levels), MID_GREY), 1.0)
        tint = g.local_mean(g("Sub", g("Conv", sharp, imdn.build_block_means()), low))
        smooth = _add_bicubic(g, g("Add", low, tint), network.scale)
        share = g("Pow", g("Min", g("Div", contrast, imdn.SMOOTH_CONTRAST), 1.0), 2.0)
        blocks = g("Add", smooth, g("Mul", share, g("Sub", sharp, smooth)))
    return g("DepthToSpace", blocks, blocksize=network.scale, mode="CRD")


def _add_bicubic(g: GraphBuilder, low: str, scale: int) -> str:
    return g("Conv", g("Pad", low, [0, 0, 2, 2] * 2, mode="edge"), build_bicubic_filters(scale), group=3)


def add_graph(g: GraphBuilder, graph: ConvGraph, x: str) -> str:
    """The current of a graph's last layer."""
    maps = {INPUT: x}
    for name, conv in graph.convs.items():
        node = conv.node
        if graph.reads_whole_map(conv):
            x = maps[node.sources[0].map]
        else:
            parts = [g("Slice", maps[source], [start], [stop], [1]) for source, start, stop in node.sources]
            x = g("Concat", *parts, axis=1)
        whole, step, bias = round_conv(conv, graph.find_input_limit(conv))
        rounds_down = node.max_spikes and not isinstance(conv, SignedConv)  # its bias has the half that rounds
        x = g("Conv", x, whole * step, bias + 0.5 if rounds_down else bias, pads=[node.side // 2] * 4)
        if node.skip:
            x = g("Add", x, maps[node.skip])
        if isinstance(conv, SignedConv):
            x = g("PRelu", x, conv.slopes.view(-1, 1, 1))
            x = g("Mul", g("Sign", x), _add_neurons(g, g("Add", g("Abs", x), 0.5), node.max_spikes))
        elif node.max_spikes:
            x = _add_neurons(g, x, node.max_spikes)
        maps[name] = x
    return x


def _add_neurons(g: GraphBuilder, current: str, max_spikes: int) -> str:
    """`current` is too high by a half."""
    return g("Floor", g("Clip", current, 0.0, float(max_spikes)))
