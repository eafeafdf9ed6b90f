"""Attention, gated and parallel neurons, loops, Conv1d: gradients against float64, counts, and cost."""

import pytest
import torch
import torch.nn.functional as F
from support.device import pretend
from support.interoperability.gradients import BATCH, BLOCKS, CASES, LIMITS, build_network, measure_errors

from neuro_engine import layers
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import sigmoid
from neuro_engine.trace import Engine, TensorClass, Trace


def traced(network: SpikingNetwork, x: torch.Tensor) -> tuple[torch.Tensor, Trace]:
    with network.recording(trace := Trace()):
        y = network(x.requires_grad_())
        y.sum().backward()
    return y.detach(), trace


@pytest.mark.slow
@pytest.mark.parametrize("precision", LIMITS)
@pytest.mark.parametrize("name", CASES)
def test_outputs_and_gradients_are_those_of_autograd(name: str, precision: str) -> None:
    found = measure_errors(name, precision, rounded=name in BLOCKS)
    assert found["samples"] >= BATCH / 16
    assert found["output_error"] <= (LIMITS[precision] if name in ("MatMul", "Membranes") else 0)
    assert found["gradient_error"] <= LIMITS[precision]


@pytest.mark.parametrize("name", CASES)
def test_each_layer_has_a_cost(name: str) -> None:
    network, x = build_network(name, batch=4)
    group, optimizer = CoreGroup(network, Chip.load("core20_28nm")), torch.optim.SGD([x, *network.parameters()])
    cost = group.compute_cost(group.train_step(x.requires_grad_(), x, lambda y, _: y.float().mean(), optimizer).trace)
    for layer, _ in network.engine_layers():
        assert min(cost.layers[layer, engine].energy_j for engine in (Engine.FP, Engine.BP)) > 0
    updated = sum(part.dense_ops for (_, engine), part in cost.layers.items() if engine is Engine.UPDATE)
    assert updated == sum(p.numel() for p in network.parameters())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["SpikingSelfAttention", "SpikingGRU", "ParallelNeurons, sliding", "Loop"])
def test_another_device_counts_the_same(name: str) -> None:
    expected = traced(*build_network(name, batch=2))[1]
    network, x = build_network(name, batch=2)
    with pretend() as device:
        assert list(traced(network.to(device), x.to(device))[1]) == list(expected)


@pytest.mark.filterwarnings("ignore:Using padding='same'")
@pytest.mark.parametrize("crossover", ["0", "1"])
@pytest.mark.parametrize("window", [{}, {"stride": 2}, {"stride": 2, "padding": 3}, {"padding": "same", "dilation": 3}])
def test_conv1d_counts_no_padding_and_no_zeros(window, crossover: str, monkeypatch) -> None:
    monkeypatch.setenv("NEUROFED_CROSSOVER", crossover)
    torch.manual_seed(0)
    layer = layers.SpikingConv1d(3, 5, 4, norm="none", **window)
    trace = layer.trace = Trace()
    x = (torch.rand(1, 6, 3, 17) < 0.3).float().requires_grad_()
    got, expected = layer.current(x)[0], F.conv1d(x[0], layer.weight[:, :, 0], **window)
    grad = torch.randn_like(got).relu()
    torch.testing.assert_close(*((y, *torch.autograd.grad(y, (x, layer.weight), grad)) for y in (got, expected)))
    active, inside = (F.conv1d(of[0], torch.ones(5, 3, 4), **window) for of in (x, torch.ones_like(x)))
    for engine, ops in {Engine.FP: active, Engine.BP: inside * grad.sign(), Engine.WG: active * grad.sign()}.items():
        assert trace.count(layer.name, engine).executed_ops == ops.sum()


@pytest.mark.parametrize(("name", "gates"), [("SpikingLSTM", 24), ("SpikingGRU", 18)])
def test_gates_are_counted_as_neurons(name: str, gates: int) -> None:
    network, x = build_network(name, batch=5)
    y, trace = traced(network, x)
    fed, back = (trace.count(layer, Engine.FP) for layer in ("layer", "layer.recurrent"))
    assert (fed.executed_ops, fed.neuron_updates) == (gates * x.count_nonzero(), 4 * 5 * gates)
    assert list(back.step_ops) == [0, *(gates * y[:-1].sum((1, 2))).tolist()]
    assert back.reads[TensorClass.WEIGHTS].elements == gates * 6


@pytest.mark.parametrize(("name", "uses"), [("ParallelNeurons", [4] * 4), ("ParallelNeurons, sliding", [3, 3, 2, 1])])
def test_parallel_neurons_count_their_sum_over_time(name: str, uses: list[int]) -> None:
    network, x = build_network(name, batch=5)
    y, trace = traced(network, x)
    assert trace.count("layer", Engine.FP).executed_ops == x.count_nonzero((1, 2)) @ torch.tensor(uses)
    assert trace.spike_rate("layer") == pytest.approx(float(y.mean()))


def test_a_loop_counts_its_weights_once_and_each_step_in_its_place() -> None:
    torch.manual_seed(0)
    parts = {"back": layers.Current(layers.SpikingLinear(6, 6)), "neurons": layers.Neurons()}
    loop = layers.Loop(parts, {"back": ["neurons"], "neurons": ["", "back"]})
    y, trace = traced(SpikingNetwork({"loop": loop}), 2 * torch.rand(5, 3, 6))
    count = trace.count("loop.layers.back.layer", Engine.FP)
    assert list(count.step_ops) == [0, *(6 * y[:-1].sum((1, 2))).tolist()]
    assert (count.reads[TensorClass.WEIGHTS].elements, count.multiplies) == (36, False)


def test_several_spikes_are_values() -> None:
    neurons = layers.Neurons(LIF(1.0, reset="soft", max_spikes=3))
    network = SpikingNetwork({"neurons": neurons, "readout": layers.Readout(1, 1)})
    x = torch.tensor([2.5, 0.25, 5.0, 0.0]).view(4, 1, 1)
    assert neurons(x).flatten().tolist() == [2, 0, 3, 2]
    _, trace = traced(network, x)
    written = trace.count("neurons", Engine.FP).writes[TensorClass.SPIKES]
    assert written == trace.count("readout", Engine.FP).reads[TensorClass.INPUT]
    with pytest.raises(ValueError, match="needs reset='soft'"):
        LIF(max_spikes=2)


def test_the_kernels_sigmoid_is_exact_far_from_the_threshold() -> None:
    x = torch.linspace(-30, 30, 4001).view(1, 1, -1).requires_grad_()
    layers.Neurons(LIF(threshold=0.0), sigmoid())(x).sum().backward()
    torch.testing.assert_close(x.grad.double(), sigmoid().derivative(x.detach().double()), rtol=1e-6, atol=1e-37)
