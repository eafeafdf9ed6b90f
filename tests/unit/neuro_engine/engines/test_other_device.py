"""The engines compute where their tensors are: on another device than the CPU, they get the same bits there."""

import copy
import os
from importlib.util import find_spec

import pytest
import torch
from support.device import host_reads, pretend, use_gpu_kernels
from torch.nn import functional

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.encoding import rate
from neuro_engine.kernels import choice, native
from neuro_engine.layers import (
    Dropout,
    Flatten,
    MaxPool2d,
    Readout,
    SpikingConv2d,
    SpikingConvTranspose2d,
    SpikingLinear,
    SpikingRecurrent,
)
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.precision import PRECISIONS
from neuro_engine.synapse import ConvSynapse, ConvTransposeSynapse, LinearSynapse, count_nonzeros
from neuro_engine.trace import Engine, Trace

INTERPRETED = os.environ.get("TRITON_INTERPRET") == "1" and find_spec("triton") is not None
SYNAPSES = {
    "linear": (LinearSynapse(), (6, 9), (5, 9)),
    "convolution": (ConvSynapse(2, 1), (6, 4, 7, 5), (6, 4, 3, 3)),
    "groups": (ConvSynapse(1, 0, 2), (6, 4, 7, 5), (6, 2, 3, 3)),
    "transposed": (ConvTransposeSynapse(2, 1, 1), (6, 4, 4, 3), (4, 6, 3, 3)),
    "transposed groups": (ConvTransposeSynapse(1, 0, 0, 2), (6, 4, 4, 3), (4, 3, 3, 3)),
}


@pytest.mark.parametrize("name", SYNAPSES)
def test_a_synapse_computes_and_counts_where_its_operands_are(name):
    synapse, x_shape, weight_shape = SYNAPSES[name]
    generator = torch.Generator().manual_seed(0)
    x = torch.randn(x_shape, generator=generator).relu()
    weight = torch.randn(weight_shape, generator=generator)
    grad = torch.randn(synapse.output_shape(x.shape, weight.shape), generator=generator).relu()

    def results(x, weight, grad):
        counts, grad_counts = count_nonzeros(x, synapse.groups), count_nonzeros(grad, synapse.groups)
        return [
            synapse.current(x, weight, None),
            synapse.input_gradient(grad, weight, x.shape),
            synapse.weight_gradient(grad, x, weight.shape),
            synapse.bias_gradient(grad),
            synapse.forward_ops(counts, weight.shape),
            synapse.backward_ops(grad_counts, x.shape, weight.shape),
            synapse.weight_ops(grad_counts, counts, weight.shape),
        ]

    with pretend() as device:
        there = results(*(tensor.to(device) for tensor in (x, weight, grad)))
    assert {tensor.device for tensor in there} == {device}
    for found, expected in zip(there, results(x, weight, grad), strict=True):
        assert torch.equal(found.cpu(), expected)


LAYERS = {
    "linear": lambda **kind: SpikingLinear(16, 6, **kind),
    "recurrent": lambda **kind: SpikingRecurrent(16, 6, **kind),
    "convolution": lambda **kind: SpikingConv2d(4, 6, 3, padding=1, **kind),
    "groups": lambda **kind: SpikingConv2d(4, 6, 3, groups=2, **kind),
    "transposed": lambda **kind: SpikingConvTranspose2d(4, 6, 3, 2, 1, 1, **kind),
}
NORMS = ("weight", "batch", "threshold", "affine", "none")
NEURONS = {
    "soft reset": LIF(reset="soft"),
    "no reset": LIF(reset="none"),
    "synaptic": LIF(synapse_leak=0.5),
    "adaptive": LIF(adaptation=0.2, adaptation_leak=0.9, detach_reset=False),
    "learned leak": LIF(learn_leak=True, decay_input=True),
}


def _step(layer, x):
    """Output, gradients and counts of a training step where the layer and its input are."""
    layer.trace = Trace()
    x = x.clone().requires_grad_()
    torch.manual_seed(1)
    out = layer(x)
    (out.float() * torch.linspace(0, 1, out.shape[-1]).to(x.device)).sum().backward()
    assert out.device == x.device
    return [out, x.grad, *(parameter.grad for parameter in layer.parameters())], list(layer.trace)


def _check(layer, monkeypatch):
    """Compare a step on another device with one on the CPU, which also does without its kernels."""
    monkeypatch.setattr(native, "library", lambda: None)
    x = (torch.rand((3, 4, 16) if layer.weight.dim() == 2 else (3, 4, 4, 5, 5)) > 0.6).float()
    expected, counts = _step(copy.deepcopy(layer), x)
    with pretend() as device:
        found, counts_there = _step(layer.to(device), x.to(device))
    assert counts_there == counts
    for there, here in zip(found, expected, strict=True):
        assert (there is None) == (here is None)
        assert here is None or torch.equal(there.cpu(), here)


@pytest.mark.slow
@pytest.mark.parametrize("norm", NORMS)
@pytest.mark.parametrize("name", LAYERS)
def test_a_layer_trains_on_another_device(monkeypatch, name, norm):
    torch.manual_seed(0)
    _check(LAYERS[name](norm=norm), monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["convolution", "recurrent"])
@pytest.mark.parametrize("neuron", NEURONS)
def test_every_neuron_fires_on_another_device(monkeypatch, name, neuron):
    torch.manual_seed(0)
    _check(LAYERS[name](neuron=NEURONS[neuron]), monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize("precision", PRECISIONS)
def test_every_precision_works_on_another_device(monkeypatch, precision):
    torch.manual_seed(0)
    layer = LAYERS["convolution"]()
    layer.precision = PRECISIONS[precision]
    _check(layer, monkeypatch)


def test_weights_that_are_not_finite_end_a_step_on_another_device(monkeypatch):
    monkeypatch.setattr(native, "library", lambda: None)
    network = SpikingNetwork({"hidden": LAYERS["linear"](norm="none"), "readout": Readout(6, 2)})
    network.set_precision("fp16")
    with torch.no_grad():
        network.layers["hidden"].weight[0, 0] = 1e5  # too large for binary16
    with pretend() as device:
        network.to(device)
        x = torch.ones(2, 3, 16).to(device)
        message = r"weights \(6, 16\) contain NaN or infinity in fp16"
        with pytest.raises(ValueError, match=message), network.recording(None):
            network(x)
        assert not any(layer._deferred for _, layer in network.engine_layers())


@pytest.mark.parametrize(
    "draw", [Dropout(0.3), Dropout(0.3, scaled=False), lambda x: rate(x[0], 4)], ids=["dropout", "mask", "rate"]
)
def test_a_seed_gives_the_same_random_numbers_on_every_device(draw):
    x = torch.rand(4, 3, 5, 6, generator=torch.Generator().manual_seed(0))
    torch.manual_seed(1)
    expected = draw(x)
    assert 0 < torch.count_nonzero(expected) < expected.numel()
    with pretend() as device:
        torch.manual_seed(1)
        found = draw(x.to(device))
    assert found.device == device
    assert torch.equal(found.cpu(), expected)


@pytest.mark.slow
@pytest.mark.parametrize("precision", ["fp16", "fp32"])
def test_a_step_reads_the_device_at_most_four_times(monkeypatch, precision):
    """However many layers there are: the counts, the loss, its scale, and the check of the gradients."""
    monkeypatch.setattr(native, "library", lambda: None)
    hidden = {f"hidden{n}": LAYERS["linear"]() if n == 0 else SpikingLinear(6, 6) for n in range(5)}
    network = SpikingNetwork({**hidden, "readout": Readout(6, 2)})
    with pretend() as device:
        group = CoreGroup(network.to(device), Chip.load("core20_28nm"), precision=precision)
        optimizer = torch.optim.SGD(network.parameters(), lr=0.1, foreach=False)
        batch = torch.ones(2, 3, 16).to(device), torch.zeros(3, 2).to(device)
        group.train_step(*batch, functional.mse_loss, optimizer)
        before = len(host_reads)
        step = group.train_step(*batch, functional.mse_loss, optimizer)
        assert 0 < len(host_reads) - before <= 4, host_reads[before:]
    assert step.trace.count("hidden4", Engine.WG).dense_ops > 0


@pytest.mark.slow
@pytest.mark.skipif(not INTERPRETED, reason="without Triton's interpreter, its kernels need a real GPU")
@pytest.mark.parametrize("norm", ["weight", "batch"])
def test_a_step_on_the_kernels_for_gpus_stays_on_the_device(monkeypatch, norm):
    use_gpu_kernels(monkeypatch)
    torch.manual_seed(0)
    layers = {
        "conv1": SpikingConv2d(2, 8, 3, padding=1, norm=norm, analog_input=True),
        "pool": MaxPool2d(2),
        "conv2": SpikingConv2d(8, 16, 3, padding=1, norm=norm),
        "flatten": Flatten(),
        "readout": Readout(64, 10),
    }
    network = SpikingNetwork(layers)
    x, targets = torch.randn(3, 2, 2, 4, 4) * 3, torch.tensor([1, 7])

    def step(model, x, targets):
        group = CoreGroup(model, Chip.load("core20_28nm"))
        return group.train_step(x, targets, functional.cross_entropy, torch.optim.SGD(model.parameters(), 0.1))

    expected = step(copy.deepcopy(network), x, targets)
    with pretend() as device:
        before = len(host_reads)
        found = step(network.to(device), x.to(device), targets.to(device))
        assert len(host_reads) - before <= 4, host_reads[before:]
    assert list(found.trace) == list(expected.trace)
    torch.testing.assert_close(found.outputs.cpu(), expected.outputs, rtol=2e-3, atol=2e-3)


@pytest.fixture
def gpu(monkeypatch):
    """The imitated device with the kernels for GPUs, which are chosen anew."""
    if not INTERPRETED:
        pytest.skip("without Triton's interpreter, its kernels need a real GPU")
    use_gpu_kernels(monkeypatch)
    torch.manual_seed(0)
    choice._load_triton_kernels.cache_clear()
    with pretend() as device:
        yield device
    choice._load_triton_kernels.cache_clear()


def _break_triton(monkeypatch):
    def fail(*_, **__):
        raise ImportError("cuda_utils.so: failed to map segment from shared object")

    monkeypatch.setattr("triton.runtime.interpreter.InterpretedFunction.run", fail)


def _convolutions(norm="weight"):
    first = SpikingConv2d(2, 8, 1, analog_input=True, norm=norm)
    return torch.nn.Sequential(first, MaxPool2d(2), SpikingConv2d(8, 4, 1, norm=norm, neuron=LIF(threshold=0.1)))


@pytest.mark.slow
@pytest.mark.parametrize("norm", ["weight", "batch"])
def test_a_gpu_trains_with_one_warning_if_triton_cannot_start(gpu, monkeypatch, caplog, norm):
    _break_triton(monkeypatch)
    expected, x = _convolutions(norm), torch.randn(2, 3, 2, 4, 4) * 3
    found = copy.deepcopy(expected).to(gpu)
    expected(x).sum().backward()
    found(x.to(gpu)).sum().backward()
    assert expected[0].weight.grad.any()
    torch.testing.assert_close(found[0].weight.grad.cpu(), expected[0].weight.grad, rtol=1e-3, atol=1e-4)
    assert caplog.text.count("triton cannot start a kernel on meta: ImportError: cuda_utils.so") == 1


@pytest.mark.slow
def test_a_later_error_of_triton_names_the_way_out(gpu, monkeypatch):
    layer, x = SpikingLinear(8, 8).to(gpu), torch.ones(2, 3, 8).to(gpu)
    layer(x)
    _break_triton(monkeypatch)
    with pytest.raises(ImportError, match="NEUROFED_KERNELS=reference"):
        layer(x)


@pytest.mark.slow
@pytest.mark.skipif(not INTERPRETED, reason="without Triton's interpreter, its kernels need a real GPU")
def test_the_kernels_for_gpus_run_in_inference_mode(monkeypatch):
    monkeypatch.setattr(choice, "_uses_interpreter", lambda: True)
    torch.manual_seed(0)
    network, x = _convolutions(), torch.randn(2, 3, 2, 4, 4) * 3
    with torch.no_grad():
        expected = network(x)
    with torch.inference_mode():
        assert torch.equal(network(x), expected)
    assert expected.any()


@pytest.mark.slow
def test_a_gpu_rounds_the_weight_gradients_of_convolutions_to_binary16(gpu):
    layers = {"conv": SpikingConv2d(2, 4, 1, analog_input=True, norm="none"), "flatten": Flatten()}
    network = SpikingNetwork({**layers, "readout": Readout(64, 3)})
    network.set_precision("fp16")
    x, on_gpu = torch.randn(3, 4, 2, 4, 4) * 3, copy.deepcopy(network).to(gpu)
    network(x).square().sum().backward()
    on_gpu(x.to(gpu)).square().sum().backward()
    exact, rounded = (model.layers["conv"].weight.grad.cpu() for model in (network, on_gpu))
    assert torch.equal(rounded, rounded.half().float())
    assert not torch.equal(exact, exact.half().float())
