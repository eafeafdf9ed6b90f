"""Runs a graph in one call of a kernel: a prediction with weights of 10 to 12 bits, and each direction of training."""

from __future__ import annotations

import weakref
from functools import lru_cache
from typing import NamedTuple

import torch
from torch import Tensor

from neuro_engine.chain_modules import is_changed
from neuro_engine.engines.prepared import hash_memory, view_memory
from neuro_engine.kernels.integer_check import choose_instructions
from neuro_engine.kernels.native.integer import (
    IntegerNetwork,
    IntegerWeights,
    MapFormat,
    Operands,
    measure_winograd_range,
)
from neuro_engine.kernels.native.residual import ConvTensors
from neuro_engine.models.pretrained.stages import NeedsLayersError, StepRecorder
from neuro_engine.models.pretrained.trained_steps import TrainedConvs
from workloads.super_resolution.integer.changed_weights import list_synapse_weights
from workloads.super_resolution.integer.graph import INPUT, ConvGraph, GraphConv, SignedConv

_MAX_WEIGHT = 3640
_ROUNDING_MARGIN = 1.02
"""Rounded weights can need a little more of the range of Winograd's transform than exact ones."""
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
    winograd_step = _ROUNDING_MARGIN * measure_winograd_range(weight, input_limit)
    least_step = least_step.maximum(winograd_step.nan_to_num(posinf=0))
    step = least_step.clamp_min(_MIN_STEP).log2().ceil().exp2().view(-1, 1, 1, 1)
    whole = (weight / step).round()
    bias = bias + ((weight - whole * step) * conv.input_mean).sum((1, 2, 3))
    return RoundedConv(whole, step, (bias / step.flatten()).round() * step.flatten())


def _find_factors(graph: ConvGraph, conv: GraphConv) -> Tensor | None:
    """Those of a negative current, or of a skip's spikes."""
    if isinstance(conv, SignedConv):
        return conv.slopes
    return torch.ones(conv.node.outputs) if conv.node.skip and graph.limits[conv.node.skip] else None


class _CompiledGraph:
    """The integer kernel's operands for the weights that have the hashes `version`."""

    def __init__(self, graph: ConvGraph, version: list[int]) -> None:
        self.version = version
        self.operands: list[Operands | None] = [None] * len(graph.steps)
        for name, conv in graph.convs.items():
            limit = graph.find_input_limit(conv)
            whole, step, bias = round_conv(conv, limit)
            weights = IntegerWeights(whole.short().contiguous(), step.flatten(), limit, choose_instructions() == "dot")
            self.operands[graph.map_numbers[name] - 1] = Operands(weights, bias, _find_factors(graph, conv))


_compiled: weakref.WeakKeyDictionary[ConvGraph, _CompiledGraph] = weakref.WeakKeyDictionary()


def run_in_kernel(graph: ConvGraph, x: Tensor) -> Tensor:
    """The graph's output for whole numbers (B, C, H, W). Layers with a trace are counted."""
    version = hash_memory([view_memory(parameter) for parameter in graph.parameters()])
    if graph not in _compiled or _compiled[graph].version != version:
        _compiled[graph] = _CompiledGraph(graph, version)
    compiled = _compiled[graph]
    images, channels, rows, columns = x.shape
    network = _plan_network(graph.steps, MapFormat((images, channels, rows, columns), graph.limits[INPUT]))
    is_counted = any(conv.trace is not None for conv in graph.convs.values())
    result = network.run(x, compiled.operands, torch.float32, (), counts=is_counted)
    for name, conv in graph.convs.items():
        if conv.trace is not None:
            step = graph.map_numbers[name] - 1
            layer = step, conv.name, conv.analog_input, conv.input_spikes, conv.neuron.max_spikes
            StepRecorder(network, (layer,))(conv.trace, result.counts[step])
    assert result.current is not None
    return result.current


def train_in_kernel(graph: ConvGraph, x: Tensor) -> Tensor | None:
    """The graph's output for whole numbers (B, C, H, W), differentiable; None if the layers must run one by one."""
    if any(map(is_changed, (graph, *graph.convs.values()))):
        return None
    convs = TrainedConvs()
    for conv, (weight, bias) in zip(graph.convs.values(), list_synapse_weights(graph.convs.values()), strict=True):
        try:
            convs.add(conv, ConvTensors(weight, None, bias, _find_factors(graph, conv)))
        except NeedsLayersError:
            return None
    return convs.run(graph.steps, x)
