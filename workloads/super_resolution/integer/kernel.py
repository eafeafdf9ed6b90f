"""Predicts with a graph in one call of the integer kernel, with weights of about 12 bits."""

from __future__ import annotations

import weakref
from functools import lru_cache
from typing import NamedTuple

import torch
from torch import Tensor

from neuro_engine.engines.prepared import hash_memory, view_memory
from neuro_engine.kernels.integer_check import choose_instructions
from neuro_engine.kernels.native.integer import IntegerNetwork, IntegerWeights, MapFormat, Operands, Step
from neuro_engine.models.pretrained.stages import StepRecorder
from workloads.super_resolution.integer.graph import INPUT, ConvGraph, GraphConv, SignedConv

_MAX_WEIGHT = (2**15 - 1) // 9
"""Winograd's transform adds nine weights in 16 bits."""
_MAX_SUM, _MIN_STEP = 2.0**30, 2.0**-24
_plan_network = lru_cache(maxsize=16)(IntegerNetwork)


class RoundedConv(NamedTuple):
    """Whole weights (O, I, K, K), the power of two that 1 stands for (O, 1, 1, 1), and a bias in such steps (O,)."""

    whole: Tensor
    step: Tensor
    bias: Tensor


@torch.no_grad()
def round_conv(conv: GraphConv, input_limit: int) -> RoundedConv:
    """Round a layer. Its usual sums are then exact in float32 too, so other runtimes give the same spikes.

    Raises:
        ValueError: if a weight is not finite.
    """
    weight, bias = conv.synapse_weights()
    if not (weight.sum() + bias.sum()).isfinite():
        raise ValueError(f"{conv.name}: a weight is not finite; train again with a lower learning rate")
    sizes = weight.abs().flatten(1)
    least_step = torch.maximum(sizes.amax(1) / _MAX_WEIGHT, sizes.sum(1) * input_limit / _MAX_SUM)
    step = least_step.clamp_min(_MIN_STEP).log2().ceil().exp2().view(-1, 1, 1, 1)
    whole = (weight / step).round()
    bias = bias + ((weight - whole * step) * conv.input_mean).sum((1, 2, 3))
    return RoundedConv(whole, step, (bias / step.flatten()).round() * step.flatten())


class _CompiledGraph:
    """The kernel's steps for the weights that have the hashes `version`. `maps` has the number of each map."""

    def __init__(self, graph: ConvGraph, version: list[int]) -> None:
        self.version = version
        self.steps: list[Step] = []
        self.operands: list[Operands | None] = []
        self.maps = {INPUT: 0}
        for name, conv in graph.convs.items():
            node = conv.node
            limit = graph.find_input_limit(conv)
            whole, step, bias = round_conv(conv, limit)
            weights = IntegerWeights(whole.short().contiguous(), step.flatten(), limit, choose_instructions() == "dot")
            skip = self.maps[node.skip] if node.skip else None
            factors = torch.ones(node.outputs) if node.skip and graph.limits[node.skip] else None
            if isinstance(conv, SignedConv):
                factors = conv.slopes
            source = self.maps[node.sources[0].map]
            if not graph.reads_whole_map(conv):
                source = self._add(Step.gather([(self.maps[x], start, stop) for x, start, stop in node.sources]), None)
            convolution = Step(source, node.side, 1, node.side // 2, node.outputs, True, node.max_spikes, skip)
            self.maps[name] = self._add(
                convolution._replace(is_signed=node.is_signed), Operands(weights, bias, factors)
            )

    def _add(self, step: Step, operands: Operands | None) -> int:
        self.steps.append(step)
        self.operands.append(operands)
        return len(self.steps)


_compiled: weakref.WeakKeyDictionary[ConvGraph, _CompiledGraph] = weakref.WeakKeyDictionary()


def run_in_kernel(graph: ConvGraph, x: Tensor) -> Tensor:
    """The graph's output for whole numbers (B, C, H, W). Layers with a trace are counted."""
    version = hash_memory([view_memory(parameter) for parameter in graph.parameters()])
    if graph not in _compiled or _compiled[graph].version != version:
        _compiled[graph] = _CompiledGraph(graph, version)
    compiled = _compiled[graph]
    images, channels, rows, columns = x.shape
    network = _plan_network(tuple(compiled.steps), MapFormat((images, channels, rows, columns), graph.limits[INPUT]))
    is_counted = any(conv.trace is not None for conv in graph.convs.values())
    result = network.run(x, compiled.operands, torch.float32, (), counts=is_counted)
    for name, conv in graph.convs.items():
        if conv.trace is not None:
            step = compiled.maps[name] - 1
            layer = step, conv.name, conv.analog_input, conv.input_spikes, conv.neuron.max_spikes
            StepRecorder(network, (layer,))(conv.trace, result.counts[step])
    assert result.current is not None
    return result.current
