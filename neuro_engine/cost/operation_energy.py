"""The energy that papers on spiking networks print: the synaptic operations of a forward pass, at a fixed price each.

As in these papers, a layer with spikes as inputs adds once for each spike and synapse, and a layer with values as
inputs skips no zeros. An input of several spikes is one multiply-add, because a trace does not have their number.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from neuro_engine.chip import Chip
from neuro_engine.cost import cost_layers
from neuro_engine.cost.activations import plan_buffers
from neuro_engine.cost.arrays import input_steps
from neuro_engine.cost.prediction import resolve_prediction
from neuro_engine.meter.tally import Tally
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace
from neuro_engine.trace_scaling import change_each_kind, scale_count

ADDITION_PJ: Final = 0.9
MULTIPLY_ADD_PJ: Final = 4.6
"""Both are for 32-bit floats at 45 nm, as papers quote them from Horowitz, ISSCC 2014."""


@dataclass(frozen=True, slots=True)
class OperationEnergy:
    """The forward pass of one example.

    Attributes:
        additions: operations on spikes.
        multiply_adds: operations on values.
        energy_j: both at the papers' prices.
        dense_multiply_adds: operations of the same layers in one time step, if nothing is skipped.
        dense_energy_j: these at the papers' price.
        chip_energy_j: the same pass as a prediction on our chip, with its DRAM. None if the chip is unknown.
    """

    additions: float
    multiply_adds: float
    energy_j: float
    dense_multiply_adds: float
    dense_energy_j: float
    chip_energy_j: float | None


def compute_operation_energy(tally: Tally, chip: Chip | None) -> OperationEnergy:
    """The mean over the examples of a tally, which must have some."""
    forward = _extract_prediction(tally)
    additions = multiply_adds = dense = 0
    for layer, shape in forward.geometry.items():
        count = forward.count(layer, Engine.FP)
        dense += tally.one_step_ops[layer] or count.dense_ops // input_steps(shape)
        if shape.input_spikes > 1:
            multiply_adds += count.executed_ops
        elif count.multiplies:
            multiply_adds += count.dense_ops
        else:
            additions += count.executed_ops
    energy_j = (ADDITION_PJ * additions + MULTIPLY_ADD_PJ * multiply_adds) * 1e-12
    examples = forward.samples
    return OperationEnergy(
        additions=additions / examples,
        multiply_adds=multiply_adds / examples,
        energy_j=energy_j / examples,
        dense_multiply_adds=dense / examples,
        dense_energy_j=MULTIPLY_ADD_PJ * 1e-12 * dense / examples,
        chip_energy_j=None if chip is None else _compute_chip_energy_j(forward, chip) / examples,
    )


def _compute_chip_energy_j(trace: Trace, chip: Chip) -> float:
    """As `cost` does, but without the search for a mapping, which each report would wait for."""
    trace, chip = resolve_prediction(trace, chip)
    return sum(cost_layers(batches, chip, plan_buffers(batches, chip)).energy_j for batches in trace.split_by_kind())


def _extract_prediction(tally: Tally) -> Trace:
    """The forward passes, without what only training does in them."""
    trace = tally.trace
    if trace.is_prediction:
        return trace
    first_shares = {
        layer: 1 - recomputed / dense
        for layer, recomputed in tally.recomputed_ops.items()
        if 0 < recomputed <= (dense := trace.count(layer, Engine.FP).dense_ops)
    }

    def extract(batches: Trace) -> Trace:
        forward = batches.copy_shapes()
        forward.is_prediction = True
        for layer in batches.layers:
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
