"""Builds an ONNX graph from an image to the enlarged image, with the filters that several networks share."""

from __future__ import annotations

from typing import Any

import torch

from workloads.export.nodes import OPSET, NodeBuilder
from workloads.super_resolution.common import bands

_IR_VERSION = 8


class GraphBuilder(NodeBuilder):
    """Collects the nodes of an upscaler."""

    def mean(self, values: list[str]) -> str:
        """The mean of several values."""
        return self("Div", self("Sum", *values), float(len(values)))

    def local_mean(self, x: str, rows: int = 3, columns: int = 3) -> str:
        """The mean over a window around each position."""
        pads = [rows // 2, columns // 2] * 2
        return self("AveragePool", x, kernel_shape=[rows, columns], pads=pads, count_include_pad=0)

    def local_contrast(self, details: str) -> str:
        """See `latent.local_contrast`."""
        energy = self("ReduceMean", self("Mul", details, details), axes=[1])
        return self("Sqrt", self.local_mean(self.local_mean(energy)))

    def build_model(self, scale: int) -> Any:
        """The `ModelProto`."""
        helper = self.onnx.helper
        ends = (
            [helper.make_tensor_value_info(name, self.onnx.TensorProto.FLOAT, ["N", 3, f"{times}H", f"{times}W"])]
            for name, times in (("image", ""), ("enlarged", scale))
        )
        graph = helper.make_graph(self.nodes, "spiking student", *ends, self.constants)
        return helper.make_model(graph, opset_imports=[helper.make_opsetid("", OPSET)], ir_version=_IR_VERSION)


def add_bands(g: GraphBuilder, colours: str) -> str:
    """See `bands.measure_pixel_bands`."""
    filters = bands.build_band_filters()
    results = g("Conv", g("Pad", colours, [0, 0, 2, 2] * 2, mode="edge"), filters)
    per_band = len(filters) // bands.BANDS
    means = torch.full((bands.BANDS, per_band, 1, 1), 1 / per_band)
    energy = g.local_mean(g("Conv", g("Mul", results, results), means, group=bands.BANDS))
    levels = g.local_mean(g("Log", g("Add", energy, bands.ENERGY_FLOOR)), bands.WINDOW, bands.WINDOW)
    return g("Conv", levels, bands.build_mixing_weight(), bands.build_mixing_bias())
