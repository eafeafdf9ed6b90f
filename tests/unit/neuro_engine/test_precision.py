"""Number formats: what is stored is rounded, what is accumulated is not; loss scaling."""

import copy

import pytest
import torch

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.function import run_layer
from neuro_engine.engines.storage import round_weights, to_storage
from neuro_engine.kernels import native
from neuro_engine.layers import Flatten, MaxPool2d, Readout, SpikingConv2d, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.precision import FP16, FP16_STOCHASTIC, FP32, LossScaler, precision
from neuro_engine.surrogate import triangle
from neuro_engine.synapse import ConvSynapse, LinearSynapse
from neuro_engine.trace import Engine

native_only = pytest.mark.skipif(native.library() is None, reason="no kernels for this machine and no compiler")


def _tensors(seed, synapse):
    generator = torch.Generator().manual_seed(seed)
    convolution = isinstance(synapse, ConvSynapse)
    x = (torch.rand((4, 3, 20, 6, 6) if convolution else (4, 3, 40), generator=generator) < 0.2).float()
    shape, scale = ((18, 20, 3, 3), 0.15) if convolution else ((24, 40), 0.4)
    weight = torch.randn(shape, generator=generator) * scale
    # Numbers that binary16 holds exactly: rounding then is only that of what the engines compute.
    weight = weight.half().float()
    return x, weight, torch.linspace(-0.25, 0.5, len(weight)).half().float()


def _gradients(x, weight, bias, synapse, number_format, dtype):
    spec = LayerSpec("layer", synapse, LIF(), triangle(), precision=number_format)
    leaves = [t.to(dtype).requires_grad_() for t in (x, weight, bias)]
    spikes = run_layer(*leaves, spec)
    target = torch.linspace(-1, 1, spikes.numel(), dtype=torch.float64).view_as(spikes)
    loss = (spikes.to(torch.float64) * target).sum()
    return spikes.detach().double(), [g.double() for g in torch.autograd.grad(loss, leaves)]


@pytest.mark.parametrize("synapse", [ConvSynapse(1, 1), ConvSynapse(2, 1), LinearSynapse()], ids=str)
@pytest.mark.parametrize(("number_format", "limit"), [(FP32, 1e-5), (FP16, 2e-3)], ids=["fp32", "fp16"])
@pytest.mark.parametrize("crossover", ["0", "1.1"], ids=["dense", "events"])
def test_gradients_are_those_of_float64(synapse, number_format, limit, crossover, monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", crossover)
    x, weight, bias = _tensors(3, synapse)
    wanted_spikes, wanted = _gradients(x, weight, bias, synapse, FP32, torch.float64)
    spikes, found = _gradients(x, weight, bias, synapse, number_format, torch.float32)
    assert torch.equal(spikes, wanted_spikes)
    assert 0.05 < spikes.mean() < 0.95
    for a, b in zip(found, wanted, strict=True):
        assert (a - b).norm() / b.norm() <= limit


@pytest.mark.slow
@pytest.mark.parametrize("name", ["fp16", "fp32", "bf16", "fp16-stochastic"])
def test_a_network_trains_in_every_format(name):
    torch.manual_seed(0)
    network = SpikingNetwork(
        {
            "conv": SpikingConv2d(1, 16, 3, padding=1, analog_input=True),
            "pool": MaxPool2d(2),
            "conv2": SpikingConv2d(16, 16, 3, padding=1),
            "flatten": Flatten(),
            "out": Readout(16 * 16, 2),
        }
    )
    for layer in ("conv", "conv2"):
        network.layers[layer].gain.data.fill_(3.0)
    network.set_precision(name)
    labels = torch.arange(16) % 2
    x = torch.rand(2, 16, 1, 8, 8) * 0.3 + labels.view(1, 16, 1, 1, 1)
    optimizer, losses = torch.optim.Adam(network.parameters(), 1e-2), []
    for _ in range(40):
        loss = torch.nn.functional.cross_entropy(network(x), labels)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        losses.append(loss.item())
    assert losses[-1] < 0.3 * losses[0]


@pytest.mark.slow
@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16])
@pytest.mark.parametrize("norm", ["batch", "threshold", "weight", "affine", "none"])
def test_weights_in_half_precision_compute_as_the_same_numbers_in_float32(norm, dtype):
    torch.manual_seed(0)
    neuron = LIF(threshold=0.3)
    network = SpikingNetwork(
        {
            "first": SpikingConv2d(2, 6, 3, norm=norm, neuron=neuron),
            "flatten": Flatten(),
            "second": SpikingLinear(96, 10, norm=norm, neuron=neuron),
            "readout": Readout(10, 3),
        }
    ).to(dtype)
    for layer in (network.layers["first"], network.layers["second"]):
        layer.norm.momentum = 1.0  # so that evaluation has the statistics of the only batch
    wide, x = copy.deepcopy(network).float(), (torch.rand(4, 5, 2, 6, 6) < 0.5).float()
    for training in (True, False):
        output, expected = network.train(training)(x), wide.train(training)(x)
        assert expected.count_nonzero()
        assert torch.equal(output, expected)
        output.square().sum().backward()
        expected.square().sum().backward()
        for ours, theirs in zip(network.parameters(), wide.parameters(), strict=True):
            torch.testing.assert_close(
                ours.grad.float(), theirs.grad, rtol=0.02, atol=0.02 * float(theirs.grad.abs().max())
            )
        for ours, theirs in zip(network.buffers(), wide.buffers(), strict=True):
            torch.testing.assert_close(ours.float(), theirs, rtol=0.01, atol=0.01)
            theirs.copy_(ours)


def test_what_passes_between_layers_is_what_is_stored():
    x, weight, bias = _tensors(5, LinearSynapse())
    spec = LayerSpec("layer", LinearSynapse(), LIF(), triangle(), precision=FP16)
    seen = []
    x = x.half().requires_grad_()
    spikes = run_layer(x, weight.requires_grad_(), bias, spec)
    spikes.register_hook(lambda g: seen.append(g.dtype))
    spikes.float().sum().backward()
    assert spikes.dtype == x.grad.dtype == torch.float16
    assert seen == [torch.float16]
    assert weight.grad.dtype == torch.float32


def test_rounding_to_storage_is_to_nearest_even():
    x = torch.tensor([1.0, 1 + 2**-11, 1 + 3 * 2**-11, 1e-8, 65504.0, 70000.0, -2.5e-6])
    wanted = torch.tensor([1.0, 1.0, 1 + 2**-9, 0.0, 65504.0, float("inf"), -42 * 2.0**-24])
    assert torch.equal(to_storage(x, FP16).float(), wanted)
    assert torch.equal(round_weights(x[:5], FP16), wanted[:5].half())
    assert torch.equal(round_weights(x, FP32), x)
    assert all(torch.equal(rounded(x.double(), FP16), x.double()) for rounded in (to_storage, round_weights))


@pytest.mark.parametrize(("value", "number_format"), [(float("nan"), FP32), (float("inf"), FP16), (7e4, FP16)])
def test_weights_that_are_no_numbers_are_refused(value, number_format):
    weight = torch.ones(3, 4)
    weight[1, 2] = value
    spec = LayerSpec("layer", LinearSynapse(), LIF(), triangle(), precision=number_format)
    with pytest.raises(ValueError, match=r"weights \(3, 4\) contain NaN or infinity in fp"):
        run_layer(torch.ones(2, 1, 4), weight, None, spec)


@native_only
def test_the_rounding_kernel_is_torchs():
    x = torch.randn(3001, generator=torch.Generator().manual_seed(0)) * torch.logspace(-9, 6, 3001)
    assert torch.equal(native.round_half(x), x.half().float())
    with pytest.raises(ValueError, match="expected float32"):
        native.round_half(x.double())


@pytest.mark.parametrize("kernels", [native.library(), None], ids=["kernels", "torch"])
def test_stochastic_rounding_has_no_bias(kernels, monkeypatch):
    monkeypatch.setattr(native, "library", lambda: kernels)
    torch.manual_seed(1)
    value = 1 + 0.3 * 2**-10
    x = torch.full((200_000,), value)
    rounded = to_storage(x, FP16_STOCHASTIC).double()
    assert set(rounded.unique().tolist()) == {1.0, 1 + 2**-10}
    assert rounded.mean().item() == pytest.approx(value, abs=5 * 2**-10 * (0.21 / 200_000) ** 0.5)
    exact = torch.tensor([0.5, -3.0, 0.0, 1024.0])
    assert torch.equal(to_storage(exact, FP16_STOCHASTIC).float(), exact)


def test_an_unknown_format_is_refused():
    with pytest.raises(ValueError, match=r"unknown precision 'fp8'; .*'fp16'"):
        precision("fp8")


def _group(name):
    torch.manual_seed(0)
    network = SpikingNetwork({"a": SpikingLinear(4, 8, analog_input=True), "out": Readout(8, 2)})
    return CoreGroup(network, Chip.load("core20_28nm"), precision=name)


@pytest.mark.parametrize("name", ["fp16", "fp32"])
def test_the_core_group_leaves_out_a_step_whose_gradients_overflow(name):
    group = _group(name)
    optimizer = torch.optim.SGD(group.network.parameters(), 0.1)
    x, y = torch.rand(3, 5, 4), torch.arange(5) % 2
    before = [p.clone() for p in group.network.parameters()]
    scale = group.scaler.get_scale()
    step = group.train_step(x, y, lambda out, t: torch.nn.functional.cross_entropy(out, t) * 1e38 * 10, optimizer)
    moved = any(not torch.equal(a, b) for a, b in zip(before, group.network.parameters(), strict=True))
    assert step.applied != (name == "fp16")
    assert moved == (name == "fp32")
    assert (step.trace.count("a", Engine.UPDATE).dense_ops > 0) == step.applied
    if name == "fp16":
        assert (group.scaler.get_scale(), step.repeats) == (scale, 0)
        assert group.train_step(x, y, torch.nn.functional.cross_entropy, optimizer).applied


class _OwnNoise(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.noise = torch.Generator().manual_seed(0)

    def forward(self, x):
        return x * torch.rand(x.shape, generator=self.noise).to(x.dtype)


def _step_with_statistics_and_noise(loss, scale=None, micro_batch=0):
    torch.manual_seed(0)
    first = SpikingLinear(4, 8, analog_input=True, norm="batch")
    layers = {"a": first, "drop": torch.nn.Dropout(0.3), "noise": _OwnNoise(), "out": Readout(8, 2)}
    group = CoreGroup(SpikingNetwork(layers), Chip.load("core20_28nm"))
    group.micro_batch = micro_batch
    group.scaler.set_scale(scale or group.scaler.get_scale())
    before = {name: value.clone() for name, value in group.network.state_dict().items()}
    step = group.train_step(torch.rand(3, 6, 4), torch.zeros(6), loss, torch.optim.Adam(group.network.parameters()))
    return group, step, before, torch.rand(())


@pytest.mark.slow
@pytest.mark.parametrize("micro_batch", [0, 3])
def test_a_repeated_step_equals_one_that_had_the_smaller_scale_at_once_and_costs_more(micro_batch):
    def loss(outputs, _):
        return (outputs.float() - 1e6).square().mean()

    group, step, before, drawn = _step_with_statistics_and_noise(loss, micro_batch=micro_batch)
    other, once, _, other_drawn = _step_with_statistics_and_noise(loss, group.scaler.get_scale(), micro_batch)
    assert (step.applied, once.repeats, step.loss, drawn) == (True, 0, once.loss, other_drawn)
    for name, value in group.network.state_dict().items():
        assert torch.equal(value, other.network.state_dict()[name])
        assert not torch.equal(value, before[name])
    assert step.repeats > 1
    assert list(step.last_trace) == list(once.trace)
    for engine, times in ((Engine.FP, step.repeats + 1), (Engine.UPDATE, 1)):
        assert step.trace.count("a", engine).dense_ops == times * once.trace.count("a", engine).dense_ops


@pytest.mark.slow
def test_a_step_that_no_scale_makes_finite_changes_no_statistic_and_keeps_the_scale():
    group, step, before, _ = _step_with_statistics_and_noise(lambda outputs, _: (outputs.float() * 0).sqrt().sum())
    assert (step.applied, step.loss, group.scaler.get_scale()) == (False, 0, LossScaler(FP16).get_scale())
    assert all(torch.equal(value, before[name]) for name, value in group.network.state_dict().items())


def test_the_loss_scale_doubles_after_200_good_steps_in_a_row():
    weight = torch.nn.Parameter(torch.zeros(1))
    scaler, optimizer = LossScaler(precision("fp16")), torch.optim.SGD([weight], 0.0)
    first = scaler.get_scale()

    def scale_after(gradients):
        for gradient in gradients:
            weight.grad = torch.tensor([gradient])
            scaler.step(optimizer, scaler.unscale(optimizer))
        return scaler.get_scale()

    assert scale_after([1.0] * 199 + [torch.nan] + [1.0] * 199) == first / 2
    assert scale_after([1.0]) == first
    assert scale_after([torch.inf] * 300) > 0
