"""Counts a synapse's events and operations at each time step, from the non-zeros at each position."""

from __future__ import annotations

from types import ModuleType

import torch
from torch import Tensor

from neuro_engine.engines.operand import Operand
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.kernels.native import Steps
from neuro_engine.padded_synapse import PaddedConvSynapse
from neuro_engine.synapse import ConvSynapse, Synapse

StepCounts = Steps | Tensor
"""A number for each time step. On a GPU it is a tensor that the host has not read."""


def forward_counts(synapse: Synapse, operand: Operand, weight_shape: torch.Size) -> tuple[StepCounts, StepCounts]:
    """Non-zero inputs, and the operations of FP."""
    counts, steps = operand.counts(1), operand.steps
    kernels = _counting_kernels(synapse, counts)
    if kernels is None:
        return _sum_by_step(counts.flatten(1).sum(1), steps), _sum_by_step(
            synapse.forward_ops(counts, weight_shape), steps
        )
    shapes = plan_synapse(synapse, operand.folded_shape, weight_shape)
    rows, columns, factor = shapes.forward_partners
    if kernels is not native:
        ops = kernels.count_connections(shapes.forward, steps, counts, None, factor)
        return _sum_by_step(counts, steps), read_counts(ops)
    events, ops = native.tally(counts.squeeze(1), steps, rows, columns)
    return events, tuple([n * factor for n in ops])


def backward_counts(
    synapse: Synapse, counts: Tensor, steps: int, input_shape: torch.Size, weight_shape: torch.Size
) -> tuple[StepCounts, StepCounts]:
    """Non-zero gradients, and the operations of BP.

    Args:
        synapse: the linear map.
        counts: number of non-zero gradients at each position (N, 1, ...) int32.
        steps: time steps in N.
        input_shape: shape of the input (N, C, ...).
        weight_shape: shape of the weights.
    """
    kernels = _counting_kernels(synapse, counts)
    if kernels is None:
        ops = synapse.backward_ops(counts, input_shape, weight_shape)
        return _sum_by_step(counts.flatten(1).sum(1), steps), _sum_by_step(ops, steps)
    shapes = plan_synapse(synapse, input_shape, weight_shape)
    rows, columns, factor = shapes.backward_partners
    if kernels is not native:
        ops = kernels.count_connections(shapes.forward, steps, None, counts, factor)
        return _sum_by_step(counts, steps), read_counts(ops)
    events, weighed = native.tally(counts.squeeze(1), steps, rows, columns)
    return events, tuple([n * factor for n in weighed])


def pair_counts(
    synapse: Synapse, operand: Operand, grad_counts: Tensor, weight_shape: torch.Size
) -> tuple[StepCounts, StepCounts]:
    """The operations of WG, those with a non-zero input and a non-zero gradient; and the number of non-zero inputs."""
    counts = operand.counts(synapse.groups)
    total = (operand.total,) if counts.is_cpu else counts.sum()
    kernels = _counting_kernels(synapse, counts)
    if kernels is None:
        return _sum_by_step(synapse.weight_ops(grad_counts, counts, weight_shape), operand.steps), total
    geometry = plan_synapse(synapse, operand.folded_shape, weight_shape).forward
    if kernels is not native:
        return read_counts(kernels.count_connections(geometry, operand.steps, counts, grad_counts)), total
    return _sum_by_step(native.count_pairs(geometry, counts.squeeze(1), grad_counts.squeeze(1)), operand.steps), total


def count_depthwise_pairs(
    synapse: Synapse, operand: Operand, grad: Tensor, weight_shape: torch.Size
) -> tuple[StepCounts, StepCounts] | None:
    """`pair_counts` from the gradient (N, O, ...) itself. None unless the kernels can count it as a depthwise one."""
    if not isinstance(synapse, ConvSynapse) or synapse.dilation > 1 or weight_shape[:2] != (synapse.groups, 1):
        return None
    if kernels_of(grad) is not native or grad.dtype == torch.float64:
        return None
    if operand.values is not None and operand.values.dtype == torch.float64:
        return None
    geometry = plan_synapse(synapse, operand.folded_shape, weight_shape).forward
    return _sum_by_step(native.count_depthwise_pairs(geometry, operand.events, grad), operand.steps), (operand.total,)


def _counting_kernels(synapse: Synapse, counts: Tensor) -> ModuleType | None:
    """The kernels that count this synapse's operations. Those for GPUs need the same padding at all borders."""
    kernels = kernels_of(counts) if synapse.plain else None
    return None if kernels is not native and isinstance(synapse, PaddedConvSynapse) else kernels


def _sum_by_step(samples: Tensor, steps: int) -> StepCounts:
    """Sums of folded samples (steps B,) over the batch."""
    return read_counts(samples.view(steps, -1).sum(1))


def read_counts(by_step: Tensor) -> StepCounts:
    """The numbers in a tensor, read if they are on the CPU."""
    return tuple(by_step.tolist()) if by_step.is_cpu else by_step
