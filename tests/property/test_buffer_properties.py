"""What must hold of the use of the state buffers, for random networks on random chips."""

import random
from dataclasses import replace

import pytest

from neuro_engine.chip import Chip, stream_activations
from neuro_engine.cost import Cost, cost
from neuro_engine.cost.activations import plan_buffers
from neuro_engine.cost.dram import dram_traffic
from neuro_engine.cost.networks.shape import NetworkShape
from neuro_engine.cost.sparsity import Sparsity
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.geometry import Geometry
from neuro_engine.studies.profile import profile
from neuro_engine.trace import Trace

pytestmark = pytest.mark.slow

CHIP = Chip.load("core20_28nm")


def draw_case(seed):
    """A network with branches, values and frozen layers, a chip, a batch size and a sparsity."""
    draw = random.Random(seed)
    layers, channels, size, steps = {}, 3, draw.choice([1, 7, 12, 20]), draw.choice([1, 2, 5])
    for place in range(draw.randint(1, 6)):
        inputs, channels, kernel = channels, draw.choice([4, 16, 40, 64]), (min(size, draw.choice([1, 3])),) * 2
        sources = tuple(draw.sample(list(layers), min(place, draw.randint(0, 2))))
        layers[f"l{place}"] = Geometry(inputs, channels, (size, size), (size, size), kernel, 1, steps, sources=sources)
        size = draw.choice([size, max(1, size // 2)])
    names = list(layers)
    values = frozenset(names[: draw.choice([1, 6])])
    frozen = frozenset(names[: draw.choice([0, 0, 2, 6])])
    norm = draw.choice(["weight", "weight", "batch"])
    shape = NetworkShape("random", layers, norm, values, frozenset(names[-1:]), frozen=frozen)
    chip = CHIP.override(
        {
            "cores.count": draw.choice([1, 3, 8, 20]),
            "cores.engines": draw.choice(["parallel", "shared"]),
            "policy.membrane": draw.choice(["store16", "mask1", "recompute"]),
            "memory.state_buffer_bytes": int(2 ** draw.uniform(11, 18)),
            "memory.weight_buffer_bytes": int(2 ** draw.uniform(12, 19)),
            "memory.weight_gradient_buffer_bytes": int(2 ** draw.uniform(12, 19)),
        }
    )
    return shape, chip, draw.choice([1, 3, 8, 10, 20]), Sparsity(draw.random(), draw.random())


def count_bytes(trace, chip):
    return sum(traffic.bytes for traffic in dram_traffic(trace, chip).values())


def test_no_plan_overfills_a_buffer_in_the_schedule():
    nearly_full = 0
    for seed in range(60):
        shape, chip, batch, sparsity = draw_case(seed)
        step = profile(shape, chip, batch, sparsity, samples=None if seed % 5 else 1)
        peak = max(step.schedule.buffer_peaks, default=0)
        assert peak <= chip.memory.state_buffer_bytes, seed
        assert step.schedule.dram_bytes == pytest.approx(step.cost.dram_total_bytes, abs=10), seed
        nearly_full += peak > 0.8 * chip.memory.state_buffer_bytes
    assert nearly_full >= 5


@pytest.mark.parametrize("buffer", ["state", "weight", "weight_gradient", "spike_in"])
def test_a_larger_buffer_never_moves_more_bytes(buffer):
    for seed in range(20):
        shape, chip, batch, sparsity = draw_case(seed)
        trace = synthetic_trace(shape, sparsity, batch)
        memories = [replace(chip.memory, **{f"{buffer}_buffer_bytes": 2**power}) for power in range(9, 22)]
        moved = [count_bytes(trace, replace(chip, memory=memory)) for memory in memories]
        assert moved == sorted(moved, reverse=True), seed


def test_keeping_activations_never_costs_more_energy():
    for seed in range(20):
        shape, chip, batch, sparsity = draw_case(seed)
        trace = synthetic_trace(shape, sparsity, batch)
        assert cost(trace, chip).energy_j <= cost(trace, stream_activations(chip)).energy_j, seed


def test_unequal_batches_cost_what_they_cost_apart():
    different_plans = 0
    for seed in range(25):
        shape, chip, _, sparsity = draw_case(seed)
        draw, total, apart, before, plans = random.Random(seed), Trace(), Cost(), Cost(), set()
        total.is_prediction = seed % 5 == 0
        for size in draw.choices([1, 3, 8, 20, 64], k=4):
            steps = draw.choice([2, 2, 2, 7])
            layers = {name: replace(layer, steps=steps) for name, layer in shape.layers.items()}
            frozen = frozenset(layers) if total.is_prediction else shape.frozen
            batch = synthetic_trace(replace(shape, layers=layers, frozen=frozen), sparsity, size)
            batch.is_prediction = total.is_prediction
            plans.add(frozenset(name for name, use in plan_buffers(batch, chip).items() if use.activations.is_kept))
            total += batch
            apart += cost(batch, chip)
            together = cost(total, chip)
            assert together.energy_j > before.energy_j, seed
            assert together.cycles > before.cycles, seed
            assert together.dram_total_bytes > before.dram_total_bytes, seed
            assert together.energy_j == pytest.approx(apart.energy_j, rel=1e-3), seed
            assert together.dram_total_bytes == pytest.approx(apart.dram_total_bytes, rel=1e-3), seed
            assert together.cycles == pytest.approx(apart.cycles, rel=0.01), seed
            before = together
        different_plans += len(plans) > 1
    assert different_plans >= 8
