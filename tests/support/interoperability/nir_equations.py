"""Simulates a NIR graph node by node in float64, by Euler steps of NIR's equations. It uses none of the layers."""

from __future__ import annotations

from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.interop.nir_graph import add_missing_ports, feature_shape, nodes_of_type
from neuro_engine.interop.nir_wiring import inline_subgraphs


class Simulation:
    """A graph and its state. A spike subtracts the threshold, or with `hard` sets the membrane to 0.

    Attributes:
        inputs: the shape of each input.
    """

    def __init__(self, graph: Any, dt: float, *, hard: bool = False) -> None:
        self.nodes, self._edges = add_missing_ports(*inline_subgraphs(graph.nodes, graph.edges))
        self.inputs = {name: feature_shape(self.nodes[name]) for name in nodes_of_type(self.nodes, "Input")}
        self._dt, self._hard = dt, hard
        self._state: dict[str, dict[str, Any]] = {name: {} for name in self.nodes}

    def run(self, inputs: list[Tensor]) -> Tensor:
        """All outputs, flat and behind each other (T, B, F). Raises an error if the graph has no meaning."""
        before: dict[str, Tensor] = {}
        steps = []
        for frames in zip(*inputs, strict=True):
            now = dict(zip(self.inputs, frames, strict=True))
            ends = [self._output(name, now, before, ()) for name in nodes_of_type(self.nodes, "Output")]
            steps.append(torch.cat([y.flatten(1) for y in ends], 1))
            before = now
        return torch.stack(steps)

    def _output(self, name: str, now: dict[str, Tensor], before: dict[str, Tensor], path: tuple[str, ...]) -> Tensor:
        if name in path:  # a loop takes one time step
            return before.get(name, torch.zeros(1, *feature_shape(self.nodes[name]), dtype=torch.float64))
        if name not in now:
            first, *others = (self._output(s, now, before, (*path, name)) for s, t in self._edges if t == name)
            now[name] = self._node(self.nodes[name], self._state[name], sum(others, first).double())
        return now[name]

    def _node(self, node: Any, state: dict[str, Any], x: Tensor) -> Tensor:
        kind = type(node).__name__
        p = {key: torch.tensor(value).double() for key, value in vars(node).items() if isinstance(value, np.ndarray)}
        if "r" in p:
            return self._neurons(p, state, x)
        if kind == "Delay":
            past, steps = state.setdefault("past", []), (p["delay"] / self._dt).round()
            if (steps < 0).any():
                raise ValueError("a delay is negative")
            past.insert(0, x)
            return torch.stack([old * (steps == n) for n, old in enumerate(past)]).sum(0)
        if kind.endswith("Pool2d"):
            size, stride, padding = (p[key].int().tolist() for key in ("kernel_size", "stride", "padding"))
            return F.avg_pool2d(x, size, stride, padding, divisor_override=1 if kind == "SumPool2d" else None)
        if kind.startswith("Conv"):
            convolve = F.conv1d if kind == "Conv1d" else F.conv2d
            window = (np.asarray(getattr(node, key)).tolist() for key in ("stride", "padding", "dilation", "groups"))
            return convolve(x, p["weight"], p.get("bias"), *window)
        if kind == "Flatten":
            return x.flatten(node.start_dim + 1, node.end_dim + (node.end_dim >= 0))
        x = F.linear(x, p["weight"], p.get("bias")) if "weight" in p else x * p.get("scale", 1.0)
        return (x > p["threshold"]).double() if "threshold" in p else x

    def _neurons(self, p: dict[str, Tensor], state: dict[str, Any], x: Tensor) -> Tensor:
        i, v = (state.get(name, torch.zeros_like(x)) for name in "iv")
        i = i + self._dt / p["tau_syn"] * (p["w_in"] * x - i) if "tau_syn" in p else x
        tau = p.get("tau", p.get("tau_mem"))
        output: Tensor = v + self._dt * (p["r"] * i if tau is None else (p["v_leak"] - v + p["r"] * i) / tau)
        v = output
        if "v_threshold" in p:
            output = (v > p["v_threshold"]).double()
            v = v - output * (v if self._hard else p["v_threshold"])
        state.update(i=i, v=v)
        return output
