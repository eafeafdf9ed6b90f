"""A synapse and neurons as two layers, and layers that are connected as a graph."""

import pytest
import torch

from neuro_engine.chip import Chip, stream_activations
from neuro_engine.cost import cost
from neuro_engine.layers import (
    Complement,
    Concatenate,
    Current,
    Graph,
    Multiply,
    Neurons,
    OverTime,
    SpikingConv2d,
    SpikingLinear,
)
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import atan
from neuro_engine.trace import Engine, TensorClass, TensorCount, Trace


def spikes(*shape: int) -> torch.Tensor:
    return (torch.rand(shape, generator=torch.Generator().manual_seed(1)) < 0.4).float()


def layers(kind: str, neuron: LIF):
    """A whole layer, and its halves with the same weights."""
    torch.manual_seed(2)
    make = {
        "linear": lambda: SpikingLinear(12, 7, norm="none", neuron=neuron, surrogate=atan()),
        "convolution": lambda: SpikingConv2d(3, 4, 3, padding=1, norm="batch", neuron=neuron, surrogate=atan()),
    }[kind]
    whole, half = make(), make()
    half.load_state_dict(whole.state_dict())
    return whole, {"current": Current(half), "neurons": Neurons(neuron, atan())}


def traced(network: SpikingNetwork, x: torch.Tensor) -> Trace:
    trace = Trace()
    with network.recording(trace):
        network(x).float().sum().backward()
    trace.steps, trace.samples = 1, x.shape[1]
    return trace


@pytest.mark.parametrize(
    "neuron",
    [LIF(0.8, threshold=0.3), LIF(0.8, threshold=0.3, reset="soft", detach_reset=False), LIF(0.7, learn_leak=True)],
)
@pytest.mark.parametrize(("kind", "shape"), [("linear", (6, 3, 12)), ("convolution", (6, 3, 3, 5, 5))])
def test_two_halves_are_a_layer(kind: str, shape: tuple[int, ...], neuron: LIF) -> None:
    whole, halves = layers(kind, neuron)
    network, x = SpikingNetwork(halves).double(), spikes(*shape).double()
    outputs, gradients = [], []
    for module in (whole.double(), network):
        fed = x.clone().requires_grad_()
        y = module(fed)
        (y * torch.linspace(-1, 2, y.numel()).view_as(y)).sum().backward()
        outputs.append(y)
        own = {
            name.removeprefix("layers.current.layer.").split("neurons.")[-1]: p for name, p in module.named_parameters()
        }
        gradients.append({"input": fed.grad, **{name: p.grad for name, p in own.items()}})
    assert 0 < outputs[0].mean() < 1
    assert torch.equal(*outputs)
    torch.testing.assert_close(*gradients, rtol=1e-10, atol=1e-12)


def test_the_current_between_the_halves_is_counted() -> None:
    neuron = LIF(0.8, threshold=0.3)
    whole, halves = layers("linear", neuron)
    x = spikes(6, 3, 12).requires_grad_()
    one, two = traced(SpikingNetwork({"whole": whole}), x), traced(SpikingNetwork(halves), x)
    moved = {TensorClass.CURRENT: TensorCount(6 * 3 * 7, 6 * 3 * 7, 6 * 3 * 7 * 2)}
    for engine in (Engine.FP, Engine.BP, Engine.WG):
        a, synapse, neurons = one.count("whole", engine), *(two.count(n, engine) for n in ("current.layer", "neurons"))
        assert a.executed_ops == synapse.executed_ops
        assert a.neuron_updates == neurons.neuron_updates
        assert (synapse.neuron_updates, neurons.executed_ops) == (0, 0)
        if engine is not Engine.WG:
            read, written = (neurons, synapse) if engine is Engine.FP else (synapse, neurons)
            assert read.reads[TensorClass.CURRENT] == written.writes[TensorClass.CURRENT] == moved[TensorClass.CURRENT]
    assert one.spike_rate("whole") == two.spike_rate("neurons")
    chip = Chip.load("core20_28nm")
    assert TensorClass.CURRENT not in cost(two, chip).dram_bytes
    a, b = cost(one, stream_activations(chip)), cost(two, stream_activations(chip))
    assert b.dram_bytes[TensorClass.CURRENT] == 4 * 6 * 3 * 7 * 2
    assert b.energy_j > a.energy_j


def test_a_current_that_is_the_same_at_all_steps_is_counted_once() -> None:
    _, halves = layers("linear", LIF(0.8, threshold=0.3))
    trace = traced(SpikingNetwork(halves), spikes(1, 3, 12).expand(6, 3, 12))
    for name, side in (("current.layer", "writes"), ("neurons", "reads")):
        assert getattr(trace.count(name, Engine.FP), side)[TensorClass.CURRENT].elements == 3 * 7


def test_halves_in_half_precision() -> None:
    _, halves = layers("convolution", LIF(0.8, threshold=0.3))
    network = SpikingNetwork(halves)
    network.set_precision("fp16")
    y = network(spikes(6, 3, 3, 5, 5))
    assert y.dtype == torch.float16
    assert 0 < y.float().mean() < 1
    y.float().sum().backward()
    assert all(torch.isfinite(p.grad).all() for p in network.parameters())


def test_neurons_refuse_an_input_without_time() -> None:
    with pytest.raises(ValueError, match=r"Neurons: expected an input \(T, B, \.\.\.\) .*, got \(3, 4\)"):
        Neurons()(torch.zeros(3, 4))


def test_a_graph_joins_outputs() -> None:
    a, b = spikes(2, 1, 8).split(4, dim=2)
    parts = {"a": _Part(0, 4), "b": _Part(4, 8), "not": Complement(), "and": Multiply(), "both": Concatenate()}
    sources = {"a": [""], "b": [""], "not": ["a"], "and": ["not", "b"], "both": ["and", "a"]}
    graph = Graph(parts, sources)
    assert torch.equal(graph(spikes(2, 1, 8)), torch.cat([(1 - a) * b, a], 2))
    assert not graph.follow(False)
    assert graph.follow(True)


class _Part(torch.nn.Module):
    def __init__(self, begin: int, end: int) -> None:
        super().__init__()
        self.begin, self.end = begin, end

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x[..., self.begin : self.end]

    def follow(self, values: bool) -> bool:
        return values


@pytest.mark.parametrize(
    ("how", "wanted", "values"), [("mean", [0.5, 1.0], True), ("sum", [2.0, 4.0], True), ("last", [0.0, 1.0], False)]
)
def test_steps_are_reduced(how, wanted: list[float], values: bool) -> None:
    x = torch.tensor([[1.0, 1.0], [1.0, 1.0], [0.0, 1.0], [0.0, 1.0]]).unsqueeze(1)
    assert OverTime(how)(x).tolist() == [wanted]
    assert OverTime(how)(x.half()).tolist() == [wanted]
    assert OverTime(how).follow(False) is values


def test_an_unknown_reduction_is_refused() -> None:
    with pytest.raises(ValueError, match=r"unknown how='median'; use one of .*'mean'"):
        OverTime("median")
