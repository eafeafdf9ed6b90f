"""Describes the converted Real-ESRGAN in ONNX."""

from __future__ import annotations

import torch

from workloads.super_resolution.common.onnx_builder import GraphBuilder
from workloads.super_resolution.esrgan.model import SpikingEsrgan
from workloads.super_resolution.integer.onnx_graph import add_graph
from workloads.super_resolution.photos.latent import BLOCK, MID_GREY


def add_esrgan(g: GraphBuilder, network: SpikingEsrgan, low: str) -> str:
    """The enlarged image for pixels from -1 to 1."""
    levels = g("Round", g("Mul", g("Add", low, 1.0), MID_GREY))
    if padding := network.edge_padding:
        current = add_graph(g, network.graph, g("Pad", levels, [0, 0, padding, padding] * 2, mode="edge"))
        current = g("Slice", current, [padding] * 2, [-padding] * 2, [2, 3])
    else:
        current = add_graph(g, network.graph, levels)
    added = g("Div", current, MID_GREY)
    repeated = g("Gather", low, torch.arange(3).repeat_interleave(BLOCK**2), axis=1)
    return g("DepthToSpace", g("Add", repeated, added), blocksize=BLOCK, mode="CRD")
