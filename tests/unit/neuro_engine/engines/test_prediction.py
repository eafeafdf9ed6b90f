"""Predictions prepare the weights once and may run as one call. They equal what training computes."""

import copy
import gc
import weakref

import pytest
import torch
from support.random_chains import draw_chain, draw_converted
from torch.nn.utils import prune

from neuro_engine import layers
from neuro_engine.batch_prediction import predict_batch
from neuro_engine.calibration import calibrate
from neuro_engine.engines import prepared
from neuro_engine.kernels import native
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.plain_chain import predict_at_once
from neuro_engine.slow_layers import describe_slow_layers, find_slow_layers
from neuro_engine.surrogate import straight_through
from neuro_engine.trace import Trace

pytestmark = pytest.mark.skipif(native.library() is None, reason="no kernels for this machine and no compiler")


@pytest.fixture(autouse=True)
def follow_all_events(monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "2")


def build(precision="fp16", norm="weight", batch=2):
    torch.manual_seed(0)
    several = LIF(reset="soft", max_spikes=3)
    network = SpikingNetwork(
        {
            "conv1": layers.SpikingConv2d(3, 20, 3, padding=1, norm=norm, analog_input=True),
            "pool": layers.MaxPool2d(2),
            "conv2": layers.SpikingConv2d(20, 70, (2, 3), padding="same", norm=norm, neuron=several),
            "flatten": layers.Flatten(),
            "linear": layers.SpikingLinear(70 * 4 * 4, 32, norm=norm),
            "readout": layers.Readout(32, 5, leak=0.7, mean=False),
        }
    )
    network.set_precision(precision)
    x = torch.randn(3, batch, 3, 9, 8)
    calibrate(network, x, 0.3)
    return network.eval(), x


def predict(network, x):
    with torch.no_grad():
        return network(x)


def _assign(layer):
    layer.weight.data = -layer.weight.data


CHANGES = {
    "in place": lambda layer: layer.weight.detach().neg_(),
    "through data": lambda layer: layer.weight.data.neg_(),
    "through NumPy": lambda layer: layer.weight.detach().numpy()[:, ::2].fill(3.0),
    "another tensor": _assign,
    "the bias": lambda layer: layer.bias.data.fill_(0.5),
    "the gain": lambda layer: getattr(layer, "gain", layer.bias).data.fill_(0.3),
    "pruning": lambda layer: prune.l1_unstructured(layer, "weight", 0.8),
    "the neuron": lambda layer: setattr(layer, "neuron", LIF(leak=0.1, reset=layer.neuron.reset)),
}


@pytest.mark.slow
@pytest.mark.parametrize("batch", [1, 6], ids=["one call", "layer by layer"])
@pytest.mark.parametrize("name", ["conv2", "readout"])
@pytest.mark.parametrize("change", CHANGES)
def test_a_change_is_noticed(change, name, batch):
    network, x = build(batch=batch)
    before = predict(network, x)
    CHANGES[change](network.layers[name])
    after = predict(network, x)
    assert not torch.equal(after, before)
    assert torch.equal(after, network(x))


@pytest.mark.slow
@pytest.mark.parametrize("norm", ["weight", "none", "affine"])
@pytest.mark.parametrize("precision", ["fp16", "fp32"])
@pytest.mark.parametrize("constant", [False, True])
def test_one_call_has_the_bits_of_training(norm, precision, constant):
    network, x = build(precision, norm)
    x = x[0].expand(x.shape) if constant else x
    with torch.no_grad():
        found = predict_at_once(network.layers, x)
    assert torch.equal(found, network(x))
    assert found.std(1).min() > 0 or norm == "affine"  # nothing scales its neurons


@pytest.mark.slow
@pytest.mark.parametrize("crossover", ["0", "0.2", "0.4", "0.6", "0.9"])
@pytest.mark.parametrize("constant", [False, True])
def test_no_crossover_changes_a_prediction(crossover, constant, monkeypatch):
    network, x = build("fp32")
    x = x[0].expand(x.shape) if constant else x
    expected = network.layers(x)
    monkeypatch.setenv("NEUROFED_CROSSOVER", crossover)
    assert torch.equal(predict(network, x), expected)


@pytest.mark.slow
@pytest.mark.parametrize("steps", [1, 2, 3])
@pytest.mark.parametrize(
    "convert",
    [torch.clone, torch.Tensor.half, lambda x: x.movedim(2, -1).contiguous().movedim(-1, 2), lambda x: x[:, :1]],
    ids=["plain", "half", "channels-last", "with gaps"],
)
def test_one_call_takes_any_layout_and_length(convert, steps):
    network, x = build()
    x = convert(x[:steps])
    with torch.no_grad():
        found = predict_at_once(network.layers, x)
    assert torch.equal(found, network.layers(x))


def test_weights_are_arranged_once_and_freed_by_training():
    network, x = build()
    layer = network.layers["conv1"]
    with torch.no_grad():
        rows = weakref.ref(layer._find_weights(x)[0].rows)
        assert layer._find_weights(x)[0].rows is rows()
        assert copy.deepcopy(layer)._find_weights(x)[0].rows is not rows()
        network(x)
    network(x)
    assert rows() is None


@pytest.mark.slow
def test_prepared_weights_do_not_keep_their_layer():
    network, x = build()
    predict(network, x)
    layer = weakref.ref(network.layers["conv2"])
    del network
    gc.collect()
    assert layer() is None


@pytest.mark.slow
def test_a_frozen_layer_passes_a_gradient_on():
    network, x = build()
    network.layers["conv2"].requires_grad_(False)
    predict(network, x)
    network(x).sum().backward()
    assert network.layers["conv1"].weight.grad.any()


@pytest.mark.slow
def test_hooks_traces_and_state_see_each_layer():
    network, x = build()
    plain, seen, trace = predict(network, x), [], Trace()
    with network.layers["pool"].register_forward_hook(lambda *_: seen.append(1)):
        assert torch.equal(predict(network, x), plain)
    with network.recording(trace):
        predict(network, x)
    with layers.keep_state(network):
        first, second = predict(network, x), predict(network, x)
    assert seen == [1]
    assert trace.layers == ("conv1", "conv2", "linear", "readout")
    assert not torch.equal(first, second)


@pytest.mark.parametrize("shape", [(3, 1, 4, 9, 8), (3, 1, 3, 12, 8), (3, 1, 3, 1, 1), (3, 1, 3), (0, 1, 3, 9, 8)])
def test_a_wrong_input_gets_the_error_of_its_layer(shape):
    with pytest.raises(ValueError, match="expected"):
        predict(build()[0], torch.zeros(shape))


def test_weights_that_are_not_finite_are_refused_at_each_call():
    network, x = build()
    predict(network, x)
    network.layers["readout"].weight.data[0, 0] = torch.nan
    for _ in range(2):
        with pytest.raises(ValueError, match="NaN or infinity"):
            predict(network, x)


def test_layers_that_leave_the_fast_path_are_named():
    network = SpikingNetwork(
        {
            "padded": layers.SpikingConv1d(4, 4, 3, padding=1),
            "grouped": layers.SpikingConv1d(4, 4, 3, groups=2),
            "recurrent": layers.SpikingRecurrent(4, 4, neuron=LIF(learn_threshold=True, adaptation=0.1)),
            "flat": layers.SpikingLinear(4, 4, surrogate=straight_through()),
            "lstm": layers.SpikingLSTM(4, 4),
        }
    )
    assert list(find_slow_layers(network)) == ["grouped", "flat", "lstm"]
    assert describe_slow_layers(network)[1].endswith("because the kernels have no surrogate 'straight_through': flat")
    assert not find_slow_layers(build()[0])


@pytest.mark.parametrize("seed", [*range(20), *(pytest.param(n, marks=pytest.mark.slow) for n in range(20, 150))])
@torch.no_grad()
def test_one_call_has_the_outputs_and_counts_of_the_layers(seed):
    network, x = draw_chain(seed)
    with network.recording(found := Trace()):
        outputs = [predict_at_once(network.layers, inputs) for inputs in (x, x, x[:1, :1])]
    with network.recording(expected := Trace()):
        torch.testing.assert_close(outputs, [network.layers(inputs) for inputs in (x, x, x[:1, :1])])
    assert list(found) == list(expected)
    assert found.geometry == expected.geometry


@pytest.mark.slow
def test_threads_do_not_change_a_prediction(monkeypatch):
    for network, x in map(draw_chain, range(20)):
        results = []
        for threads in (1, 3):
            monkeypatch.setattr(torch, "get_num_threads", lambda threads=threads: threads)
            with network.recording(trace := Trace()):
                results.append((predict(network, x).tolist(), list(trace)))
        assert results[0] == results[1]


@pytest.mark.parametrize("name", ["recurrent_weight", "leak_logit", "threshold", "norm.running_mean", "norm.weight"])
@torch.no_grad()
def test_a_change_of_neurons_or_of_a_batch_norm_is_noticed(name):
    torch.manual_seed(0)
    layer = layers.SpikingRecurrent(9, 40, norm="batch", neuron=LIF(learn_leak=True, learn_threshold=True))
    network, x = SpikingNetwork({"a": layer, "b": layers.Readout(40, 3, mean=False)}).eval(), 3 * torch.randn(6, 1, 9)
    before = predict_at_once(network.layers, x)
    layer.state_dict()[name].numpy()[...] += 0.8
    assert not torch.equal(network(x), before)
    assert torch.equal(network(x), network.layers(x))
    assert predict_at_once(network.train().layers, x) is None


@pytest.mark.parametrize("batch", [1, 6], ids=["one call", "layer by layer"])
def test_fixed_weights_are_hashed_once(batch, monkeypatch):
    (network, x), fixed = build(batch=batch), prepared.FixedWeights()
    before = fixed.run(predict, network, x)
    with monkeypatch.context() as patch:
        patch.setattr(prepared, "xxhash", None)
        assert torch.equal(fixed.run(predict, network, x), before)
        assert torch.equal(fixed.run(predict, network, x[:2]), before[:2])
    CHANGES["through NumPy"](network.layers["conv2"])
    assert torch.equal(prepared.FixedWeights().run(predict, network, x), network(x))


@pytest.mark.slow
def test_hooks_and_state_work_with_fixed_weights():
    (network, x), fixed = build(), prepared.FixedWeights()
    plain = fixed.run(predict, network, x)
    with network.layers["pool"].register_forward_hook(lambda _pool, _inputs, spikes: 1 - spikes):
        assert not torch.equal(fixed.run(predict, network, x), plain)
    assert torch.equal(fixed.run(predict, network, x), plain)
    with layers.keep_state(network):
        assert not torch.equal(fixed.run(predict, network, x), fixed.run(predict, network, x))


@pytest.mark.parametrize("steps", [1, 2, 4, 9])
@torch.no_grad()
def test_each_kernel_for_dense_values_has_the_bits_of_the_layers(steps):
    torch.manual_seed(0)
    network = SpikingNetwork({"a": layers.SpikingLinear(150, 140), "b": layers.Readout(140, 70, mean=False)})
    network.set_precision("fp16")
    x = 5 * torch.randn(steps, 1, 150)
    assert torch.equal(predict_at_once(network.layers, x), network.layers(x))


@pytest.mark.parametrize("mean", [True, False])
def test_a_large_batch_in_parts_gives_the_outputs_and_counts_of_the_whole(mean):
    torch.manual_seed(0)
    parts = {"conv": layers.SpikingConv2d(2, 8, 3), "flatten": layers.Flatten()}
    network = SpikingNetwork({**parts, "readout": layers.Readout(72, 3, mean=mean)})
    x, ours, theirs = (torch.rand(3, 11, 2, 5, 5) < 0.5).float(), Trace(), Trace()
    with torch.no_grad(), network.recording(theirs):
        wanted = network(x)
    torch.testing.assert_close(predict_batch(network, x), wanted)
    with network.recording(ours):
        predict_batch(network, x)
    assert list(ours) == list(theirs)
    network.layers["readout"].bias.data += 1
    assert (predict_batch(network, x) > wanted).all()
    network.register_forward_hook(lambda *seen: 0 * seen[2])
    assert not predict_batch(network, x).any()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(24))
@torch.no_grad()
def test_a_converted_network_in_parts_gives_the_outputs_and_counts_of_its_layers(seed, monkeypatch):
    network, x = draw_converted(seed)
    network.set_precision(("fp16", "fp32")[seed % 2])
    network(x)  # moves the running statistics
    ours, theirs = Trace(), Trace()
    with network.eval().recording(ours):
        few = predict_at_once(network.layers, x[:, :3])
    with network.recording(theirs):
        assert torch.equal(few, network.layers(x[:, :3]))
    assert list(ours) == list(theirs)
    wanted = network.layers(x)
    monkeypatch.setattr(layers.Chain, "forward", None)
    assert torch.equal(predict_batch(network, x), wanted)
