"""Converted modules export to NIR where it has their neurons, and name the layer where it has not."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from support import interoperability
from support.common import need
from support.places import PEERS
from support.user_networks.of_libraries import OF_LIBRARIES
from torch import nn

from neuro_engine.interop.adapter import adapt_module
from neuro_engine.layers import engine_layers
from neuro_engine.nir_io import from_nir, to_nir

nir, snn = need("nir", "interop"), need("snntorch", "interop")
pytestmark = pytest.mark.slow
WIDTH = 12
READER = """
import sys, torch, nir_readers
def run(name):
    file, inputs = f"{name}.nir", torch.load(f"{name}.inputs")
    if name.startswith("R"):
        return nir_readers.run_spikingjelly(file, inputs)
    return nir_readers.run_snntorch(file, inputs, subtracts=True)
torch.save({name: run(name) for name in sys.argv[1:]}, "rates")
"""


class Loop(nn.Module):
    """Layers and neurons of snnTorch, and then a layer of neurons that count. `pick` chooses spikes or a state."""

    def __init__(self, before, neurons, features=WIDTH, pick=0):
        super().__init__()
        self.before, self.neurons, self.pick = before, neurons, pick
        self.fc, self.out = nn.Linear(features, 4), snn.Leaky(0.8, threshold=0.3)

    def forward(self, x):
        state = self.neurons.reset_mem()
        state, membrane, record = state if isinstance(state, tuple) else (state,), self.out.reset_mem(), []
        for frame in x.unbind(1):
            result = self.neurons(self.before(frame), *state)
            state = result[-len(state) :]
            spikes, membrane = self.out(self.fc(result[self.pick].flatten(1)), membrane)
            record.append(spikes)
        return torch.stack(record).sum(0)


def linear(neurons, **options):
    return Loop(nn.Linear(8, WIDTH), neurons, **options), (8,)


def convolutional(neurons, *between):
    return Loop(nn.Sequential(nn.Conv2d(2, 3, 3), *between), neurons, 12 if between else 48), (2, 6, 6)


def spread(low, high, *shape):
    return torch.linspace(low, high, shape[0] if shape else WIDTH).view(shape or -1)


READ_ELSEWHERE = {
    "RLeaky": lambda: linear(snn.RLeaky(0.9, linear_features=WIDTH)),
    "RSynaptic": lambda: linear(snn.RSynaptic(0.5, 0.9, linear_features=WIDTH)),
    "learned betas": lambda: linear(snn.Leaky(spread(-0.1, 1.1), learn_beta=True)),
    "one learned beta and threshold": lambda: linear(snn.Leaky(0.7, learn_beta=True, learn_threshold=True)),
}
OTHERS = {
    "RLeaky with learned betas": lambda: linear(snn.RLeaky(spread(0.5, 1), linear_features=WIDTH, learn_beta=True)),
    "a learned beta of 0": lambda: linear(snn.Leaky(0.0, learn_beta=True)),
    "thresholds": lambda: linear(snn.Leaky(0.9, threshold=spread(0.5, 1.5))),
    "one to one": lambda: linear(snn.RLeaky(0.9, V=spread(-1, 1), all_to_all=False)),
    "recurrent convolution": lambda: convolutional(snn.RLeaky(0.9, conv2d_channels=3, kernel_size=3)),
    "betas of channels": lambda: convolutional(snn.Leaky(spread(0.2, 0.9, 3, 1, 1), learn_beta=True)),
    "mean of the current": lambda: convolutional(snn.Leaky(0.9), nn.BatchNorm2d(3), nn.AvgPool2d(2)),
}


def convert(build):
    """A module in evaluation mode, its converted network, and inputs (B, T, ...)."""
    torch.manual_seed(0)
    module, shape = build()
    inputs = 3 * torch.randn(5, 10, *shape)
    adapted = adapt_module(module, inputs)
    assert not adapted.note
    return module.eval(), adapted.network, inputs


def write_and_read(graph, folder):
    nir.write(folder / "network.nir", graph)
    return nir.read(folder / "network.nir")


@pytest.mark.parametrize("name", [*READ_ELSEWHERE, *OTHERS])
def test_a_round_trip_has_the_spikes_of_the_module(name, tmp_path):
    module, network, inputs = convert((READ_ELSEWHERE | OTHERS)[name])
    back, expected = from_nir(write_and_read(to_nir(network, inputs.shape[2:]), tmp_path)), module(inputs)
    assert expected.std(0).max() > 0
    assert torch.equal(back(inputs.transpose(0, 1)), expected)
    assert next(engine_layers(back))[1].analog_input


def with_hard_resets(graph):
    for node in graph.nodes.values():
        node.metadata = {}
    return from_nir(graph, reset="hard")


def test_other_libraries_read_the_graphs(tmp_path):
    """The importer of snnTorch 1.0 fails on loops, so SpikingJelly reads those. It can only reset to 0.

    Both need the peers' version of nir, and so a process of their own.
    """
    need("spikingjelly", "interop")
    if not PEERS.is_dir():
        need("nirtorch", "interop")
    expected = {}
    for name, build in READ_ELSEWHERE.items():
        module, network, inputs = convert(build)
        graph, steps = to_nir(network, inputs.shape[2:]), inputs.transpose(0, 1)
        nir.write(tmp_path / f"{name}.nir", graph)
        torch.save(steps, tmp_path / f"{name}.inputs")
        counts = with_hard_resets(graph)(steps) if name.startswith("R") else module(inputs)
        expected[name] = counts.detach() / len(steps)
    environment = {**os.environ, "PYTHONPATH": f"{PEERS}:{Path(interoperability.__file__).parent}"}
    subprocess.run([sys.executable, "-c", READER, *expected], cwd=tmp_path, env=environment, check=True)
    torch.testing.assert_close(torch.load(tmp_path / "rates"), expected)


@pytest.mark.parametrize("network", OF_LIBRARIES, ids=lambda network: network.name)
@torch.no_grad()
def test_users_networks_have_the_same_scores_after_a_round_trip(network):
    need(network.library, "interop")
    torch.manual_seed(0)
    module, (inputs, _) = network.build(), network.draw(3, max_steps=4)
    for weight in (parameter for parameter in module.parameters() if parameter.dim() > 1):
        weight.mul_(8)  # so that it fires within these steps
    with torch.enable_grad():
        adapted = adapt_module(module, inputs)
    x, converted = adapted.arrange(inputs), adapted.network.eval()
    expected = converted(x)
    assert expected.any()
    torch.testing.assert_close(from_nir(to_nir(converted, x.shape[2:]))(x), expected, atol=1e-4, rtol=1e-4)


@pytest.mark.parametrize(
    ("build", "message"),
    [
        (lambda: linear(snn.Alpha(0.9, 0.8)), "^neurons: NIR has no neuron like AlphaNeurons"),
        (lambda: linear(snn.Leaky(0.9), pick=1), "^neurons_mem: NIR has no neuron that fires and returns its membrane"),
        (lambda: convolutional(snn.Leaky(0.9), nn.MaxPool2d(2)), "^before_0: .* MaxPool2d, .* use an average pool"),
        (lambda: convolutional(snn.Leaky(0.9), nn.AvgPool2d(2), nn.BatchNorm2d(3)), "^before_2: NIR has no batch norm"),
    ],
)
def test_what_nir_lacks_is_named(build, message):
    _, network, inputs = convert(build)
    with pytest.raises(ValueError, match=message):
        to_nir(network, inputs.shape[2:])
