"""The default neuron and surrogate gradient in SpikingJelly and snnTorch, for a twin whose neurons are theirs."""

from __future__ import annotations

from collections.abc import Mapping

import torch
from torch import Tensor, nn

from benchmarks.support.snn.twin import MakeNeurons
from neuro_engine.layers import SpikingLayer


class _SpikingJellyNeurons(nn.Module):
    """All time steps in one call, with the backend `torch`: the others need a GPU."""

    def __init__(self, layer: SpikingLayer) -> None:
        from spikingjelly.activation_based import neuron, surrogate

        super().__init__()
        tau, triangle = 1 / (1 - layer.neuron.leak), surrogate.PiecewiseQuadratic(1.0)
        self.node = neuron.LIFNode(tau, False, surrogate_function=triangle, detach_reset=True, step_mode="m")

    def forward(self, current: Tensor) -> Tensor:
        self.node.v = 0.0
        return self.node(current)  # type: ignore[no-any-return]


class _Triangle(torch.autograd.Function):
    """snnTorch has no triangle of this shape, and takes any function."""

    @staticmethod
    def forward(ctx: torch.autograd.function.FunctionCtx, x: Tensor) -> Tensor:
        ctx.save_for_backward(x)
        return x.clone().ge_(0)

    @staticmethod
    def backward(ctx: torch.autograd.function.FunctionCtx, grad: Tensor) -> Tensor:
        (x,) = ctx.saved_tensors  # type: ignore[attr-defined]
        return grad * (1 - x.abs()).clamp_(min=0)  # type: ignore[no-any-return]


class _SnnTorchNeurons(nn.Module):
    """Only the neurons loop over time."""

    def __init__(self, layer: SpikingLayer) -> None:
        import snntorch

        super().__init__()
        self.leaky = snntorch.Leaky(layer.neuron.leak, spike_grad=_Triangle.apply, reset_mechanism="zero")

    def forward(self, current: Tensor) -> Tensor:
        spikes, membrane = [], torch.zeros_like(current[0])
        for now in current:
            fired, membrane = self.leaky(now, membrane)
            spikes.append(fired)
        return torch.stack(spikes)


LIBRARY_NEURONS: Mapping[str, MakeNeurons] = {"SpikingJelly": _SpikingJellyNeurons, "snnTorch": _SnnTorchNeurons}
