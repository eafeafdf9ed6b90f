"""Profiles a training step of a network on a chip: what it costs, and which part costs what.

`profile` combines the parts of the cost model. It models a trace from the network's shape, computes its cost in closed
form, searches the best mapping and simulates the schedule. The traffic on the mesh is then added to the cost.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from neuro_engine.chip import Chip
from neuro_engine.cost import Cost, cost
from neuro_engine.cost.networks import NetworkShape
from neuro_engine.cost.noc import NocParameters
from neuro_engine.cost.sparsity import Sparsity
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.geometry import Geometry
from neuro_engine.mapping import CoreMapping, ExchangedBytes, LayerWork, MappingSetup, layer_work, search_mapping
from neuro_engine.schedule import Schedule, schedule
from neuro_engine.trace import Engine, TensorClass, Trace

_MAX_TILES = 4
"""Largest number of parts into which the time steps are split, so that layers of the pipeline can overlap."""
_MAX_SLOWDOWN = 2
"""After this many slower sizes of micro-batches in a row, no smaller ones are tried."""
Mapper = Callable[[Sequence[LayerWork], MappingSetup], CoreMapping]
_WEIGHTS = (TensorClass.WEIGHTS, TensorClass.WEIGHT_GRADIENT)


@dataclass(frozen=True, slots=True)
class Profile:
    """A training step on a chip.

    Attributes:
        shape: the network.
        chip: the chip.
        batch: number of samples in the step.
        sparsity: the sparsity of its tensors that was used.
        trace: what the engines do.
        cost: the cost of `trace`.
        samples: number of samples in a micro-batch of the pipeline.
        mapping: the cores of each layer.
        schedule: when each task runs.
    """

    shape: NetworkShape
    chip: Chip
    batch: int
    sparsity: Sparsity
    trace: Trace
    cost: Cost
    samples: int
    mapping: CoreMapping
    schedule: Schedule

    @property
    def seconds(self) -> float:
        """Duration of the step in the schedule."""
        return self.schedule.cycles / self.chip.clock.frequency_hz


def profile(
    shape: NetworkShape,
    chip: Chip,
    batch: int,
    sparsity: Sparsity | None = None,
    *,
    optimizer_moments: int = 1,
    samples: int | None = None,
) -> Profile:
    """Profile one training step.

    Args:
        shape: the network.
        chip: the chip.
        batch: number of samples in the step.
        sparsity: the sparsity of its tensors; None for `Sparsity.assumed`.
        optimizer_moments: as in `synthetic_trace`.
        samples: number of samples in a micro-batch; None to let `fastest_plan` choose it.

    Raises:
        ValueError: if the batch is not a multiple of `samples`, or as in `check_fits` and `synthetic_trace`.
    """
    check_fits(shape, chip)
    sparsity = sparsity or Sparsity.assumed(shape)
    trace = synthetic_trace(shape, sparsity, batch, optimizer_moments)
    needed = needed_fractions(shape, sparsity)
    step_cost = cost(trace, chip, needed=needed)
    if samples is not None and (samples < 1 or batch % samples):
        raise ValueError(f"expected a micro-batch size that divides the batch of {batch}, got {samples}")
    plan = fastest_plan(step_cost, trace, chip, (samples,) if samples else micro_batch_sizes(batch))
    step_cost = cost(trace, chip, byte_hops=plan.schedule.byte_hops, needed=needed)
    return Profile(shape, chip, batch, sparsity, trace, step_cost, *plan)


def check_fits(shape: NetworkShape, chip: Chip) -> None:
    """Check that a core can hold the weights of one output channel of each layer, and their gradients.

    A layer goes through the buffers in slices of whole output channels, so one channel is the smallest slice.

    Raises:
        ValueError: if one channel of a layer does not fit.
    """
    memory = chip.memory
    for key, bits in (("weight_buffer", memory.word_bits), ("weight_gradient_buffer", memory.accumulator_bits)):
        buffer_bytes = getattr(memory, f"{key}_bytes")
        for name, geometry in shape.layers.items():
            least = -(-geometry.weights // geometry.out_channels * bits // 8)
            if least > buffer_bytes:
                raise ValueError(
                    f"{chip.name}: layer {name!r} does not fit a core: one output channel takes {least} bytes, but "
                    f"memory.{key}_bytes is {buffer_bytes}"
                )


def needed_fractions(shape: NetworkShape, sparsity: Sparsity) -> dict[str, float]:
    """The fraction of each layer's BP whose result is needed, from the surrogate densities of the layers that it reads.

    If a layer reads the sum of several others, an error is needed if any of them needs it. The model uses the one that
    needs the most.
    """
    return {
        layer: max((sparsity.density(shape, source).surrogate for source in shape.sources(layer)), default=1.0)
        for layer in shape.layers
    }


def micro_batch_sizes(batch: int) -> tuple[int, ...]:
    """Sizes of micro-batches to try: the powers of two that divide the batch."""
    return tuple(size for size in (2**power for power in range(batch.bit_length())) if batch % size == 0)


class ExecutionPlan(NamedTuple):
    """How a chip runs a training step: samples in a micro-batch, the cores of each layer, and the schedule."""

    samples: int
    mapping: CoreMapping
    schedule: Schedule


def fastest_plan(
    step_cost: Cost, trace: Trace, chip: Chip, sizes: Iterable[int], mapped: Mapper = search_mapping
) -> ExecutionPlan:
    """Find the size of micro-batches with the fewest simulated cycles. Of equal ones the largest size is chosen.

    The search starts with the largest size, whose schedule is the quickest to simulate. It stops after two sizes in a
    row that are slower than the best.

    Args:
        step_cost: the cost of `trace`.
        trace: one batch. It must have a geometry for each layer.
        chip: the chip.
        sizes: sizes of micro-batches to choose from.
        mapped: function that finds the mapping for a size.

    Raises:
        ValueError: if there is no size.
    """
    best, slower = None, 0
    for samples in sorted(sizes, reverse=True):
        work = chip_work(step_cost, trace, chip, samples)
        setup = MappingSetup.of(chip, trace.samples // samples, count_tiles(trace.geometry))
        mapping = mapped(work, setup)
        plan = ExecutionPlan(samples, mapping, schedule(work, mapping, setup, NocParameters.of(chip)))
        if best is None or plan.schedule.cycles < best.schedule.cycles:
            best, slower = plan, 0
        elif (slower := slower + 1) == _MAX_SLOWDOWN:
            break
    if best is None:
        raise ValueError("no micro-batch size was given; pass at least one")
    return best


def count_tiles(geometry: Mapping[str, Geometry]) -> int:
    """Number of parts into which a pipeline splits the time steps."""
    return min(_MAX_TILES, max((shape.steps for shape in geometry.values()), default=1))


def chip_work(step_cost: Cost, trace: Trace, chip: Chip, samples: int) -> tuple[LayerWork, ...]:
    """The work of each layer on the chip, for mapping and schedule.

    The DRAM bytes do not include weights and weight gradients: the schedule counts how often they are fetched.

    Args:
        step_cost: the cost of `trace`.
        trace: one batch. It must have a geometry for each layer.
        chip: the chip.
        samples: number of samples in a micro-batch.
    """
    loads: dict[str, dict[Engine, float]] = {}
    moved: dict[str, dict[Engine, float]] = {}
    for (layer, engine), part in step_cost.layers.items():
        share = 1 if engine is Engine.UPDATE else trace.samples
        loads.setdefault(layer, {})[engine] = part.cycles / share
        kept = {} if engine is Engine.UPDATE else dict.fromkeys(_WEIGHTS, 0)
        streamed = sum({**part.dram_reads, **kept}.values()) + sum({**part.dram_writes, **kept}.values())
        moved.setdefault(layer, {})[engine] = streamed / share
    exchanged = {layer: _exchanged_bytes(trace, layer) for layer in loads}
    shape = NetworkShape.of_trace(trace)
    geometry = {layer: replace(shape.layers[layer], sources=shape.sources(layer)) for layer in loads}
    return layer_work(loads, geometry, exchanged, moved, samples, grain=chip.lanes.fp_rows)


def _exchanged_bytes(trace: Trace, layer: str) -> ExchangedBytes:
    """Bytes exchanged between cores for one sample: bitmaps of spikes, sparse gradients, weight gradients."""
    shape = trace.geometry[layer]
    outputs = shape.neurons * shape.steps
    return ExchangedBytes.of(shape)._replace(gradients=outputs * (1 / 8 + 2 * trace.gradient_density(layer)))
