"""A network of drawn layers, neurons, loop and output trains as its plain loop does, and is counted whole."""

import copy
import random
from itertools import pairwise

import pytest
import torch
import torch.nn.functional as F
from support.common import need
from support.near_copies import nudge
from support.own_networks import (
    CLASSES,
    BinaryLinear,
    BorrowedWeight,
    Cell,
    Integer,
    count_flop_operations,
    count_forward_operations,
)
from torch import nn

import neurofed
from neurofed.errors import ConfigError

EXAMPLES, FEATURES, RATE = 8, 12, 0.1


def build_leaky(**options):
    return need("snntorch", "interop").Leaky(0.9, 0.5, init_hidden=True, **options)


def build_node(name):
    return getattr(need("spikingjelly.activation_based.neuron", "interop"), name)(v_threshold=0.3)


SYNAPSES = [
    nn.Linear,
    BinaryLinear,
    BorrowedWeight,
    lambda inputs, outputs: nn.Sequential(nn.Unflatten(1, (1, -1)), nn.Conv1d(1, outputs, inputs), nn.Flatten()),
    lambda inputs, outputs: nn.Sequential(nn.Linear(inputs, outputs), nn.BatchNorm1d(outputs)),
]
OWN_NEURONS = [Cell, Integer]
LIBRARY_NEURONS = [
    build_leaky,
    lambda: build_leaky(learn_beta=True),
    lambda: build_node("LIFNode"),
    lambda: build_node("ParametricLIFNode"),
]
OUTPUTS = {
    "time first": torch.stack,
    "batch first": lambda steps: torch.stack(steps, 1),
    "time last": lambda steps: torch.stack(steps, 2),
    "sum": sum,
}


class Looping(nn.Module):
    def __init__(self, body, axis, output):
        super().__init__()
        self.body, self.axis, self.output = body, axis, output

    def forward(self, x):
        return OUTPUTS[self.output]([self.body(frame) for frame in x.unbind(self.axis)])


class Drawn:
    def __init__(self, seed, neurons):
        rng = random.Random(seed)
        torch.manual_seed(seed)
        widths, layers = [FEATURES, *rng.sample([9, 10, 16], rng.randint(1, 2)), CLASSES], []
        for inputs, outputs in pairwise(widths):
            layers += [rng.choice(SYNAPSES)(inputs, outputs), rng.choice(neurons)()]
        self.ends_in_spikes = rng.random() < 0.5
        self.neurons = sum(widths[1:] if self.ends_in_spikes else widths[1:-1])
        self.loop, self.output = rng.choice(["outside", "time first", "batch first"]), rng.choice(list(OUTPUTS))
        body = nn.Sequential(*(layers if self.ends_in_spikes else layers[:-1]))
        self.module = body if self.loop == "outside" else Looping(body, int(self.loop == "batch first"), self.output)
        self.steps = rng.choice([3, CLASSES])  # as many as classes, so that no size tells the axis
        self.inputs, self.targets = 3 * torch.rand(EXAMPLES, self.steps, FEATURES), torch.arange(EXAMPLES) % CLASSES

    def compute_scores(self, module):
        """The author's loop: spike counts, or the mean of other outputs."""
        for part in module.modules():
            getattr(part, "reset_mem" if hasattr(part, "reset_mem") else "reset", lambda: None)()
        x = self.inputs if self.loop == "batch first" else self.inputs.transpose(0, 1)
        if self.loop == "outside":
            total = sum(module(frame) for frame in x)
        elif self.output == "sum":
            return module(x)
        else:
            total = module(x).sum(list(OUTPUTS).index(self.output))
        return total if self.ends_in_spikes else total / self.steps

    def train(self, module):
        optimizer = torch.optim.SGD(module.parameters(), RATE)
        F.cross_entropy(self.compute_scores(module), self.targets).backward()
        optimizer.step()
        return module


def check_meter(drawn):
    plain, metered = drawn.train(copy.deepcopy(drawn.module)), copy.deepcopy(drawn.module)
    with neurofed.meter(metered) as meter:
        drawn.train(metered)
    assert all(map(torch.equal, plain.parameters(), metered.parameters()))
    assert count_forward_operations(meter.trace) == count_flop_operations(drawn.compute_scores, plain)
    updates = sum(count.writes["spikes"].elements for _, _, count in meter.trace if "spikes" in count.writes)
    assert (updates, meter.examples, meter.uncounted_layers) == (EXAMPLES * drawn.steps * drawn.neurons, EXAMPLES, [])
    return plain, meter


@pytest.mark.parametrize("seed", range(20))
def test_the_meter_counts_as_the_flop_counter(seed) -> None:
    check_meter(Drawn(seed, OWN_NEURONS))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(100, 124))
def test_federate_trains_as_the_plain_loop_or_refuses(seed, tmp_path) -> None:
    drawn = Drawn(seed, OWN_NEURONS + LIBRARY_NEURONS)
    plain, meter = check_meter(drawn)
    data = drawn.inputs, drawn.targets
    options = {"optimizer": "sgd", "lr": RATE, "momentum": 0, "precision": "fp32", "batch_size": EXAMPLES}
    options |= {"rounds": 1, "progress": False, "out": tmp_path}
    try:
        run = neurofed.federate(drawn.module, [data], nudge(data), **options)
    except ConfigError as error:
        assert "layout=" in str(error)  # noqa: PT017 (only a refusal with this remedy may happen)
        layout = "step" if drawn.loop == "outside" else drawn.loop.replace(" ", "-")
        run = neurofed.federate(drawn.module, [data], nudge(data), layout=layout, **options)
    for ours, theirs in zip(run.load_into(drawn.module).parameters(), plain.parameters(), strict=True):
        torch.testing.assert_close(ours, theirs, atol=2e-5, rtol=1e-4)
    assert run.report["final"]["energy_j"] == pytest.approx(meter.energy_j, rel=0.05)
    assert run.report["final"]["spike_rate"] == pytest.approx(meter.spike_rate, rel=0.01)
