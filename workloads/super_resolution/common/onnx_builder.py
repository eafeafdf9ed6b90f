"""Builds an ONNX graph from an image to the enlarged image, with the filters that several networks share."""

from __future__ import annotations

from typing import Any

import torch

from neurofed.plugins import import_extra
from workloads.super_resolution.common import bands

_OPSET, _IR_VERSION = 17, 8


class GraphBuilder:
    """Collects nodes. A value is its name; numbers and tensors become constants."""

    def __init__(self) -> None:
        self._onnx = import_extra("onnx", "onnx")
        self._nodes: list[Any] = []
        self._constants: list[Any] = []

    def __call__(self, operator: str, *inputs: Any, name: str = "", **attributes: Any) -> str:
        """Add a node, and return its output."""
        name = name or f"{operator}{len(self._nodes)}"
        self._nodes.append(self._onnx.helper.make_node(operator, [*map(self.value, inputs)], [name], **attributes))
        return name

    def value(self, x: Any) -> str:
        """The name of a value, or of a new constant."""
        if isinstance(x, str):
            return x
        name = f"constant{len(self._constants)}"
        self._constants.append(self._onnx.numpy_helper.from_array(torch.as_tensor(x).detach().numpy(), name))
        return name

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

    def serialize(self, scale: int) -> bytes:
        """The content of the file."""
        helper = self._onnx.helper
        ends = (
            [helper.make_tensor_value_info(name, self._onnx.TensorProto.FLOAT, ["N", 3, f"{times}H", f"{times}W"])]
            for name, times in (("image", ""), ("enlarged", scale))
        )
        graph = helper.make_graph(self._nodes, "spiking student", *ends, self._constants)
        model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", _OPSET)], ir_version=_IR_VERSION)
        return bytes(model.SerializeToString())


def add_bands(g: GraphBuilder, colours: str) -> str:
    """See `bands.measure_pixel_bands`."""
    filters = bands.build_band_filters()
    results = g("Conv", g("Pad", colours, [0, 0, 2, 2] * 2, mode="edge"), filters)
    per_band = len(filters) // bands.BANDS
    means = torch.full((bands.BANDS, per_band, 1, 1), 1 / per_band)
    energy = g.local_mean(g("Conv", g("Mul", results, results), means, group=bands.BANDS))
    levels = g.local_mean(g("Log", g("Add", energy, bands.ENERGY_FLOOR)), bands.WINDOW, bands.WINDOW)
    return g("Conv", levels, *bands.build_level_mixing())
