"""A chip that only adds takes numbers of spikes bit by bit."""

import pytest
import torch

from neuro_engine import layers
from neuro_engine.chip import Chip
from neuro_engine.cost import Component, cost
from neuro_engine.cost.bit_planes import describe_adders
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.trace import Engine, TensorClass, Trace

ADDS = Chip.load("core32_28nm")
MULTIPLIES = ADDS.override({"lanes.fp_arithmetic": "multiply", "lanes.wg_arithmetic": "multiply"})


def trace_step(max_spikes, pool=layers.MaxPool2d):
    torch.manual_seed(0)
    neuron = LIF(reset="soft", max_spikes=max_spikes)
    network = SpikingNetwork(
        {
            "first": layers.SpikingConv2d(3, 32, 3, padding=1, neuron=neuron, analog_input=True),
            "pool": pool(2),
            "second": layers.SpikingConv2d(32, 32, 3, padding=1),
        }
    )
    trace = Trace()
    trace.steps, trace.samples = 1, 2
    with network.recording(trace):
        network(4 * torch.randn(1, 2, 3, 32, 32)).sum().backward()
    return trace


@pytest.mark.parametrize("engine", [Engine.FP, Engine.WG])
def test_31_spikes_take_five_passes_of_additions(engine):
    trace = trace_step(31)
    planes, binary = (cost(counted, ADDS).layers["second", engine] for counted in (trace, trace_step(1)))
    products = cost(trace, MULTIPLIES).layers["second", engine]

    assert Component.MULTIPLY in products.energy_pj
    assert Component.MULTIPLY not in planes.energy_pj
    assert planes.cycles == pytest.approx(5 * binary.cycles, rel=0.05)  # a tile loads its weights once for all planes
    assert planes.energy_pj[Component.ADD] == pytest.approx(2 * products.energy_pj[Component.ADD])
    assert planes.dram_reads[TensorClass.INPUT] == 5 * binary.dram_reads[TensorClass.SPIKES]
    assert planes.dense_ops == products.dense_ops


def test_pixels_means_and_bp_cost_what_they_cost_with_multipliers():
    trace, averaged = trace_step(31), trace_step(31, layers.AvgPool2d)
    for counted, key in (
        (trace, ("first", Engine.WG)),
        (trace, ("second", Engine.BP)),
        (averaged, ("second", Engine.FP)),
    ):
        assert cost(counted, ADDS).layers[key] == cost(counted, MULTIPLIES).layers[key]


def test_only_a_chip_without_multipliers_has_a_remark():
    assert "vcu128 has no multipliers in FP and WG" in describe_adders("vcu128")
    assert describe_adders(MULTIPLIES) == describe_adders("core20_28nm") == describe_adders("mine.toml") == ""
