"""Hand-written neurons are recognised by their behaviour, and those that only look like a LIF are not converted."""

import math
from dataclasses import asdict

import pytest
import torch
from support.user_networks import NETWORKS
from support.user_networks.spikes import (
    DampenedTriangle,
    Gaussian,
    Rectangle,
    SuperSpike,
    Triangle,
    fire_through_sigmoid,
)
from torch import nn

from neuro_engine.interop.adapted_module import OwnForwardNetwork
from neuro_engine.interop.adapter import adapt_module
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate

pytestmark = pytest.mark.slow
STEPS, INPUTS, NEURONS, CLASSES = 6, 4, 8, 3
fire = Triangle.apply  # as in published code, the method is bound before any conversion


class Network(nn.Module):
    """Its neurons are a function of itself, the current, the membrane, a second state and the last spikes."""

    def __init__(self, neurons, **parameters):
        super().__init__()
        self.hidden, self.scores, self.neurons = nn.Linear(INPUTS, NEURONS), nn.Linear(NEURONS, CLASSES), neurons
        self.own = nn.ParameterDict({name: nn.Parameter(torch.as_tensor(x)) for name, x in parameters.items()})

    def forward(self, x):
        v, u, s = (torch.zeros(len(x), NEURONS) for _ in range(3))
        total = 0
        for step in range(x.shape[1]):
            v, u, s = self.neurons(self.own, self.hidden(x[:, step]), v, u, s)
            total = total + self.scores(s)
        return total


def adapt(build, *arguments, **options):
    torch.manual_seed(0)
    return adapt_module(build(*arguments, **options), 2 * torch.randn(7, STEPS, INPUTS))


def list_layers(adapted):
    assert not isinstance(adapted.network, OwnForwardNetwork), adapted.note
    return [layer for _, layer in adapted.network.engine_layers()]


def assert_close(found, wanted):
    fields = {key: pytest.approx(x, rel=1e-6) if isinstance(x, float) else x for key, x in asdict(wanted).items()}
    assert asdict(found) == fields


def hard(own, x, v, u, s):
    return (v := 0.5 * v * (1 - s) + x), u, fire(v - 1)


def in_place(own, x, v, u, s):
    v = v * 0.75
    v += x
    s = fire(v - 1)
    v = v.clone()
    v[s > 0] = 0
    return v, u, s


def euler(own, x, v, u, s):
    v = v + (x - v) / 4
    s = fire(v - 0.5)
    return v - 0.5 * s, u, s


def second_threshold(own, x, v, u, s):
    reset = fire(v - 1).detach()
    return (v := 0.8 * v + x - reset), u, fire(v - 1)


def with_where(own, x, v, u, s):
    s = fire((v := v + x) - 2)
    return torch.where(v > 2, torch.zeros_like(v), v), u, s


def no_reset(own, x, v, u, s):
    return (v := 0.9 * v + x), u, fire(v - 1)


def slow_current(own, x, v, u, s):
    u = 0.9 * u + x
    return (v := 0.6 * v * (1 - s.detach()) + u), u, fire(v - 1)


def equal_leaks(own, x, v, u, s):
    u = 0.7 * u + x
    return (v := 0.7 * (v - s) + u), u, fire(v - 1)


def adaptive(own, x, v, u, s):
    u = 0.95 * u + s
    return (v := 0.8 * v * (1 - s) + x), u, fire(v - 1 - 0.2 * u)


@pytest.mark.parametrize(
    ("neurons", "wanted"),
    [
        (hard, LIF(0.5, detach_reset=False)),
        (in_place, LIF(0.75)),
        (euler, LIF(0.75, threshold=2.0, reset="soft", detach_reset=False)),  # in units of the current
        (second_threshold, LIF(0.8, reset="soft", reset_by=1.25)),
        (with_where, LIF(1.0, threshold=2.0)),
        (no_reset, LIF(0.9, reset="none", detach_reset=False)),
        (slow_current, LIF(0.6, synapse_leak=0.9)),
        (equal_leaks, LIF(0.7, reset="soft", detach_reset=False, synapse_leak=0.7)),
        (adaptive, LIF(0.8, detach_reset=False, adaptation=0.2, adaptation_leak=0.95)),
    ],
)
def test_the_usual_neurons_are_recognised(neurons, wanted):
    assert_close(list_layers(adapt(Network, neurons))[0].neuron, wanted)


def fire_through_arctangent(excess):
    soft = torch.atan(math.pi * excess) / math.pi
    return (excess > 0).float() - soft.detach() + soft


@pytest.mark.parametrize(
    ("spike", "wanted"),
    [
        (Rectangle.apply, Surrogate("rectangle", 1 / 0.6, 0.6)),
        (DampenedTriangle.apply, Surrogate("triangle", 1.0, 0.3)),
        (SuperSpike.apply, Surrogate("fast_sigmoid", 25.0)),
        (Gaussian.apply, Surrogate("erf", math.sqrt(2), 0.5)),
        (fire_through_sigmoid, Surrogate("sigmoid", 4.0)),
        (fire_through_arctangent, Surrogate("atan", 2.0)),
        (lambda x: x + ((x > 0).float() - x).detach(), Surrogate("straight_through", 1.0)),
    ],
)
def test_the_usual_surrogates_are_recognised(spike, wanted):
    def neurons(own, x, v, u, s):
        return (v := 0.5 * v * (1 - s) + x), u, spike(v - 1)

    assert_close(list_layers(adapt(Network, neurons))[0].surrogate, wanted)


def clamped_leak(own, x, v, u, s):
    return (v := own["leak"].clamp(0, 1) * v + x - s.detach()), u, fire(v - 1)


def sigmoid_leak_and_threshold(own, x, v, u, s):
    v = torch.sigmoid(own["leak"]) * (v - s * own["threshold"]) + x
    return v, u, fire(v - own["threshold"])


def time_constant(own, x, v, u, s):
    leak = torch.exp(-1 / own["tau"])
    return (v := leak * v * (1 - s) + (1 - leak) * x), u, fire(v - 0.2)


@pytest.mark.parametrize(
    ("neurons", "parameters"),
    [
        (time_constant, {"tau": torch.linspace(2, 20, NEURONS)}),
        (clamped_leak, {"leak": torch.linspace(0.5, 0.9, NEURONS)}),
        (sigmoid_leak_and_threshold, {"leak": 0.8, "threshold": torch.linspace(0.8, 1.2, NEURONS)}),
    ],
)
def test_learned_leaks_and_thresholds_go_back_into_the_module(neurons, parameters):
    adapted = adapt(Network, neurons, **parameters)
    assert list_layers(adapted)[0].neuron.learn_leak
    restored = adapted.restore_state({key: x + 0.01 for key, x in adapted.network.state_dict().items()})
    for name, initial in parameters.items():
        torch.testing.assert_close(restored[f"own.{name}"], torch.as_tensor(initial) + 0.01)


class ClippedGradient(Triangle):
    @staticmethod
    def backward(ctx, gradient):
        return Triangle.backward(ctx, gradient).clamp(-10, 10)


class OneSided(Triangle):
    @staticmethod
    def backward(ctx, gradient):
        return Triangle.backward(ctx, gradient) * (ctx.saved_tensors[0] < 0.7)


def vary(charge=lambda own, x, v, s: 0.5 * v * (1 - s) + x, spike=fire):
    """The neurons `hard`, with one part replaced."""
    return lambda own, x, v, u, s: (v := charge(own, x, v, s), u, spike(v - 1))


def refractory(own, x, v, u, s):
    return (v := (0.5 * v + x) * (1 - s) * (1 - u)), s, fire(v - 1)


def late(own, x, v, u, s):
    return 0.5 * v * (1 - s) + x, u, fire(v - 1)


LOOKALIKES = {
    "a floor that the examples never reach": vary(lambda own, x, v, s: (0.5 * v * (1 - s) + x).clamp(min=-50)),
    "a reset to another value": vary(lambda own, x, v, s: 0.5 * (v * (1 - s) + 0.02 * s) + x),
    "a resting potential": vary(lambda own, x, v, s: 0.5 * v * (1 - s) + x + 0.01),
    "a quadratic term": vary(lambda own, x, v, s: (0.5 + 0.001 * v) * v * (1 - s) + x),
    "noise": vary(lambda own, x, v, s: 0.5 * v * (1 - s) + x + 1e-4 * torch.randn_like(x)),
    "no gradient through time": vary(lambda own, x, v, s: 0.5 * (v * (1 - s)).detach() + x),
    "inhibition": vary(lambda own, x, v, s: 0.5 * v * (1 - s) + x - 0.01 * s.sum(1, keepdim=True)),
    "a clipped gradient": vary(spike=ClippedGradient.apply),
    "a surrogate that is not even": vary(spike=OneSided.apply),
    "a refractory period": refractory,
    "spikes from the last membrane": late,
}


@pytest.mark.parametrize("name", LOOKALIKES)
def test_neurons_that_only_look_like_a_lif_keep_their_forward_method(name):
    adapted = adapt(Network, LOOKALIKES[name])
    assert isinstance(adapted.network, OwnForwardNetwork)
    assert " of test_hand_written.py: " in adapted.note


@pytest.mark.parametrize("limit", [lambda leak: leak, lambda leak: leak.clamp(0.1, 0.9)], ids=["none", "narrow"])
def test_a_learned_leak_with_other_limits_is_not_converted(limit):
    """It behaves as ours until training moves it there."""
    adapted = adapt(Network, vary(lambda own, x, v, s: limit(own["leak"]) * v * (1 - s) + x), leak=0.5)
    assert "`beta.clamp(0, 1)`" in adapted.note


@pytest.mark.parametrize("limits", [(1, None), (None, 100)])
def test_a_learned_time_constant_with_limits_is_not_converted(limits):
    neurons = vary(lambda own, x, v, s: torch.exp(-1 / own["tau"].clamp(*limits)) * v * (1 - s) + x)
    assert "`exp(-1 / tau)`" in adapt(Network, neurons, tau=5.0).note


def test_neurons_that_change_after_many_calls_are_not_converted():
    class Annealed(Network):
        calls = 0

        def forward(self, x):
            self.calls += self.training
            self.neurons = hard if self.calls < 1000 else no_reset
            return super().forward(x)

    assert "each call changes calls" in adapt(Annealed, hard).note


@pytest.mark.parametrize("start", [0.0, torch.tensor(0)], ids=["a float", "a buffer"])
def test_a_schedule_that_advances_with_each_call_prevents_the_conversion(start):
    class Scheduled(Network):
        def __init__(self):
            super().__init__(hard)
            self.progress = nn.Buffer(start.clone()) if torch.is_tensor(start) else start

        def forward(self, x):
            self.progress += 1
            self.neurons = hard if self.progress < 1000 else no_reset
            return super().forward(x)

    assert isinstance(adapt(Scheduled).network, OwnForwardNetwork)


def test_the_check_catches_a_wrong_guess():
    """The trials give only the first of two currents, so they miss the factor on the second."""

    class TwoCurrents(Network):
        def __init__(self, factor):
            super().__init__(hard)
            self.second, self.factor = nn.Linear(INPUTS, NEURONS), factor

        def forward(self, x):
            v = s = total = 0
            for frame in x.unbind(1):
                v, _, s = hard(None, self.hidden(frame) + self.factor * self.second(frame), v, None, s)
                total = total + self.scores(s)
            return total

    assert len(list_layers(adapt(TwoCurrents, 1.0))) == 4
    assert "other outputs" in adapt(TwoCurrents, 0.5).note


class Cell(nn.Module):
    """Neurons that keep their membrane in a buffer."""

    def __init__(self):
        super().__init__()
        self.register_buffer("v", torch.zeros(()))

    def forward(self, x):
        spikes = fire((v := 0.9 * self.v + x) - 1)
        self.v = v * (1 - spikes)
        return spikes


class ResettingCell(Cell):
    def reset(self):
        self.v = torch.zeros(())


def test_modules_that_take_one_step_in_each_call_are_converted_if_they_are_reset():
    def adapt_steps(cell):
        torch.manual_seed(0)
        module = nn.Sequential(nn.Linear(INPUTS, NEURONS), cell, nn.Linear(NEURONS, CLASSES))
        return adapt_module(module, 2 * torch.randn(7, STEPS, INPUTS), layout="step")

    adapted = adapt_steps(ResettingCell())
    assert_close(list_layers(adapted)[0].neuron, LIF(0.9, detach_reset=False))
    assert adapted.restore_state(adapted.network.state_dict())["1.v"].shape == ()
    assert isinstance(adapt_steps(Cell()).network, OwnForwardNetwork)


class Matrices(nn.Module):
    """Recurrent neurons with bare matrices, whose spikes are written into a tensor (B, T, C)."""

    def __init__(self):
        super().__init__()
        shapes = (INPUTS, NEURONS), (NEURONS, NEURONS), (CLASSES, NEURONS)
        self.w_in, self.w_rec, self.w_out = (nn.Parameter(0.3 * torch.randn(shape)) for shape in shapes)

    def forward(self, x):
        currents = torch.einsum("bti,io->bto", x, self.w_in)
        v, s, record = 0, x.new_zeros(len(x), NEURONS), torch.zeros_like(currents)
        for step in range(x.shape[1]):
            v, _, s = hard(None, currents[:, step] + s @ self.w_rec, v, None, s)
            record[:, step] = s
        return torch.einsum("bti,oi->bto", record, self.w_out).mean(1)


def test_recurrent_neurons_with_bare_matrices():
    assert [type(layer).__name__ for layer in list_layers(adapt(Matrices))] == ["SpikingRecurrent", "Readout"]


class LeakyReadout(Network):
    def __init__(self, choose):
        super().__init__(hard)
        self.choose = choose

    def forward(self, x):
        v = s = y = 0
        record = []
        for frame in x.unbind(1):
            v, _, s = hard(None, self.hidden(frame), v, None, s)
            record.append(y := 0.8 * y + 0.2 * self.scores(s))
        return self.choose(record)


@pytest.mark.parametrize(
    "choose",
    [lambda ys: ys[-1], sum, lambda ys: sum(ys) / len(ys), lambda ys: torch.stack(ys, 1).max(1).values],
    ids=["last", "sum", "mean", "max"],
)
def test_leaky_integrators_become_a_readout_for_any_number_of_steps(choose):
    adapted = adapt(LeakyReadout, choose)
    readout = list_layers(adapted)[-1].neuron
    assert (readout.leak, readout.gain, readout.synapse_leak) == pytest.approx((0.8, 0.2, 0))
    longer = 2 * torch.randn(5, 2 * STEPS, INPUTS, dtype=torch.float64)
    scores = adapted.build_network().double().layers(adapted.arrange(longer))
    torch.testing.assert_close(scores.float(), adapted.call.module(longer.float()))


@pytest.mark.parametrize(
    ("name", "advice"), [("spytorch", "add the current to the membrane first"), ("learned_times", "`w.sigmoid()`")]
)
def test_the_note_names_the_line_and_what_to_write(name, advice):
    note = adapt_module(NETWORKS[name].build(), NETWORKS[name].draw(7, STEPS)[0]).note
    assert " of by_hand.py: " in note
    assert ".apply(mem - " in note
    assert advice in note


def test_a_network_without_spikes_keeps_its_forward_method():
    class Counting(nn.Linear):
        def forward(self, x):
            self.active = ((y := super().forward(x)) > 0).sum()
            return y.mean(1)

    assert not adapt(nn.Sequential, nn.Flatten(), nn.Linear(STEPS * INPUTS, CLASSES), nn.ReLU()).note
    assert isinstance(adapt(Counting, INPUTS, CLASSES).network, OwnForwardNetwork)
