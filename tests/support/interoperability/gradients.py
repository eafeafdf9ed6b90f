"""Layers compared with their equations in plain torch, under autograd in float64.

Rounding can move a membrane across its threshold, and then the two compute different things. So samples in which a
membrane of the reference comes that close get no gradient. The spikes of all other samples must be equal.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine import layers
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import atan

STEPS, BATCH, THRESHOLD, MARGIN = 4, 256, 0.9, 4e-3
LIMITS = {"fp32": 1e-5, "fp16": 2e-3}


class _Reference:
    """The equations, with the parameters of one layer. `close` marks the samples that are left out."""

    def __init__(self, parameters: Mapping[str, Tensor]) -> None:
        self.p, self.close = parameters, torch.zeros(BATCH, dtype=torch.bool)

    def fire(self, above: Tensor) -> Tensor:
        self.close |= (above.abs() < MARGIN).flatten(1).any(1)
        smooth = torch.atan(math.pi * above) / math.pi
        return (above >= 0) + (smooth - smooth.detach())

    def lif(
        self, current: Tensor, threshold: float = THRESHOLD, *, back: float = 0.0, membranes: bool = False
    ) -> Tensor:
        v = spikes = torch.zeros_like(current[0])
        outputs = []
        for frame in current:
            h = 0.5 * v + frame + back * spikes
            spikes = self.fire(h - threshold)
            v = h * (1 - spikes.detach())
            outputs.append(h if membranes else spikes)
        return torch.stack(outputs)

    def conv(self, x: Tensor, name: str = "", **window: Any) -> Tensor:
        current = F.conv1d(x.flatten(0, 1), self.p[f"{name}weight"][:, :, 0], self.p[f"{name}bias"], **window)
        return self.lif(current.unflatten(0, x.shape[:2]))

    def attention(self, x: Tensor, name: str = "", *, driven: bool = False) -> Tensor:
        q, k, v = (self.conv(x, f"{name}{part}.").unflatten(2, (2, -1)) for part in ("query", "key", "value"))
        if driven:
            y = q * self.lif((k * v).sum(-1, keepdim=True), THRESHOLD / 2)
        else:
            y = self.lif(0.125 * (q.mT @ k @ v.mT).mT, THRESHOLD / 2)
        return self.conv(y.flatten(2, 3), f"{name}project.")

    def block(self, x: Tensor) -> Tensor:
        x = x + self.attention(x, "attention.body.")
        return x + self.conv(self.conv(x, "mlp.body.up."), "mlp.body.down.")

    def gated(self, x: Tensor, kind: str) -> Tensor:
        h = c = x.new_zeros(BATCH, self.p["recurrent_weight"].shape[1])
        outputs = []
        for fed in F.linear(x, self.p["weight"], self.p["bias"]):
            back = F.linear(h, self.p["recurrent_weight"], self.p["recurrent_bias"])
            if kind == "GRU":
                r, z, _ = self.fire(fed + back).chunk(3, 1)
                h = torch.lerp(self.fire(fed.chunk(3, 1)[2] + r * back.chunk(3, 1)[2]), h, z)
            elif kind == "LSTM":
                i, f, g, o = self.fire(fed + back).chunk(4, 1)
                c = f * c + i * g - (f * c * i * g).detach()
                h = o * c
            else:
                i, f, _, o = (fed + back).sigmoid().chunk(4, 1)
                c = f * c + i * (fed + back).chunk(4, 1)[2].tanh()
                h = o * c.tanh()
            outputs.append(self.fire(h - 0.1) if kind == "threshold" else h)
        return torch.stack(outputs)

    def parallel(self, x: Tensor) -> Tensor:
        weight = self.p["weight"]
        if weight.dim() == 1:
            weight = torch.stack(
                [w * torch.ones(STEPS - n).diag(-n).double() for n, w in enumerate(weight.flip(0))]
            ).sum(0)
        return torch.stack([self.fire(h) for h in torch.tensordot(weight, x, 1) + self.p["bias"].view(-1, 1, 1)])

    def several(self, x: Tensor) -> Tensor:
        v, outputs = torch.zeros_like(x[0]), []
        for frame in x:
            above = (0.5 * v + frame)[..., None] - THRESHOLD * torch.arange(1, 4).double()
            each, nearest = self.fire(above), above.abs() == above.abs().amin(-1, keepdim=True)
            outputs.append(each.where(nearest, each.detach()).sum(-1))
            v = 0.5 * v + frame - THRESHOLD * outputs[-1].detach()
        return torch.stack(outputs)

    def alpha(self, x: Tensor) -> Tensor:
        e = i = torch.zeros_like(x[0])
        outputs = [e]
        for frame in x:
            e, i = ((leak * old + frame) * (outputs[-1] == 0) for leak, old in ((0.9, e), (0.5, i)))
            outputs.append(self.fire((e - i) * math.log(0.5) / math.log(0.5 / 0.9) - THRESHOLD))
        return torch.stack(outputs[1:])


class LayerCase(NamedTuple):
    """A layer, the shape of one sample, and its equations."""

    build: Callable[[], nn.Module]
    shape: tuple[int, ...]
    reference: Callable[[_Reference, Tensor], Tensor]


def _case(layer: Any, shape: tuple[int, ...], reference: Any, *args: Any, **keywords: Any) -> LayerCase:
    return LayerCase(partial(layer, *args, surrogate=atan(), **keywords), shape, reference)


def _loop(**options: Any) -> nn.Module:
    parts = {"back": layers.Operation("mul", -0.7), "neurons": layers.Neurons(_LIF, **options)}
    return layers.Loop(parts, {"back": ["neurons"], "neurons": ["", "back"]})


def _product() -> nn.Module:
    parts = {"other": layers.Operation("flip", -1), "product": layers.MatMul()}
    return layers.Graph(parts, {"other": [""], "product": ["", "other"]})


_LIF, _R = LIF(threshold=THRESHOLD), _Reference
_PLAIN: dict[str, Any] = {"norm": "none", "neuron": _LIF}
_WINDOW: dict[str, Any] = {"stride": 2, "padding": 2, "dilation": 2, "groups": 2}
CASES = {
    "MatMul": LayerCase(_product, (2, 5, 5), lambda reference, x: x @ x.flip(-1)),
    "SpikingSelfAttention": _case(layers.SpikingSelfAttention, (8, 4), _R.attention, 8, 2, **_PLAIN),
    "SpikingSelfAttention, spike-driven": _case(
        layers.SpikingSelfAttention, (8, 4), partial(_R.attention, driven=True), 8, 2, kind="spike-driven", **_PLAIN
    ),
    "SpikingTransformerBlock": _case(layers.SpikingTransformerBlock, (8, 4), _R.block, 8, 2, 1.0, **_PLAIN),
    "SpikingConv1d": _case(layers.SpikingConv1d, (4, 9), _R.conv, 4, 6, 3, **_PLAIN),
    "SpikingConv1d, padded": _case(
        layers.SpikingConv1d, (4, 9), partial(_R.conv, **_WINDOW), 4, 6, 3, **_WINDOW, **_PLAIN
    ),
    "SpikingLSTM": _case(layers.SpikingLSTM, (7,), partial(_R.gated, kind="LSTM"), 7, 6),
    "SpikingGRU": _case(layers.SpikingGRU, (7,), partial(_R.gated, kind="GRU"), 7, 6),
    "ThresholdLSTM": _case(layers.ThresholdLSTM, (7,), partial(_R.gated, kind="threshold"), 7, 6, threshold=0.1),
    "ParallelNeurons": _case(layers.ParallelNeurons, (9,), _R.parallel, STEPS),
    "ParallelNeurons, sliding": _case(layers.ParallelNeurons, (9,), _R.parallel, 3, sliding=True),
    "Neurons, several spikes": _case(layers.Neurons, (9,), _R.several, LIF(0.5, 1.0, THRESHOLD, "soft", max_spikes=3)),
    "Membranes": _case(layers.Membranes, (9,), partial(_R.lif, membranes=True), _LIF),
    "AlphaNeurons": _case(layers.AlphaNeurons, (9,), _R.alpha, 0.9, 0.5, THRESHOLD),
    "Loop": _case(_loop, (9,), partial(_R.lif, back=-0.7)),
}
"""The layers by name."""
BLOCKS = tuple(name for name in CASES if "Attention" in name or "Block" in name)
"""The cases with four or six layers behind each other, whose errors add up."""


def build_network(name: str, precision: str = "fp32", batch: int = BATCH) -> tuple[SpikingNetwork, Tensor]:
    """A network of the one layer `layer`, with weights that make it fire, and an input."""
    torch.manual_seed(0)
    network = SpikingNetwork({"layer": CASES[name].build()})
    network.set_precision(precision)
    for parameter in network.parameters():
        nn.init.normal_(parameter, 0.1, 0.4)
    return network, 1.5 * torch.randn(STEPS, batch, *CASES[name].shape).relu()


def measure_errors(name: str, precision: str, *, rounded: bool = False) -> dict[str, float]:
    """The relative error of the output, the largest one of all gradients, and the samples that were compared.

    With `rounded`, weights and input are binary16 numbers for both, so that storing them causes no error.
    """
    network, x = build_network(name, precision)
    leaves = {"input": x.requires_grad_(), **dict(network.layers["layer"].named_parameters())}
    for leaf in leaves.values() if rounded else ():
        leaf.data.copy_(leaf.data.half())
    reference = _Reference({key: leaf.detach().double().requires_grad_() for key, leaf in leaves.items()})
    expected = CASES[name].reference(reference, reference.p["input"])[:, ~reference.close]
    got, grad = network(x)[:, ~reference.close], torch.randn_like(expected).half()
    ours = torch.autograd.grad(got, list(leaves.values()), grad.to(got.dtype))
    exact = torch.autograd.grad(expected, list(reference.p.values()), grad.double())
    relative = torch.stack(
        [(a - b).norm() / b.norm() for a, b in zip((got, *ours), (expected, *exact), strict=True)]
    ).detach()
    return {"output_error": float(relative[0]), "gradient_error": float(relative[1:].max()), "samples": got.shape[1]}
