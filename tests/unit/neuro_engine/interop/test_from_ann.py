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


@pytest.mark.slow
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


class Branches(nn.Module):
    """Groups, a transposed convolution, a shared layer, a concatenation, and sequences."""

    def __init__(self) -> None:
        super().__init__()
        self.conv, self.grouped = nn.Conv2d(2, 4, 3, bias=False), nn.Conv2d(4, 4, 3, padding=1, groups=2)
        self.up, self.line = nn.ConvTranspose2d(4, 3, 1), nn.Conv1d(7, 5, 3)
        self.fc = nn.Linear(5, 4)

    def forward(self, x):
        x = self.conv(x.relu()).relu()
        y = self.grouped(self.grouped(x).relu()).relu()
        x = self.line(torch.cat([self.up(y), x], 1).relu().flatten(2)).relu()
        return self.fc(x.mean(2))


def _error(network, module, steps):
    expected = module.eval()(X)
    return ((network(direct(X, steps)) - expected).norm() / expected.norm()).item()


@pytest.mark.slow
@pytest.mark.parametrize("make", [chain, Shortcut, Branches, lambda: chain()[:-1]])
def test_thresholds_by_channel_approach_the_network(make) -> None:
    torch.manual_seed(0)
    module = make()
    module(X)
    assert _error(from_ann(module, X, steps=128), module, 128) < 0.02
    assert _error(from_ann(module, X, steps=1, max_spikes=255), module, 1) < 0.01


@pytest.mark.parametrize(("steps", "max_spikes"), [(8, 1), (1, 7)])
def test_a_weak_channel_keeps_its_own_threshold(steps, max_spikes) -> None:
    torch.manual_seed(0)
    module = nn.Sequential(nn.Conv2d(2, 4, 1), nn.ReLU(), nn.Conv2d(4, 3, 1, bias=False))
    with torch.no_grad():  # the same function
        for tensor, factor in ((module[0].weight[1:], 0.1), (module[0].bias[1:], 0.1), (module[2].weight[:, 1:], 10)):
            tensor.mul_(factor)
    by_layer, by_channel = (from_ann(module, X, max_spikes=max_spikes, steps=known) for known in (None, steps))
    assert _error(by_channel, module, steps) < _error(by_layer, module, steps) / 3


def test_the_bias_corrects_the_mean_output_of_each_channel() -> None:
    torch.manual_seed(0)
    module = nn.Sequential(nn.Conv2d(2, 4, 1), nn.ReLU())
    got = from_ann(module, X, steps=2)(direct(X, 2))
    torch.testing.assert_close(got.mean((0, 2, 3)), module(X).mean((0, 2, 3)), rtol=0.02, atol=0)


@pytest.mark.slow
def test_thresholds_by_channel_need_no_more_layers_in_a_chain() -> None:
    by_layer, by_channel = (from_ann(chain(), X, steps=steps) for steps in (None, 4))
    assert list(map(type, by_channel.layers.values())) == list(map(type, by_layer.layers.values()))


@pytest.mark.slow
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
        (lambda: from_ann(chain().append(nn.Tanh()), X, steps=4), "^tanh: cannot convert tanh to firing rates"),
        (lambda: from_ann(chain(), X, steps=0), "expected at least one time step"),
        (lambda: from_ann(chain(), X, steps=4, percentile=90), "remove percentile=90"),
    ],
)
def test_what_has_no_firing_rate_is_refused(call, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        call()
