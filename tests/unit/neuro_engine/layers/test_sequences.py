"""State between calls, sequences of different lengths, and recorded membranes."""

import copy

import pytest
import torch
from support.interoperability.gradients import CASES, build_network

from neuro_engine import layers
from neuro_engine.layers import Masked, keep_state, pad_sequences, record_membranes
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF, alif, fire, synaptic
from neuro_engine.trace import Engine, Trace

X = 3 * torch.rand(7, 3, 2, 6, 6, generator=torch.Generator().manual_seed(0))
LENGTHS = (7, 2, 4)


def mixed(norm: str = "weight", *, mean: bool = False) -> dict[str, torch.nn.Module]:
    torch.manual_seed(0)
    return {
        "conv": layers.SpikingConv2d(2, 4, 3, norm=norm, neuron=LIF(0.9)),
        "pool": layers.RateMaxPool2d(2),
        "flatten": layers.Flatten(),
        "delay": layers.Delay(torch.arange(16) % 3),
        "recurrent": layers.SpikingRecurrent(16, 12, neuron=alif(threshold=0.3)),
        "filter": layers.SynapseFilter(2.0),
        "linear": layers.SpikingLinear(12, 12, neuron=synaptic(0.5, 0.8, 0.4)),
        "readout": layers.Readout(12, 5, mean=mean),
    }


@pytest.mark.slow
@pytest.mark.parametrize("precision", ["fp32", "fp16"])
@pytest.mark.parametrize("name", [name for name in CASES if name != "ParallelNeurons"])
def test_one_step_at_a_time_gives_the_spikes_of_all_at_once(name: str, precision: str) -> None:
    network, x = build_network(name, precision, 8)
    with keep_state(network):
        steps = [network(frame) for frame in x.split(1)]
    assert torch.equal(torch.cat(steps), network(x))


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
def test_pieces_have_the_outputs_gradients_and_operations_of_the_whole(size: int) -> None:
    network = SpikingNetwork(mixed())
    with network.recording(whole := Trace()):
        expected = network(X)
    with keep_state(network), network.recording(pieces := Trace()):
        got = torch.cat([network(piece) for piece in X.split(size)])
    torch.testing.assert_close(*((y, *torch.autograd.grad(y.mean(), network.parameters())) for y in (got, expected)))
    for layer in whole.layers:
        a, b = (trace.count(layer, Engine.FP) for trace in (whole, pieces))
        assert a.executed_ops == b.executed_ops > 0
        assert a.neuron_updates == b.neuron_updates


def test_a_state_can_be_detached_continued_and_reset() -> None:
    network = SpikingNetwork(mixed())
    expected = network(X)
    with keep_state(network) as state:
        network(X[:3]).sum().backward()
    state.detach()
    with keep_state(network, state):
        rest = network(X[3:])
        rest.sum().backward()
        torch.testing.assert_close(rest, expected[3:])
        with pytest.raises(ValueError, match=r"expected a batch of 3 .* got 1: call reset"):
            network(X[:, :1])
        state.reset()
        torch.testing.assert_close(network(X[:, :1]), expected[:, :1])


def test_neurons_that_see_later_steps_keep_no_state() -> None:
    network, x = build_network("ParallelNeurons")
    with keep_state(network), pytest.raises(ValueError, match="use sliding=True"):
        network(x)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["", "mean", "sum", "max", "last"])
def test_a_masked_batch_equals_its_sequences_alone(how: str) -> None:
    parts = mixed(mean=not how) | ({"time": layers.OverTime(how)} if how else {})
    block, sequences = Masked(parts), [X[:length, n] for n, length in enumerate(LENGTHS)]
    got, expected = block(pad_sequences(sequences)), torch.cat([layers.Chain(parts)(x[:, None]) for x in sequences])
    torch.testing.assert_close(*((y, *torch.autograd.grad(y.mean(), block.parameters())) for y in (got, expected)))
    assert torch.equal(block(X, torch.tensor(LENGTHS)), got)


def test_padding_changes_neither_statistics_nor_executed_operations() -> None:
    first = SpikingNetwork({"masked": Masked(mixed("batch", mean=True))})
    found = []
    for network, x in ((first, X), (copy.deepcopy(first), torch.cat([X, X * torch.nan]))):
        with network.recording(trace := Trace()):
            y = network(x)
        ops = [trace.count(f"masked.{name}", Engine.FP).executed_ops for name in ("conv", "readout")]
        found.append((y, network.state_dict(), ops))
    torch.testing.assert_close(*found)


def test_wrong_lengths_are_refused() -> None:
    for lengths in ([1, 2], [0, 1, 2], [1, 2, 8]):
        with pytest.raises(ValueError, match="expected 3 lengths from 1 to 7"):
            Masked(mixed())(X, torch.tensor(lengths))
    with pytest.raises(ValueError, match="contains NaN before its end"):
        Masked(mixed())(torch.cat([X * torch.nan, X]))


def test_membranes_are_recorded_and_differentiable() -> None:
    network = SpikingNetwork(mixed())
    conv, expected = network.layers["conv"], network(X)
    with record_membranes(network, ["conv", "readout"]) as membranes:
        network(X)
    torch.testing.assert_close(membranes, {"conv": fire(conv.current(X).detach(), conv.neuron)[1], "readout": expected})
    assert torch.autograd.grad(membranes["conv"].sum(), conv.weight)[0].any()
    with pytest.raises(ValueError, match=r"no layers named \['pool'\]"), record_membranes(network, ["pool"]):
        network(X)


@pytest.mark.parametrize("precision", ["fp32", "fp16"])
def test_the_kernels_record_the_membranes_of_torch(precision: str) -> None:
    network = SpikingNetwork(mixed())
    network.set_precision(precision)
    with record_membranes(network) as of_torch:
        network(X)
    with torch.no_grad(), keep_state(network), record_membranes(network) as of_kernels:
        network(X)
    torch.testing.assert_close(of_kernels, of_torch)


@pytest.mark.parametrize("name", ["SpikingConv1d", "ParallelNeurons", "AlphaNeurons", "Loop"])
def test_neurons_fire_where_their_recorded_membrane_reaches_the_threshold(name: str) -> None:
    network, x = build_network(name, batch=4)
    ((key, layer),) = network.engine_layers()
    with record_membranes(network) as membranes:
        assert torch.equal(network(x).bool(), membranes[key] >= layer.neuron.threshold)
