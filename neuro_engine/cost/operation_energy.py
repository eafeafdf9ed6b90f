"""The energy that papers on spiking networks print: the synaptic operations of a forward pass, at a fixed price each.

A single spike adds once for each of its synapses, and a layer with values as inputs skips no zeros. Papers differ in
numbers of spikes, which come from average pools, residual sums, binned events and integer neurons:

- If only single spikes add, these inputs are values. An input of an integer neuron is one multiply-add.
- By firing rate x time steps x operations, each of their spikes adds. A mean of spikes adds as much as its value.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace
from typing import Final

from neuro_engine.chip import Chip
from neuro_engine.cost import cost_layers
from neuro_engine.cost.activations import plan_buffers
from neuro_engine.cost.arrays import input_steps
from neuro_engine.cost.prediction import resolve_prediction
from neuro_engine.geometry import Geometry
from neuro_engine.meter.tally import Tally
from neuro_engine.trace import OTHER_MODULE, Engine, EngineCount, PaperOps, TensorClass, TensorCount, Trace
from neuro_engine.trace_scaling import change_each_kind, scale_count

ADDITION_PJ: Final = 0.9
MULTIPLY_ADD_PJ: Final = 4.6
"""Both are for 32-bit floats at 45 nm, as papers quote them from Horowitz, ISSCC 2014."""


@dataclass(frozen=True, slots=True)
class OperationEnergy:
    """The forward pass of one example.

    Attributes:
        additions: operations on single spikes.
        multiply_adds: operations on any other input.
        energy_j: both at the papers' prices.
        dense_multiply_adds: operations of the same layers in one time step, if nothing is skipped.
        dense_energy_j: these at the papers' price.
        chip_energy_j: the same pass as a prediction on our chip, with its DRAM. None if the chip is unknown.
        rate_additions: firing rate x time steps x operations, also of pooled, summed, binned and integer spikes. Like
            the next two, it is None if the inputs of a layer that multiplies were not inspected.
        rate_multiply_adds: operations on values that are no numbers of spikes.
        rate_energy_j: these two at the papers' prices.
        multiplying_layers: the layers that have `multiply_adds`.
        rate_multiplying_layers: those of them that have `rate_multiply_adds`.
        uninspected_layers: those of them of which that is not known.
    """

    additions: float
    multiply_adds: float
    energy_j: float
    dense_multiply_adds: float
    dense_energy_j: float
    chip_energy_j: float | None
    rate_additions: float | None = None
    rate_multiply_adds: float | None = None
    rate_energy_j: float | None = None
    multiplying_layers: tuple[str, ...] = ()
    rate_multiplying_layers: tuple[str, ...] = ()
    uninspected_layers: tuple[str, ...] = ()


def compute_operation_energy(tally: Tally, chip: Chip | None) -> OperationEnergy:
    """The mean over the examples of a tally, which must have some."""
    forward = _extract_prediction(tally)
    layers: dict[str, PaperOps] = {}
    uninspected: dict[str, None] = {}
    one_step_ops = Counter[str]()
    for batches in forward.split_by_kind():
        for layer, shape in batches.geometry.items():
            count = batches.count(layer, Engine.FP)
            layers[layer] = layers.get(layer, PaperOps(0)) + find_paper_ops(count, shape)
            one_step_ops[layer] += count.dense_ops // input_steps(shape)
            if count.multiplies and count.paper_ops is None:
                uninspected[layer] = None
    examples, total = forward.samples, sum(layers.values(), PaperOps(0))
    dense = sum(tally.one_step_ops[layer] or operations for layer, operations in one_step_ops.items())
    figures = OperationEnergy(
        additions=total.additions / examples,
        multiply_adds=total.multiply_adds / examples,
        energy_j=_price_j(total.additions, total.multiply_adds) / examples,
        dense_multiply_adds=dense / examples,
        dense_energy_j=MULTIPLY_ADD_PJ * 1e-12 * dense / examples,
        chip_energy_j=None if chip is None else _compute_chip_energy_j(forward, chip) / examples,
        multiplying_layers=tuple(layer for layer, ops in layers.items() if ops.multiply_adds),
        rate_multiplying_layers=tuple(layer for layer, ops in layers.items() if ops.rate_multiply_adds),
        uninspected_layers=tuple(uninspected),
    )
    if uninspected:
        return figures
    return replace(
        figures,
        rate_additions=total.rate_additions / examples,
        rate_multiply_adds=total.rate_multiply_adds / examples,
        rate_energy_j=_price_j(total.rate_additions, total.rate_multiply_adds) / examples,
    )


def find_paper_ops(count: EngineCount, shape: Geometry) -> PaperOps:
    """The operations of a layer's FP. One that multiplies has none by the rate, unless its inputs were inspected."""
    if count.paper_ops is not None:
        return count.paper_ops.scale_to(count.dense_ops)
    if shape.input_spikes > 1:
        return PaperOps(count.dense_ops, multiply_adds=count.executed_ops)
    if count.multiplies:
        return PaperOps(count.dense_ops, multiply_adds=count.dense_ops)
    return PaperOps(count.dense_ops, additions=count.executed_ops, rate_additions=count.executed_ops)


def _price_j(additions: float, multiply_adds: float) -> float:
    return (ADDITION_PJ * additions + MULTIPLY_ADD_PJ * multiply_adds) * 1e-12


def _compute_chip_energy_j(trace: Trace, chip: Chip) -> float:
    """As `cost` does, but without the search for a mapping, which each report would wait for."""
    trace, chip = resolve_prediction(trace, chip)
    return sum(cost_layers(batches, chip, plan_buffers(batches, chip)).energy_j for batches in trace.split_by_kind())


def _extract_prediction(tally: Tally) -> Trace:
    """The network's own forward passes, without what only training does in them."""
    trace = tally.trace
    if trace.is_prediction:
        return trace
    first_shares = {
        layer: 1 - recomputed / dense
        for layer, recomputed in tally.recomputed_ops.items()
        if 0 < recomputed <= (dense := trace.count(layer, Engine.FP).dense_ops)
    }

    def extract(batches: Trace) -> Trace:
        forward = Trace()
        forward.steps, forward.samples, forward.is_prediction = batches.steps, batches.samples, True
        for layer in batches.layers:
            if layer.startswith(OTHER_MODULE):
                continue
            if layer in batches.geometry:
                forward.describe(layer, batches.geometry[layer])
            count = _drop_batch_norm(batches.count(layer, Engine.FP))
            if layer in first_shares:
                count = scale_count(count, first_shares[layer])
            forward.record(layer, Engine.FP, count)
        return forward

    return change_each_kind(trace, extract)


def _drop_batch_norm(count: EngineCount) -> EngineCount:
    """Undo `batch_norm_passes`. In a prediction, the weights take the norm's factor."""
    if not count.waits_for_batch:
        return count
    reads, writes = dict(count.reads), dict(count.writes)
    sizes = [side.pop(TensorClass.CURRENT, TensorCount()).elements for side in (reads, writes)]
    for side, size in zip((reads, writes), sizes, strict=True):
        if left := size - min(sizes):
            side[TensorClass.CURRENT] = TensorCount.values(left, left)
    return replace(count, reads=reads, writes=writes, waits_for_batch=False)
