"""Builds the nodes of an ONNX graph by hand."""

from __future__ import annotations

from typing import Any, Final

import torch

from neurofed.plugins import import_extra

OPSET: Final = 17


class NodeBuilder:
    """Collects nodes. A value is its name; numbers and tensors become constants.

    Args:
        prefix: begins the names, so that the nodes can join another graph.
        floats: the type of the constants that are made of Python's floats.
    """

    def __init__(self, prefix: str = "", floats: torch.dtype = torch.float32) -> None:
        self.onnx = import_extra("onnx", "onnx")
        self.nodes: list[Any] = []
        self.constants: list[Any] = []
        self._prefix = prefix
        self._floats = floats

    def __call__(self, operator: str, *inputs: Any, name: str = "", **attributes: Any) -> str:
        """Add a node, and return its output."""
        name = name or f"{self._prefix}{operator}{len(self.nodes)}"
        self.nodes.append(self.onnx.helper.make_node(operator, [*map(self.value, inputs)], [name], **attributes))
        return name

    def value(self, x: Any) -> str:
        """The name of a value, or of a new constant."""
        if isinstance(x, str):
            return x
        name = f"{self._prefix}constant{len(self.constants)}"
        tensor = torch.as_tensor(x, dtype=self._floats if isinstance(x, float) else None)
        self.constants.append(self.onnx.numpy_helper.from_array(tensor.detach().numpy(), name))
        return name
