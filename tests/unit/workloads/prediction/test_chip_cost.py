"""The cost of a prediction treats spikes and ReLUs alike, and its table agrees with the model."""

from dataclasses import replace

import pytest
import torch

from neuro_engine.chip import Chip, stream_activations
from neuro_engine.chip.schema import WeightPolicy
from neuro_engine.cost import cost
from neuro_engine.models import BuildOptions, build_classifier
from neuro_engine.trace import Engine, TensorClass, Trace
from workloads.prediction.chip_cost import prediction_cost
from workloads.prediction.cost_table import CostTable

CHIP = Chip.load("core20_28nm")
STREAMING = stream_activations(CHIP)
IMAGE_BYTES = 2 * 3 * 32 * 32


def count(neuron, *, batch=1, scale=1.0, steps=1, backward=False):
    torch.manual_seed(0)
    model = build_classifier("conv3", 10, options=BuildOptions(neuron=neuron)).eval()
    trace = Trace()
    trace.steps, trace.samples = 1, batch
    with torch.set_grad_enabled(backward), model.recording(trace):
        output = model(scale * torch.randn(steps, batch, 3, 32, 32))
        if backward:
            output.sum().backward()
    return trace


@pytest.mark.parametrize("neuron", ["lif", "relu"])
@pytest.mark.parametrize("chip", [CHIP, STREAMING])
def test_only_the_image_and_the_answer_of_a_small_network_go_through_dram(neuron, chip):
    bill = prediction_cost(count(neuron), chip)
    assert bill.dram_reads == {TensorClass.INPUT: IMAGE_BYTES}
    assert bill.dram_writes == {TensorClass.MEMBRANE: CHIP.dram.burst_bytes}


@pytest.mark.parametrize(("neuron", "bits"), [("lif", 1), ("relu", 16)])
@pytest.mark.parametrize(("chip", "buffer"), [(CHIP, "state"), (STREAMING, "spike_in")])
def test_a_map_that_does_not_fit_is_written_and_read(neuron, bits, chip, buffer):
    trace = count(neuron)
    layers = prediction_cost(trace, chip.override({f"memory.{buffer}_buffer_bytes": 64})).layers
    assert sum(layers["conv1", Engine.FP].dram_writes.values()) == trace.geometry["conv1"].neurons * bits // 8
    assert sum(layers["conv2", Engine.FP].dram_reads.values()) == trace.geometry["conv2"].inputs * bits // 8


def test_with_weights_from_dram_the_maps_of_the_whole_batch_must_fit():
    streaming = replace(CHIP, policy=replace(STREAMING.policy, weights=WeightPolicy.STREAM))
    batch = count("relu", batch=32)
    assert TensorClass.INPUT not in prediction_cost(batch, STREAMING).dram_writes
    assert TensorClass.INPUT not in prediction_cost(count("relu"), streaming).dram_writes
    assert TensorClass.INPUT in prediction_cost(batch, streaming).dram_writes


def test_in_training_relus_write_their_maps_and_bp_reads_them():
    trace = count("relu", backward=True)
    assert cost(trace, CHIP).dram_bytes[TensorClass.INPUT] == IMAGE_BYTES
    layers = cost(trace, STREAMING).layers
    map_bytes = 2 * trace.geometry["conv2"].neurons
    assert layers["conv2", Engine.FP].dram_writes == {TensorClass.INPUT: map_bytes}
    assert layers["conv2", Engine.BP].dram_reads[TensorClass.INPUT] == map_bytes
    trace += count("relu")  # a prediction has no BP
    assert cost(trace, STREAMING).layers["conv2", Engine.BP].dram_reads[TensorClass.INPUT] == map_bytes


@pytest.mark.slow
@pytest.mark.parametrize("neuron", ["lif", "relu"])
@pytest.mark.parametrize("name", ["core20_28nm", "core32_28nm"])
def test_the_table_agrees_with_the_model_whatever_came_before(name, neuron):
    chip = Chip.load(name)
    table = CostTable(chip)
    for steps in (1, 2):
        for scale in (0.0, 0.3, 0.5, 1.0, 1.01, 3.0):
            trace = count(neuron, scale=scale, steps=steps)
            found = table.look_up(trace)
            exact = prediction_cost(trace, chip)
            assert found.energy_j == pytest.approx(exact.energy_j, rel=1e-9, abs=0)
            assert found.chip_s == pytest.approx(exact.seconds(chip), rel=0.02)
            assert found == CostTable(chip).look_up(trace)
