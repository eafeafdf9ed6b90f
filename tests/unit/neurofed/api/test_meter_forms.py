"""A network costs the same however it is written, if its loop declares its batches."""

from functools import cache, partial

import pytest
import torch
import torch.nn.functional as F
from support.common import need
from torch import nn

import neurofed
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.interop.adapter import adapt_module
from neuro_engine.trace import Engine, Trace
from neurofed.errors import ConfigError

STEPS, EXAMPLES = 6, 8
BATCHES = (torch.rand(3, STEPS, EXAMPLES, 784, generator=torch.Generator().manual_seed(0)) < 0.2).float()
FACTORS = 0.5 ** (torch.arange(128) % 3)


def step_neurons(current, membrane):
    membrane = membrane / 2 + current
    surrogate = torch.sigmoid(4 * membrane - 4)
    spikes = (membrane > 1) + (surrogate - surrogate.detach())
    return spikes, membrane - spikes.detach()


class Neurons(nn.Module):
    def forward(self, currents):
        steps = [(None, 0)]
        for current in currents:
            steps.append(step_neurons(current, steps[-1][1]))
        return torch.stack([spikes for spikes, _ in steps[1:]])


def build_library_neurons():
    return type("MultiStep", (need("snntorch", "interop").Leaky,), {"forward": Neurons.forward})(0.5)


class Network(nn.Module):
    """Its weights are exact in binary, so that all forms give equal scores."""

    def __init__(self, compute, build_neurons=Neurons):
        super().__init__()
        self.hidden, self.out = nn.Linear(784, 128, bias=False), nn.Linear(128, 10, bias=False)
        generator = torch.Generator().manual_seed(1)
        for weight in (self.hidden.weight, self.out.weight):
            weight.data = torch.randint(-8, 9, weight.shape, generator=generator) / 64
        self.compute, self.neurons, self.state = compute, build_neurons(), 0

    def forward(self, x, *more):
        return self.compute(self, x, *more)


def compute_in_loop(net, x, input_factor=1, factor=1):
    membrane = scores = 0
    for frame in x:
        spikes, membrane = step_neurons(net.hidden(frame * input_factor) / input_factor, membrane)
        scores = scores + F.linear(spikes * factor, net.out.weight / factor)
    return scores


def compute_by_layer(net, x):
    return net.out(net.neurons(net.hidden(x))).sum(0)


def compute_einsum(net, x):
    spikes = net.neurons(torch.einsum("tbi,ni->tbn", x, net.hidden.weight))
    return torch.einsum("tbn,cn->tbc", spikes, net.out.weight).sum(0)


def compute_folded(net, rows):
    return net.out(net.neurons(net.hidden(rows).view(STEPS, EXAMPLES, -1)).flatten(0, 1))


def compute_step(net, frame, resets=False):
    spikes, net.state = step_neurons(net.hidden(frame), 0 if resets else net.state)
    return net.out(spikes)


def compute_stacked(net, frame):
    spikes, membrane = step_neurons(net.hidden(frame), net.state[1] if torch.is_tensor(net.state) else 0)
    net.state = torch.stack([spikes, membrane])
    return net.out(spikes)


def compute_stateless(net, frame, membrane):
    spikes, membrane = step_neurons(net.hidden(frame), membrane)
    return net.out(spikes), membrane


def run_once(net, x):
    return net(x)


def run_steps(net, x):
    net.state = 0
    return sum(map(net, x))


def run_with_state(net, x):
    steps = [(0, 0)]
    for frame in x:
        steps.append(net(frame, steps[-1][1]))
    return sum(scores for scores, _ in steps)


FORMS = {
    "plain": (run_once, compute_in_loop),
    "loop outside": (run_steps, compute_step),
    "state as an argument": (run_with_state, compute_stateless),
    "loop in the neurons": (run_once, compute_by_layer),
    "einsum": (run_once, compute_einsum),
    "scaled spikes": (run_once, partial(compute_in_loop, factor=0.5)),
    "folded time": (lambda net, x: net(x.flatten(0, 1)).view(STEPS, EXAMPLES, -1).sum(0), compute_folded),
    "loop in a subclass": (run_once, compute_by_layer, build_library_neurons),
    "reset inside": (lambda net, x: sum(net(frame, step == 0) for step, frame in enumerate(x)), compute_step),
    "stacked state": (run_steps, compute_stacked),
    "scaled by channel": (run_once, partial(compute_in_loop, factor=FACTORS)),
    "scaled input": (run_once, partial(compute_in_loop, input_factor=0.5)),
}


@cache
def measure(form, trains):
    run, *parts = FORMS[form]
    net = Network(*parts)
    optimizer = torch.optim.SGD(net.parameters(), lr=0)
    with neurofed.meter(net) as meter, torch.set_grad_enabled(trains):
        for x in BATCHES:
            with meter.batch(examples=EXAMPLES, steps=STEPS):
                scores = run(net, x)
                if trains:
                    scores.square().mean().backward()
                    optimizer.step()
    return meter, scores.detach()


def list_steps(trace):
    return [shape.steps for shape in trace.geometry.values()]


@pytest.mark.parametrize("trains", [False, True], ids=["prediction", "training"])
@pytest.mark.parametrize("form", FORMS)
def test_each_form_costs_what_the_plain_one_costs(form, trains):
    (meter, scores), (plain, expected) = measure(form, trains), measure("plain", trains)
    ratio = meter.energy_j / plain.energy_j
    assert torch.equal(scores, expected)
    assert ratio == pytest.approx(1, abs=0.001)
    assert (meter.examples, meter.trace.steps, list_steps(meter.trace)) == (24, 3, [STEPS, STEPS])
    assert (meter.spike_rates, meter.operation_energy) == (plain.spike_rates, plain.operation_energy)
    assert meter.notes == ["the cost includes 100 % of the module's synaptic operations (counted)"]


def train_in_windows(net, optimizer, window, untrained_windows=0):
    for number, frames in enumerate(BATCHES[0].split(window)):
        with torch.set_grad_enabled(number >= untrained_windows):
            loss = sum(map(net, frames)).sum()
        if loss.requires_grad:
            loss.backward()
            optimizer.step()
        net.state = net.state.detach()
    return {"loss": 0.0}


@pytest.mark.parametrize(("window", "untrained", "updates"), [(1, 0, 6), (4, 0, 2), (2, 1, 2)])
def test_online_and_truncated_training_are_one_batch(window, untrained, updates):
    net = Network(compute_step)
    with neurofed.meter(net) as meter, meter.batch(examples=EXAMPLES, steps=STEPS):
        train_in_windows(net, torch.optim.SGD(net.parameters(), lr=0), window, untrained)
    assert (meter.examples, meter.trace.steps, list_steps(meter.trace)) == (EXAMPLES, 1, [STEPS, STEPS])
    assert (meter.prediction, len(meter.notes)) == (None, 1)
    assert meter.trace.count("out", Engine.UPDATE).dense_ops == updates * 1280
    assert meter.operation_energy.dense_multiply_adds == 784 * 128 + 1280


def test_accumulated_gradients_are_one_batch():
    net = Network(compute_in_loop)
    with neurofed.meter(net) as meter, meter.batch(examples=EXAMPLES, steps=STEPS):
        for part in BATCHES[0].split(2, dim=1):
            net(part).sum().backward()
    assert (meter.examples, list_steps(meter.trace)) == (EXAMPLES, [STEPS, STEPS])
    assert meter.operation_energy.dense_multiply_adds == 784 * 128 + 1280
    assert "do not fit" not in str(meter)


@pytest.mark.slow
def test_federate_declares_its_batches():
    examples = BATCHES[0].transpose(0, 1)
    adapted = adapt_module(
        Network(compute_by_layer, build_library_neurons), examples, layout="time-first", keep_forward="it is metered"
    )
    with adapted.network.recording(trace := Trace()):
        adapted.network(adapted.arrange(examples))
    assert list_steps(trace) == [STEPS, STEPS]


def test_an_own_step_can_be_declared():
    net = Network(compute_step)
    optimizer = torch.optim.SGD(net.parameters(), lr=0)
    group = CoreGroup(net, Chip.load("core20_28nm"), precision="fp32")
    step = group.run_own_step(partial(train_in_windows, net, optimizer, 1), optimizer, EXAMPLES, STEPS)
    assert (step.trace.samples, list_steps(step.trace)) == (EXAMPLES, [STEPS, STEPS])


@pytest.mark.parametrize(("batch_size", "guessed"), [(0, "batches, examples"), (EXAMPLES, "batches")])
def test_a_guess_is_named(batch_size, guessed):
    net = Network(compute_in_loop).eval()
    with neurofed.meter(net, batch_size=batch_size) as meter:
        net(BATCHES[0])
    assert f"{guessed} and time steps are guessed: declare each batch with `with meter.batch(" in str(meter)
    assert "also after `eval()`" in str(meter)


@pytest.mark.parametrize(("examples", "steps"), [(32, STEPS), (EXAMPLES, 3), (STEPS, EXAMPLES)])
def test_a_declaration_that_does_not_fit_is_named(examples, steps):
    net = Network(compute_in_loop)
    with neurofed.meter(net) as meter, meter.batch(examples=examples, steps=steps):
        net(BATCHES[0])
    assert "1 of the batches do not fit" in str(meter)


def test_wrong_declarations_are_refused():
    meter = neurofed.meter(nn.Linear(2, 2))
    with pytest.raises(ConfigError, match="does not count"), meter.batch(examples=1, steps=1):
        pass
    with meter, meter.batch(examples=1, steps=1):
        for steps, message in ((0, "got 0"), (2.0, "got 2.0"), (True, "got True"), (1, "already declared")):
            with pytest.raises(ConfigError, match=message), meter.batch(examples=1, steps=steps):
                pass
        with pytest.raises(ConfigError, match="not complete"):
            str(meter)
    assert (meter.examples, meter.per_example, meter.operation_energy) == (0, None, None)
