"""One plan gives the time, energy and DRAM traffic of runs, sweeps and profiles."""

import pytest

from neuro_engine.chip import Chip
from neuro_engine.cost import Component, cost
from neuro_engine.cost.networks import network
from neuro_engine.studies.profile import profile
from neuro_engine.trace import Engine

CHIP = Chip.load("core32_28nm")


@pytest.mark.parametrize("chip", ["core20_28nm", "vcu128", "single_core"])
@pytest.mark.parametrize("norm", ["weight", "batch"])
def test_a_run_and_a_profile_of_a_small_network_agree(chip, norm) -> None:
    step = profile(network("conv3", norm=norm), Chip.load(chip), 32)
    quick = cost(step.trace, step.chip)
    assert quick.cycles == pytest.approx(step.schedule.cycles, rel=0.15)
    assert quick.dram_total_bytes == step.cost.dram_total_bytes == pytest.approx(step.schedule.dram_bytes)
    assert quick.energy_j == pytest.approx(step.cost.energy_j - step.cost.energy_by_component_j[Component.NOC])
    assert step.cost.seconds(step.chip) == pytest.approx(step.seconds, rel=1e-4)


@pytest.mark.slow
def test_with_batch_norm_a_layer_waits_for_the_whole_batch() -> None:
    free, waiting = (profile(network("conv3", norm=norm), CHIP, 32) for norm in ("weight", "batch"))
    assert (free.samples, waiting.samples) == (2, 32)
    forward = [event for event in waiting.schedule.events if waiting.schedule.lanes[event.lane].engine is Engine.FP]
    assert [event.layer for event in forward] == list(waiting.shape.layers)  # one task has all samples and time steps
    assert free.seconds < waiting.seconds


@pytest.mark.slow
def test_weights_that_do_not_fit_are_read_once() -> None:
    assert profile(network("vgg11", norm="weight"), CHIP, 16).samples == 16


@pytest.mark.slow
def test_given_micro_batches_pay_for_the_weights_that_they_read_again() -> None:
    whole, halves = (profile(network("vgg11", norm="weight"), CHIP, 16, samples=size) for size in (16, 8))
    assert halves.samples == 8
    assert whole.cost.dram_total_bytes < halves.cost.dram_total_bytes == pytest.approx(halves.schedule.dram_bytes)
    more_j = 8e-12 * CHIP.energy.dram_pj_per_bit * (halves.cost.dram_total_bytes - whole.cost.dram_total_bytes)
    dram_j = [step.cost.energy_by_component_j[Component.DRAM] for step in (whole, halves)]
    assert dram_j[1] == pytest.approx(dram_j[0] + more_j)


@pytest.mark.slow
def test_a_batch_of_any_size_has_a_plan() -> None:
    seconds = [profile(network("conv3"), CHIP, batch).seconds / batch for batch in (31, 32, 10**9)]
    assert seconds[0] == pytest.approx(seconds[1], rel=0.05)
    assert seconds[2] < seconds[1]
