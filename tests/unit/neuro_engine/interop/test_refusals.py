"""A module that keeps its own forward method gets one sentence, with a line of its source and what to write instead."""

import re

import pytest
import torch
import torch.nn.functional as F
from support.common import need
from torch import nn

from neuro_engine.interop.adapter import adapt_module

snn = need("snntorch", "interop")
pytestmark = pytest.mark.slow
STEPS, WIDTH = 4, 6


class Net(nn.Module):
    """`step` computes a time step's output, and `finish` the scores from the outputs of all steps."""

    def __init__(self, step=None, finish=None, **layers):
        super().__init__()
        self.step, self.finish = step or plain_step, finish or (lambda outputs: torch.stack(outputs).mean(0))
        self.fc, self.out, self.between = nn.Linear(WIDTH, WIDTH), nn.Linear(WIDTH, WIDTH), nn.Identity()
        self.lif = snn.Leaky(0.9, init_hidden=True)
        for name, layer in layers.items():
            setattr(self, name, layer)

    def forward(self, x):
        outputs = [self.step(self, x[:, step]) for step in range(STEPS)]
        return self.finish(outputs)


def plain_step(net, frame):
    current = net.fc(frame)
    current = net.between(current)
    spikes = net.lif(current)
    return net.out(spikes)


def without_gradient(net, frame):
    with torch.no_grad():
        spikes = net.lif(net.fc(frame))
    return net.out(spikes)


def changed(change):
    net = Net(between=nn.BatchNorm1d(WIDTH))
    change(net)
    return net


def freeze_norm(net):
    net.between.train = lambda mode=True: net.between
    net.between.training = False


def leaky(**options):
    return Net(lif=snn.Leaky(0.9, init_hidden=True, **options))


def with_current(compute):
    return Net(lambda net, x: net.out(net.lif(compute(net, net.fc(x)))))


# The module, a part of the line that the note names, and a part of its advice
CASES = {
    "an option of neurons": (lambda: leaky(reset_delay=False), "net.lif(current)", "only reset_delay=True"),
    "a surrogate": (lambda: leaky(spike_grad=snn.surrogate.triangular()), "net.lif(current)", "use atan"),
    "a learned alpha": (
        lambda: Net(lif=snn.Synaptic(0.5, 0.9, learn_alpha=True, init_hidden=True)),
        "net.lif(current)",
        "alpha.requires_grad_(False)",
    ),
    "a layer": (lambda: Net(between=nn.LayerNorm(WIDTH)), "net.between(current)", "use BatchNorm1d"),
    "an option of a norm": (lambda: Net(between=nn.BatchNorm1d(WIDTH, 1e-3)), "net.between(current)", "only eps=1e-05"),
    "a norm that never trains": (lambda: changed(freeze_norm), "net.between(current)", "let it train"),
    "a hook": (lambda: changed(lambda net: net.out.register_forward_hook(lambda *_: None)), "net.out(", "remove it"),
    "tied weights": (lambda: changed(lambda net: setattr(net.out, "weight", net.fc.weight)), "net.out(", "its own"),
    "an activation": (lambda: with_current(lambda _, x: F.gelu(x)), "F.gelu(x)", "relu, sigmoid"),
    "an operation": (lambda: with_current(lambda _, x: x.cumsum(1)), "x.cumsum(1)", "write it with sums"),
    "the batch's axis": (
        lambda: with_current(lambda _, x: x.softmax(0)),
        "x.softmax(0)",
        "use an axis of the features",
    ),
    "noise": (lambda: with_current(lambda _, x: x + torch.randn_like(x)), "randn_like", "draw them before"),
    "a decision": (lambda: with_current(lambda _, x: x if x.sum() > 0 else -x), "x.sum() > 0", "the same layers"),
    "a dropout that is off": (
        lambda: with_current(lambda _, x: F.dropout(x, 0.5, training=False)),
        "training=False",
        "training=self.training",
    ),
    "no gradient": (lambda: Net(without_gradient), "net.lif(net.fc(frame))", "requires_grad_(False)"),
    "an early step": (lambda: Net(finish=lambda outputs: outputs[1]), "return self.finish", "their sum or mean"),
    "some steps": (lambda: Net(finish=lambda steps: torch.stack(steps[1:]).sum(0)), "steps[1:]", "stack all of them"),
}


def explain(module):
    torch.manual_seed(0)
    return adapt_module(module, 3 * torch.rand(5, STEPS, WIDTH)).note


@pytest.mark.parametrize("name", CASES)
def test_the_note_names_the_line_and_what_to_write(name):
    build, code, advice = CASES[name]
    note = explain(build())
    (line,) = re.findall(r"line \d+ of test_refusals\.py: (.*)", note)
    assert code in line
    assert advice in note
    assert not re.search(r"\n|\. [A-Z]", note)


@pytest.mark.parametrize(("layer", "named"), [(nn.GELU, "'gelu' in GELU"), (lambda: nn.LayerNorm(WIDTH), "1: cannot")])
def test_a_sequential_has_no_lines_so_the_note_names_its_layer(layer, named):
    note = explain(nn.Sequential(nn.Linear(WIDTH, WIDTH), layer(), snn.Leaky(0.9, init_hidden=True)))
    assert named in note
    assert "line " not in note
