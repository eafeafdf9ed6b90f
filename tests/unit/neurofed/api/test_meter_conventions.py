"""Papers price numbers of spikes in two ways. The meter has both, and decides for each call what an input is."""

import pytest
import torch
import torch.nn.functional as F
from support.own_networks import STEPS, Integer, Sequence, fire
from support.spike_sums import EXAMPLES, SPIKE_SUMS, Apply, build_sew, draw_binned_events, draw_frames
from torch import nn

import neurofed
from neuro_engine import layers
from neuro_engine.cost.operation_energy import compute_operation_energy
from neuro_engine.meter.predictions import count_predictions
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.trace import Engine


@pytest.fixture(autouse=True)
def _seed():
    torch.manual_seed(0)


def predict(network, inputs, steps=STEPS):
    with neurofed.meter(network) as meter, meter.batch(examples=EXAMPLES, steps=steps), torch.no_grad():
        network(inputs)
    return meter


@pytest.mark.parametrize("name", SPIKE_SUMS)
def test_each_spike_of_a_sum_or_a_mean_adds(name):
    meter, additions, multiply_adds = SPIKE_SUMS[name].compare()
    papers = meter.operation_energy
    assert (papers.rate_additions, papers.rate_multiply_adds) == pytest.approx((additions, multiply_adds), rel=1e-4)
    assert papers.rate_energy_j == pytest.approx(0.9e-12 * additions + 4.6e-12 * multiply_adds, rel=1e-4, abs=0)
    assert papers.energy_j > 1.1 * papers.rate_energy_j


def test_the_result_names_the_conventions_and_the_layers_that_multiply():
    meter, *_ = SPIKE_SUMS["average pools"].compare()
    assert meter.operation_energy.multiplying_layers == ("0.0", "3.0", "6.0", "8.2")
    for text in (str(meter), meter._repr_html_()):
        assert "only single spikes add" in text
        assert "all spikes add: rate x steps x operations" in text
        assert "inputs are values: 0.0" in text
        assert "pooled, summed, binned or integer spikes: 3.0, 6.0, 8.2" in text
        assert "spikes per step" not in text


@pytest.mark.parametrize(
    "change",
    [
        lambda x: F.layer_norm(x, x.shape[-3:]),
        lambda x: x * torch.rand_like(x),
        lambda x: x + 0.9 * x.roll(1, 0) + 0.81 * x.roll(2, 0),
        lambda x: F.avg_pool3d(x, (1, 2, 2)).tanh(),
    ],
    ids=["norm", "gate", "filter", "function of a pool"],
)
def test_other_functions_of_spikes_multiply(change):
    assert predict(build_sew(lambda: Apply(change)), draw_frames()).operation_energy.rate_multiplying_layers == (
        "0.0",
        "5.0",
    )


@pytest.mark.parametrize(
    "draw",
    [lambda: torch.round(255 * draw_frames() ** 4), lambda: draw_binned_events()[:1].repeat(STEPS, 1, 1, 1, 1)],
    ids=["up to 255", "the same in all steps"],
)
def test_whole_pixels_are_no_events(draw):
    assert predict(build_sew(), draw()).operation_energy.rate_multiplying_layers == ("0.0",)


def test_attention_adds_for_each_spike_of_one_operand():
    network = nn.Sequential(nn.Linear(8, 24), Sequence())

    def attend(x):
        q, k, v = network[1](network[0](x)).chunk(3, -1)
        return q @ k.mT @ v

    network.forward = attend
    inputs = 2 * torch.rand(STEPS, EXAMPLES, 5, 8)
    q, _, v = network[1](network[0](inputs)).detach().chunk(3, -1)
    assert predict(network, inputs).operation_energy.rate_additions == 5 * float(q.sum() + v.sum()) / EXAMPLES


@pytest.mark.parametrize("neurons", [Integer, lambda: Apply(lambda x: x.round().clamp(0, 2))], ids=["clamp", "round"])
def test_integer_neurons_have_their_mean_number_of_spikes(neurons):
    network, inputs = nn.Sequential(nn.Linear(12, 16), neurons(), nn.Linear(16, 3)), 6 * torch.rand(EXAMPLES, 12)
    meter, spikes = predict(network, inputs, 1), network[:2](inputs).detach()
    assert meter.mean_spikes == {"0": pytest.approx(float(spikes.mean()))}
    assert meter.spike_rates == {"0": pytest.approx(float((spikes > 0.5).float().mean()))}
    assert "spikes per step" in str(meter)


class Recurrent(nn.Module):
    def __init__(self, start, factor):
        super().__init__()
        self.start, self.factor, self.first, self.feedback = start, factor, nn.Linear(12, 16), nn.Linear(16, 16)

    def forward(self, events):
        membrane, self.sent = 0, [self.start(EXAMPLES, 16)]
        for current in self.first(events):
            membrane = 0.5 * membrane + 2 * current + self.feedback(self.sent[-1])
            self.sent.append(self.factor * fire(membrane - 0.5))
        return sum(self.sent[1:])


@pytest.mark.parametrize("factor", [1, 0.3])
def test_a_random_first_state_multiplies_only_in_its_own_step(factor):
    network, events = Recurrent(torch.rand, factor), (torch.rand(STEPS, EXAMPLES, 12) < 0.3).float()
    with neurofed.meter(network) as meter, meter.batch(examples=EXAMPLES, steps=STEPS):
        network(events).sum().backward()
    additions = 16 * sum(int(x.count_nonzero()) for x in (events, *network.sent[1:-1])) / EXAMPLES
    papers = meter.operation_energy
    assert (papers.additions, papers.multiply_adds) == (papers.rate_additions, papers.rate_multiply_adds)
    assert (papers.additions, papers.multiply_adds) == (additions, 16 * 16)
    multiplications = [meter.trace.count("feedback", engine).multiplications for engine in (Engine.FP, Engine.WG)]
    assert multiplications == [EXAMPLES * 16 * 16] * 2


def test_the_chip_multiplies_only_in_the_calls_with_values():
    layer, spikes, values = nn.Linear(64, 64), (torch.rand(STEPS, EXAMPLES, 64) < 0.3).float(), torch.rand(EXAMPLES, 64)
    network = nn.Sequential(layer)
    network.forward = lambda frames: sum(map(layer, frames))
    mixed = torch.cat([values[None], spikes[1:]])
    meter = predict(network, mixed)
    assert (meter.additions, meter.multiplications) == (64 * int(spikes[1:].sum()), 64 * values.numel())
    assert predict(network, mixed.ceil()).energy_j < meter.energy_j < predict(network, mixed * values).energy_j


def test_a_first_state_of_zeros_does_not_make_a_dense_layer_cheaper():
    papers = predict(nn.LSTM(12, 8), torch.rand(STEPS, EXAMPLES, 12)).operation_energy
    assert papers.multiply_adds == papers.rate_multiply_adds == STEPS * 32 * (12 + 8)


def build_own_layers():
    first = layers.SpikingConv2d(2, 8, 3, padding=1, norm="batch", analog_input=True)
    second = layers.SpikingLinear(8 * 49, 32, norm="batch", neuron=LIF(threshold=0.3, reset="soft", max_spikes=4))
    return [first, layers.AvgPool2d(2), layers.Flatten(), second, layers.Readout(32, 3)]


def count_own_additions(network, inputs):
    pooled = nn.Sequential(*network[:3])(inputs).detach().float()
    integers = network[3](pooled).detach().float()
    return float(32 * pooled.sum() + 3 * integers.sum()) / EXAMPLES, float(integers.mean())


def test_our_own_layers_have_both_conventions_in_a_meter():
    parts, inputs = build_own_layers(), draw_frames()
    meter = predict(nn.Sequential(*parts), inputs)
    additions, mean_spikes = count_own_additions(parts, inputs)
    assert meter.operation_energy.rate_additions == pytest.approx(additions)
    assert meter.operation_energy.rate_multiplying_layers == ("0",)
    assert meter.mean_spikes["3"] == pytest.approx(mean_spikes)


def test_the_count_of_a_runs_predictions_has_the_second_convention():
    parts, inputs = build_own_layers(), draw_frames()
    network = SpikingNetwork({str(place): layer for place, layer in enumerate(parts)})
    for _ in range(30):  # the norms' statistics
        network(inputs)
    figures = compute_operation_energy(count_predictions(network, [(inputs, EXAMPLES)]), None)
    assert network.training
    network.eval()
    assert figures.rate_additions == pytest.approx(count_own_additions(parts, inputs)[0], rel=1e-3)
