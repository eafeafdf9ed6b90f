"""The nets as data, and what they become in each library."""

from dataclasses import replace

import pytest
import torch

from benchmarks.support.snn import ours, peers
from benchmarks.support.snn.nets import NETS, Linear, Readout, batch
from benchmarks.support.snn.ours import OurTrainer, Variant
from benchmarks.support.snn.peers import ADAPTERS, PLAIN, installed_libraries

SMALL = [replace(net, batch=2, steps=2, side=net.side // 2) for net in NETS]
IDS = [net.name for net in NETS]


def test_full_connections_get_all_features_of_the_map():
    widths = [[inputs for layer, inputs in net.walk() if isinstance(layer, Linear | Readout)] for net in NETS]
    assert widths == [[128 * 8 * 8, 256], [64 * 2 * 2], [512]]


@pytest.mark.parametrize("net", NETS, ids=IDS)
def test_constant_inputs_are_expanded_and_others_are_events(net):
    inputs, targets = batch(net)
    assert inputs.shape == (net.steps, net.batch, net.channels, net.side, net.side)
    assert (inputs.stride(0) == 0) == net.constant
    assert net.constant or set(inputs.unique().tolist()) == {0.0, 1.0}
    assert 0 <= targets.min() <= targets.max() < net.classes


@pytest.mark.slow
@pytest.mark.parametrize("net", SMALL, ids=IDS)
def test_our_nets_have_the_weights_of_the_others(net):
    twin = peers.build(net, peers.LibraryAdapter(torch.nn, torch.nn.ReLU, lambda model, x: x))
    synapses = [m.weight.shape for m in twin.modules() if isinstance(m, torch.nn.Conv2d | torch.nn.Linear)]
    assert [layer.weight.shape for _, layer in ours.build(net, "batch").engine_layers()] == synapses


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize("library", ADAPTERS)
@pytest.mark.parametrize("net", SMALL, ids=IDS)
def test_each_library_trains_each_net(net, library):
    if library not in (*installed_libraries(), PLAIN):
        pytest.skip(f"{library} is not installed")
    adapter = ADAPTERS[library]()
    model = peers.build(net, adapter)
    inputs, targets = batch(net)
    logits = adapter.run(model, inputs)
    assert logits.shape == (net.batch, net.classes)
    torch.nn.functional.cross_entropy(logits, targets).backward()
    assert next(model.parameters()).grad.any()


@pytest.mark.slow
def test_neurons_of_a_library_start_afresh_in_each_pass():
    for library in installed_libraries():
        adapter = ADAPTERS[library]()
        model = peers.build(SMALL[0], adapter).eval()
        inputs, _ = batch(SMALL[0])
        with torch.no_grad():
            torch.testing.assert_close(adapter.run(model, inputs), adapter.run(model, inputs))


@pytest.mark.slow
@pytest.mark.parametrize("precision", ["fp16", "fp32"])
@pytest.mark.parametrize("norm", ["weight", "batch"])
def test_ours_fire_as_calibrated_and_count(norm, precision):
    inputs, targets = batch(SMALL[0])
    trace = OurTrainer(Variant(norm, precision), SMALL[0], inputs).step(inputs, targets).trace
    *spiking, _readout = trace.layers
    assert [trace.spike_rate(name) for name in spiking] == pytest.approx([ours.RATE] * 5, abs=0.02)
