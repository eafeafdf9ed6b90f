"""Which work the kernels take."""

from dataclasses import replace

import pytest
import torch

from neuro_engine.engines.backward import CurrentGradient
from neuro_engine.engines.dispatch import follows_events
from neuro_engine.engines.forward import LayerSpec, runs_native
from neuro_engine.engines.normalised import can_run
from neuro_engine.engines.operand import read_operand
from neuro_engine.kernels import crossover, native
from neuro_engine.layers import SpikingConv2d
from neuro_engine.neuron import LIF
from neuro_engine.precision import FP16, FP16_STOCHASTIC, FP32
from neuro_engine.surrogate import triangle
from neuro_engine.synapse import ConvSynapse, LinearSynapse
from neuro_engine.trace import Engine, Trace

pytestmark = pytest.mark.skipif(native.library() is None, reason="no kernels for this machine and no compiler")


@pytest.mark.parametrize(("value", "most"), [(1.0, 5), (2.0, 2)], ids=["spikes", "values"])
def test_events_are_followed_below_their_crossover(value, most, monkeypatch):
    densities = {crossover.GATHER: 0.55, crossover.VALUED: 0.25}
    monkeypatch.setattr(crossover, "crossover", lambda kernel, inputs, outputs: densities[kernel])
    followed = []
    for events in range(11):
        x = torch.zeros(1, 1, 100)
        x[..., : 10 * events] = value
        followed.append(follows_events(read_operand(x, FP32), torch.ones(3, 100), LinearSynapse()))
    assert followed == [events <= most for events in range(11)]


@pytest.mark.parametrize(
    ("synapse", "shape", "weight_shape"),
    [(LinearSynapse(), (10,), (40, 10)), (ConvSynapse(), (3, 9, 9), (8, 3, 7, 7))],
    ids=["short sums", "few channels"],
)
def test_few_values_stay_in_the_kernels_unless_a_crossover_is_set(synapse, shape, weight_shape, monkeypatch):
    operand = read_operand(torch.full((1, 1, *shape), 2.0), FP32)
    monkeypatch.delenv("NEUROFED_CROSSOVER", raising=False)
    assert follows_events(operand, torch.ones(weight_shape), synapse)
    monkeypatch.setenv("NEUROFED_CROSSOVER", "0.5")
    assert not follows_events(operand, torch.ones(weight_shape), synapse)


@pytest.mark.parametrize("value", [1.0, 2.0], ids=["spikes", "values"])
def test_maps_of_one_channel_reach_torch_as_channels_last(value):
    x = torch.full((2, 3, 1, 4, 5), value)
    dense = read_operand(x, FP16).dense(torch.float32)
    assert torch.equal(dense, x.flatten(0, 1))
    assert dense.stride() == (20, 1, 5, 1)


def test_the_density_of_a_gradient():
    values = torch.tensor([[0.0, 1.0, 0.0, -2.0, 0.0]])
    assert CurrentGradient(values, 1).density() == 0.4
    assert CurrentGradient(values, 1, counts=torch.tensor([2], dtype=torch.int32)).density() == 0.4
    assert CurrentGradient(values[:0], 1).density() == 0.0


def test_neurons_run_on_the_kernels_but_for_double_precision_and_stochastic_rounding():
    x, weight = torch.ones(2, 3, 4), torch.ones(5, 4)
    spec = LayerSpec("layer", LinearSynapse(), LIF(), triangle(), precision=FP16)
    assert runs_native(x, spec)
    assert not runs_native(x.double(), spec)
    assert can_run(x, weight, spec)
    assert not can_run(x, weight.double(), spec)
    assert not can_run(x, weight, replace(spec, precision=FP16_STOCHASTIC))


@pytest.mark.slow
@pytest.mark.parametrize("kernel", [(5, 5), (4, 8), (1, 11)])
@pytest.mark.parametrize(("stride", "padding", "columns"), [(2, 2, 32), (1, 0, 13), (3, 7, 20), (1, "same", 600)])
def test_a_large_kernel_finds_the_spikes_of_two_channels(kernel, stride, padding, columns):
    torch.manual_seed(0)
    layer = SpikingConv2d(2, 32, kernel, stride, padding, norm="none")
    x = (torch.rand(2, 3, 2, 9, columns) < 0.1).float()
    found = layer.current(x)
    wanted = layer.synapse.current(x.flatten(0, 1), layer.weight, layer.bias).view_as(found)
    torch.testing.assert_close(found, wanted)
    grad = torch.randint(-3, 4, found.shape).float()
    torch.testing.assert_close(*(torch.autograd.grad(y, layer.weight, grad) for y in (found, wanted)))


@pytest.mark.parametrize("value", [1.0, 0.5])
@pytest.mark.parametrize(("channels", "stride", "padding"), [(3, 1, "same"), (70, 2, (0, 2)), (128, 3, 1)])
def test_depthwise_pairs_from_bits_are_those_of_the_synapse(channels, stride, padding, value):
    torch.manual_seed(0)
    layer = SpikingConv2d(channels, channels, (2, 3), stride, padding, groups=channels)
    x = (torch.rand(1, 2, channels, 7, 8) < 0.3) * value
    layer.trace = Trace()
    current = layer.current(x)
    current.backward(grad := torch.randn(current.shape).relu())
    pairs = layer.synapse.weight_ops((grad[0] != 0).int(), (x[0] != 0).int(), layer.weight.shape)
    assert layer.trace.count(layer.name, Engine.WG).executed_ops == pairs.sum()
