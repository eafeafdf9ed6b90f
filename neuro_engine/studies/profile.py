"""Profiles a training step of a network on a chip: what it costs, and which part costs what.

`profile` combines the parts of the cost model. It models a trace from the network's shape, computes its cost, and
simulates the plan that this cost is based on. Time, energy and DRAM traffic are then those of this one schedule.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from neuro_engine.chip import Chip
from neuro_engine.cost import Cost, LayerCost, cost_layers, list_loads
from neuro_engine.cost.activations import plan_buffers
from neuro_engine.cost.cycles import describe_step, plan_trace
from neuro_engine.cost.energy import EnergyTable
from neuro_engine.cost.networks.shape import NetworkShape
from neuro_engine.cost.noc import NocParameters
from neuro_engine.cost.prediction import resolve_prediction
from neuro_engine.cost.sparsity import Sparsity
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.mapping import (
    CoreMapping,
    LayerWork,
    MappingSetup,
    PerEngine,
    StepPlan,
    compute_core_cycles,
    plan_micro_batches,
    refetch_fraction,
)
from neuro_engine.schedule import Schedule, schedule
from neuro_engine.trace import Engine, TensorClass, Trace


@dataclass(frozen=True, slots=True)
class Profile:
    """A training step on a chip.

    Attributes:
        shape: the network.
        chip: the chip.
        batch: number of samples in the step.
        sparsity: the sparsity of its tensors that was used.
        trace: what the engines do.
        cost: the cost of `trace` in this schedule.
        samples: number of samples in a micro-batch, rounded up.
        mapping: the cores of each layer.
        schedule: when each task runs.
        optimizer_moments: numbers that the optimizer keeps for each weight.
        kept_layers: the layers whose activations stay in the state buffers.
        counted: the trace that the step is from; None if it is modelled from shape and sparsity.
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
    optimizer_moments: int = 1
    kept_layers: tuple[str, ...] = ()
    counted: Trace | None = None

    @property
    def is_prediction(self) -> bool:
        """Whether the step is a batch of predictions, and not one of training."""
        return self.counted is not None and self.counted.is_prediction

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
    counted: Trace | None = None,
) -> Profile:
    """Profile one training step.

    Args:
        shape: the network.
        chip: the chip.
        batch: number of samples in the step.
        sparsity: the sparsity of its tensors; None for `Sparsity.assumed`.
        optimizer_moments: as in `synthetic_trace`.
        samples: number of samples in a micro-batch; None for the plan of runs and sweeps. With a number, weights that
            do not fit the cores are read again for each micro-batch, and a batch norm sees only one.
        counted: the trace of one batch of this network, which replaces the modelled one. It may be a prediction.

    Raises:
        ValueError: if the batch is not a multiple of `samples`, or as in `check_fits` and `synthetic_trace`.
    """
    check_fits(shape, chip)
    sparsity = sparsity or Sparsity.assumed(shape)
    if counted is None:
        trace = synthetic_trace(shape, sparsity, batch, optimizer_moments)
        needed = needed_fractions(shape, sparsity)
    else:
        trace, chip = resolve_prediction(counted, chip)
        needed = {}
    if samples is not None and (samples < 1 or batch % samples):
        raise ValueError(f"expected a micro-batch size that divides the batch of {batch}, got {samples}")
    buffers = plan_buffers(trace, chip, batch // samples if samples else None)
    work = describe_step(list_loads(cost_layers(trace, chip, buffers, needed=needed).layers), trace, chip, buffers)
    if samples is None:
        plan = plan_trace(work, trace, chip)
    else:
        setup = MappingSetup.of(chip, batch // samples)
        plan = plan_micro_batches(work, setup, waits_for_batch=trace.waits_for_batch)
    core_cycles = compute_core_cycles(work, plan)
    work = divide_batch(work, plan.setup.micro_batches)
    run = schedule(work, plan.mapping, plan.setup, NocParameters.of(chip), plan.in_flight)
    step_cost = cost_layers(trace, chip, buffers, byte_hops=run.byte_hops, needed=needed)
    step_cost += _cost_rereading(work, plan, chip)
    step_cost = replace(step_cost, cycles=math.ceil(run.cycles), core_cycles=core_cycles)
    samples = math.ceil(batch / plan.setup.micro_batches)
    kept = tuple(layer.name for layer in work if layer.activations.is_kept)
    return Profile(
        shape, chip, batch, sparsity, trace, step_cost, samples, plan.mapping, run, optimizer_moments, kept, counted
    )


def divide_batch(work: tuple[LayerWork, ...], micro_batches: int) -> tuple[LayerWork, ...]:
    """The work of one micro-batch, from that of the batch.

    The batch's DRAM bytes have the weights once, so only the other micro-batches can fetch them again.
    """

    def divide(values: PerEngine) -> PerEngine:
        return PerEngine(values.fp / micro_batches, values.bp / micro_batches, values.wg / micro_batches, values.update)

    def divide_layer(layer: LayerWork) -> LayerWork:
        spikes, gradients, _ = layer.exchanged
        refetched = PerEngine(*(size * (1 - 1 / micro_batches) for size in layer.resident.refetched))
        return replace(
            layer,
            cycles=divide(layer.cycles),
            dram_bytes=divide(layer.dram_bytes),
            exchanged=layer.exchanged._replace(spikes=spikes / micro_batches, gradients=gradients / micro_batches),
            resident=layer.resident._replace(refetched=refetched),
            activations=layer.activations._replace(samples=layer.activations.samples / micro_batches),
        )

    return tuple(map(divide_layer, work))


def _cost_rereading(work: tuple[LayerWork, ...], plan: StepPlan, chip: Chip) -> Cost:
    """The bytes and energy of the weights that micro-batches fetch again. Only a given size of them has any."""
    pairs = list(zip(work, plan.mapping.stages[0].splits, strict=True))
    fraction = refetch_fraction(sum(layer.resident.bytes / split.channels for layer, split in pairs), plan.setup)
    prices, total = EnergyTable(chip), Cost()
    for layer, split in pairs:
        for engine, refetched in zip(Engine, layer.resident.refetched, strict=True):
            if size := round(fraction * refetched * split.rows * plan.setup.micro_batches):
                written = {TensorClass.WEIGHT_GRADIENT: size // 2} if engine is Engine.WG else {}
                read = {TensorClass.WEIGHT_GRADIENT: size - size // 2} if written else {TensorClass.WEIGHTS: size}
                energy = prices.total_pj({}, size, 0.0)
                part = LayerCost(energy_pj=energy, dram_reads=read, dram_writes=written)
                by_engine = {(engine, component): pj for component, pj in energy.items()}
                total += Cost(0, {}, by_engine, read, written, {(layer.name, engine): part})
    return total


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
    needs the most. A source without neurons, such as a shortcut in a traced chain, passes on the need of its own.
    """
    needed: dict[str, float] = {}
    for layer in shape.layers:
        needs = (
            needed[source] if source in shape.readouts else sparsity.density(shape, source).surrogate
            for source in shape.sources(layer)
        )
        needed[layer] = max(needs, default=1.0)
    return needed
