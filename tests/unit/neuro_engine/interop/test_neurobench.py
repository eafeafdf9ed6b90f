"""Our counts of synaptic operations beside those of NeuroBench, for the same network of snnTorch."""

import sys

import pytest
import torch
from support.common import need
from support.places import PEERS
from torch import nn

from neuro_engine.convert import from_snntorch
from neuro_engine.trace import Engine, Trace

snn = need("snntorch", "interop")
STEPS, SAMPLES = 5, 4


@pytest.fixture
def count_both(monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path, str(PEERS)])
    metric = need("neurobench.metrics.workload.synaptic_operations", "interop").SynapticOperations()
    wrap = need("neurobench.models", "interop").SNNTorchModel

    @torch.no_grad()
    def count(theirs: nn.Module, x: torch.Tensor):
        ours, trace = from_snntorch(theirs, analog_input=True), Trace()
        with ours.recording(trace):
            assert ours(x).any()
        model, batch = wrap(theirs), x.transpose(0, 1)
        model.register_hooks()
        found = metric(model, model(batch), (batch, None))
        counts = [trace.count(name, Engine.FP) for name, _ in ours.engine_layers()]
        return counts, {name: value * SAMPLES for name, value in found.items()}

    return count


def make_network(padding: int) -> tuple[nn.Sequential, torch.Tensor]:
    torch.manual_seed(0)
    hidden = [snn.Leaky(0.9, 0.2, init_hidden=True) for _ in range(2)]
    network = nn.Sequential(
        *(nn.Conv2d(2, 4, 3, padding=padding), hidden[0], nn.MaxPool2d(2), nn.Conv2d(4, 4, 3, 2), hidden[1]),
        *(nn.Flatten(), nn.Linear(16, 3), snn.Leaky(0.9, 0.1, init_hidden=True, output=True)),
    )
    return network, torch.randn(STEPS, SAMPLES, 2, 12, 12).relu()


@pytest.mark.slow
@pytest.mark.parametrize("padding", [0, 1])
def test_the_counts_of_an_unpruned_network_are_equal(count_both, padding: int) -> None:
    ours, theirs = count_both(*make_network(padding))
    assert sum(count.executed_ops for count in ours if count.multiplies) == theirs["Effective_MACs"] > 0
    assert sum(count.executed_ops for count in ours if not count.multiplies) == theirs["Effective_ACs"] > 0
    with_padding = padding * STEPS * SAMPLES * 2 * 4 * (36**2 - 34**2)  # our dense count includes it
    assert sum(count.dense_ops for count in ours) == theirs["Dense"] + with_padding


def test_only_neurobench_leaves_out_weights_that_are_zero(count_both) -> None:
    network, x = make_network(0)
    network[0].weight.data[:2] = 0
    ours, theirs = count_both(network, x)
    assert ours[0].executed_ops == 2 * theirs["Effective_MACs"]
