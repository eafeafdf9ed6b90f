"""ReLU networks as spiking ones: the more steps, the closer the outputs."""

import pytest
import torch
import torch.nn.functional as F
from torch import nn

from neuro_engine.chip import Chip
from neuro_engine.convert import from_ann
from neuro_engine.core_group import CoreGroup
from neuro_engine.encoding import direct
from neuro_engine.trace import Engine

X = 4 * torch.randn(8, 2, 8, 8, generator=torch.Generator().manual_seed(0))


class Shortcut(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.conv1, self.conv2 = nn.Conv2d(2, 6, 3), nn.Conv2d(6, 6, 3, padding=1)
        self.norm, self.relu, self.fc = nn.BatchNorm2d(6), nn.ReLU(inplace=True), nn.Linear(6, 4)

    def forward(self, x):
        x = self.relu(F.max_pool2d(self.conv1((x - 0.5) / 2), 2))
        y = self.norm(self.conv2(x))
        y += x
        return self.fc(F.dropout(self.relu(y), training=self.training).mean((2, 3)))


def chain() -> nn.Sequential:
    maps = nn.Conv2d(2, 6, 3), nn.BatchNorm2d(6), nn.ReLU(), nn.MaxPool2d(2)
    return nn.Sequential(*maps, nn.Flatten(), nn.Linear(54, 12), nn.ReLU(), nn.Linear(12, 4))


@pytest.mark.parametrize("make", [chain, Shortcut, lambda: chain()[:-1]])
def test_outputs_approach_those_of_the_network(make) -> None:
    torch.manual_seed(0)
    module = make()
    module(X)  # statistics for the norms

    def error(steps: int, max_spikes: int = 1) -> float:
        got = from_ann(module, X, percentile=100, max_spikes=max_spikes)(direct(X, steps))
        expected = module.eval()(X)
        return ((got - expected).norm() / expected.norm()).item()

    assert error(256) < min(0.01, error(8) / 8)
    assert error(1, 256) < 0.01


def test_hidden_layers_take_spikes_and_go_on_learning() -> None:
    torch.manual_seed(0)
    network = from_ann(chain().append(nn.LogSoftmax(1)), X).train()
    group, optimizer = CoreGroup(network, Chip.load("core20_28nm")), torch.optim.Adam(network.parameters(), 0.02)
    steps = [group.train_step(direct(X, 8), torch.arange(8) % 4, F.cross_entropy, optimizer) for _ in range(8)]
    assert steps[-1].loss < steps[0].loss
    assert [count.multiplies for _, engine, count in steps[0].trace if engine is Engine.FP] == [True, False, False]


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: from_ann(chain().append(nn.Tanh()), X), "^tanh: cannot convert tanh to firing rates"),
        (lambda: from_ann(chain().append(nn.GELU()), X), "cannot convert the operation 'gelu'"),
        (lambda: from_ann(chain()[:1], X), "the network has no ReLUs"),
        (lambda: from_ann(chain(), X * torch.nan), "the activations contain NaN or infinity"),
        (lambda: from_ann(chain(), X, percentile=0), "expected a percentile above 0"),
    ],
)
def test_what_has_no_firing_rate_is_refused(call, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        call()
