"""A graph trains in one kernel call for each direction. Its reference is the same layers, one by one."""

import pytest
import torch
from support.random_graphs import draw_graph

from neuro_engine.kernels import native
from neuro_engine.threads import use_threads
from neuro_engine.trace import Engine, Trace
from workloads.super_resolution.common.muon import Muon
from workloads.super_resolution.integer.changed_weights import ChangedConv, Conversion, list_synapse_weights
from workloads.super_resolution.integer.graph import Channels, ConvNode
from workloads.super_resolution.integer.imdn import RESTING_SPIKES, ConvertedConv
from workloads.super_resolution.integer.kernel import train_in_kernel

pytestmark = pytest.mark.skipif(native.library() is None, reason="needs the compiled kernels")


def run_passes(function, network, x):
    with network.recording(trace := Trace()):
        output = function(network.layers["graph"], x)
        weights = torch.randn(output.shape, generator=torch.Generator().manual_seed(0))
        return output, torch.autograd.grad(output, list(network.parameters()), weights), trace


def list_sizes(count):
    moved = [{kind: tensor.elements for kind, tensor in way.items()} for way in (count.reads, count.writes)]
    return count.dense_ops, count.multiplies, count.neuron_updates, moved


@pytest.mark.parametrize(("seed", "width"), [(0, 20), (1, 20), (2, 64), (3, 70)])
def test_results_and_counts_are_those_of_the_layers(seed, width, monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "2")
    network, x = draw_graph(seed, width)
    wanted_output, wanted, theirs = run_passes(lambda graph, x: graph(x[None]), network, x)
    output, found, ours = run_passes(train_in_kernel, network, x)
    assert torch.equal(output, wanted_output)
    for a, b in zip(found, wanted, strict=True):
        assert (a - b).norm() < 2e-3 * b.norm()
    assert (ours.layers, ours.geometry) == (theirs.layers, theirs.geometry)
    for (layer, engine, a), (*key, b) in zip(ours, theirs, strict=True):
        assert [layer, engine] == key
        assert engine is not Engine.FP or a == b
        assert a.executed_ops == pytest.approx(b.executed_ops, rel=0.005)
        assert list_sizes(a) == list_sizes(b)


@pytest.mark.parametrize(("width", "copies"), [(64, 1), (96, 5)])  # only the larger wakes the threads for each pass
def test_bits_do_not_depend_on_threads(width, copies):
    results = []
    for threads in (3, 1):
        use_threads(threads)
        network, x = draw_graph(0, width)
        results.append(run_passes(train_in_kernel, network, x.repeat(copies, 1, 1, 1)))
    torch.testing.assert_close(results[0][:2], results[1][:2], rtol=0, atol=0)


@pytest.mark.parametrize(
    "change",
    [
        lambda network: network.layers["graph"].convs["mix"].weight.data[0].fill_(torch.nan),
        lambda network: network.layers["graph"].convs["mix"].register_forward_hook(lambda *_: None),
        lambda network: network.layers["graph"].convs["mix"].requires_grad_(False),
        lambda network: network.set_precision("fp32"),
    ],
)
def test_the_layers_get_what_the_kernel_cannot_run(change):
    network, x = draw_graph(0)
    change(network)
    assert train_in_kernel(network.layers["graph"], x) is None


@pytest.mark.parametrize("source", ["entry", "block1a"], ids=["with a resting channel", "without"])
def test_a_change_of_converted_weights_acts_on_centred_inputs(source):
    torch.manual_seed(0)
    shapes = {"base_weight": (2, 3, 3, 3), "base_bias": (2,), "output_gain": (2,)}
    shapes |= {"input_mean": (3, 1, 1), "input_gain": (3, 1, 1)}
    tensors = {f"conv.{name}": torch.randn(shape) for name, shape in shapes.items()}
    means, x = tensors["conv.input_mean"], torch.randn(1, 3, 5, 5)
    if source == "entry":
        x[:, -1] = means[-1] = RESTING_SPIKES
        tensors["conv.input_gain"][-1] = 0
    conv = ConvertedConv("conv", ConvNode((Channels(source, 0, 3),), 2, 3, 127), tensors)
    for parameter in conv.parameters():
        torch.nn.init.normal_(parameter)
    padding = int(source == "entry")  # only a resting channel shows where the border is
    change = torch.conv2d((x - means) * tensors["conv.input_gain"], conv.weight, conv.bias, 1, padding)
    expected = torch.conv2d(x, conv.base_weight, conv.base_bias, 1, padding) + change * conv.output_gain.view(-1, 1, 1)
    torch.testing.assert_close(torch.conv2d(x, *conv.synapse_weights(), 1, padding), expected, atol=1e-3, rtol=0)
    assert torch.autograd.gradcheck(lambda *_: conv.synapse_weights(), tuple(conv.double().parameters()))


def test_a_frozen_layer_needs_no_gradient_beside_layers_that_learn():
    convs = [ChangedConv(ConvNode((Channels("input", 0, 3),), 2, 3, 127)) for _ in range(3)]
    for number, conv in enumerate(convs):
        ones = torch.ones_like(conv.weight), torch.ones(2)
        conv.hold_conversion(Conversion(number * ones[0], -number * ones[1], *ones))
    convs[1].requires_grad_(False)
    found = [(w.mean().item(), b.mean().item(), w.requires_grad) for w, b in list_synapse_weights(convs)]
    assert found == [(0, 0, True), (1, -1, False), (2, -2, True)]


def test_muon_gives_the_same_bits_on_any_number_of_threads():
    results = []
    for threads in (3, 1):
        use_threads(threads)
        torch.manual_seed(0)
        weights = [torch.ones(shape) for shape in [(64, 64, 3, 3)] * 13 + [(16, 48, 3, 3), (64,)]]
        for weight in weights:
            weight.grad = torch.randn(weight.shape)
        Muon(weights, 0.1, 0.01).step()
        results.append(weights)
    torch.testing.assert_close(*results, rtol=0, atol=0)


def test_muon_changes_each_weight_as_if_it_were_alone():
    torch.manual_seed(0)
    shapes = [(8, 4, 3, 3)] * 13 + [(8, 20), (40, 3, 1, 1), (8,), (1, 2, 3, 3)]
    together, alone = ([torch.ones(shape) for shape in shapes] for _ in range(2))
    together[0] = together[0].contiguous(memory_format=torch.channels_last)
    for a, b in zip(together, alone, strict=True):
        a.grad = b.grad = torch.randn(a.shape) * 10 ** torch.empty(()).uniform_(-6, 3)
        Muon([b], 0.1, 0.01).step()
    Muon(together, 0.1, 0.01).step()
    torch.testing.assert_close(together, alone, rtol=0, atol=1e-5)
    assert all(float((weight - 0.999).square().mean().sqrt()) == pytest.approx(0.02, rel=0.35) for weight in together)
