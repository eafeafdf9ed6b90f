"""Networks to NIR and back: the same outputs, and NIR's own equations."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from support.common import need
from torch import Tensor, nn

from neuro_engine.cost.networks.nir_shapes import shape_from_nir
from neuro_engine.layers import (
    AvgPool2d,
    Concatenate,
    Current,
    Delay,
    Dropout,
    Flatten,
    GlobalAvgPool2d,
    Graph,
    MaxPool2d,
    Neurons,
    OverTime,
    Readout,
    Residual,
    SpikingConv2d,
    SpikingConvTranspose2d,
    SpikingLinear,
    SpikingRecurrent,
    SumPool2d,
)
from neuro_engine.models.building import RectifiedConv2d
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF, alif, fire, leaky, parametric_lif_node
from neuro_engine.nir_io import from_nir, to_nir
from neuro_engine.surrogate import atan

nir = need("nir", "interop")


def convolutional(norm: str = "weight", neuron: LIF | None = None, groups: int = 2) -> SpikingNetwork:
    return SpikingNetwork(
        {
            "conv1": SpikingConv2d(2, 6, 3, 1, 1, norm=norm, neuron=neuron, surrogate=atan(), analog_input=True),
            "pool": AvgPool2d(2),
            "conv2": SpikingConv2d(6, 4, 3, 2, 1, groups=groups, norm=norm, neuron=neuron),
            "drop": Dropout(0.2, scaled=False),
            "flatten": Flatten(),
            "hidden": SpikingLinear(16, 8, norm=norm, neuron=neuron),
            "readout": Readout(8, 3, leak=0.7),
        }
    )


def frames(dtype: torch.dtype = torch.float32, channels: int = 2) -> Tensor:
    return torch.rand(5, 3, channels, 8, 8, dtype=dtype) * 4


def same(network: SpikingNetwork, x: Tensor, **options: float) -> SpikingNetwork:
    """The network that comes back, after checking that its outputs are the same bit for bit."""
    back = from_nir(to_nir(network, x.shape[2:], **options), **options)
    with torch.no_grad():
        expected = network.eval()(x)
        assert expected.count_nonzero()
        assert torch.equal(back.layers(x), network.layers(x))  # only one of them may predict in one call
        torch.testing.assert_close(back(x), expected)
    return back


NEURONS = {
    "lif": LIF(leak=1 / 3, gain=0.7, threshold=0.3),
    "if": LIF(leak=1.0, threshold=0.4),
    "soft": LIF(leak=0.9, threshold=0.3, reset="soft"),
    "none": LIF(leak=0.9, threshold=0.6, reset="none"),
    "leaky": leaky(0.8, 0.3),
    "current-based": LIF(leak=0.8, gain=0.4, threshold=0.3, synapse_leak=0.6),
    "no memory": LIF(leak=0.0, threshold=0.2),
}


@pytest.mark.slow
@pytest.mark.parametrize("dtype", [torch.float32, torch.float64])
@pytest.mark.parametrize("neuron", NEURONS.values(), ids=NEURONS.keys())
def test_round_trip_is_exact(neuron: LIF, dtype: torch.dtype) -> None:
    torch.manual_seed(0)
    back = same(convolutional(neuron=neuron).to(dtype), frames(dtype))
    assert [name for name, _ in back.engine_layers()] == ["conv1", "conv2", "hidden", "readout"]
    assert back.layers["conv1"].neuron == neuron
    assert back.layers["conv1"].surrogate == atan()
    assert [layer.analog_input for _, layer in back.engine_layers()] == [True, True, False, False]


def test_weight_standardised_layers_come_back_as_plain_ones_with_the_weights_they_used() -> None:
    torch.manual_seed(0)
    network = convolutional("weight", NEURONS["lif"])
    back = same(network, frames())
    weight, _ = network.layers["conv1"].synapse_weights()
    assert torch.equal(back.layers["conv1"].weight, weight)
    assert "gain" not in dict(back.layers["conv1"].named_parameters())


def test_what_comes_back_learns_as_the_network_did() -> None:
    torch.manual_seed(0)
    network, x = convolutional("none", LIF(leak=0.9, threshold=0.05)), frames()
    back = same(network, x)
    for model in (network, back):
        model(x).square().sum().backward()
    for name in ("conv1", "hidden", "readout"):
        assert torch.equal(back.layers[name].weight.grad, network.layers[name].weight.grad)


@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16])
def test_networks_in_half_precision_are_exported(dtype: torch.dtype) -> None:
    torch.manual_seed(0)
    same(convolutional(neuron=NEURONS["lif"]).to(dtype), frames())


@pytest.mark.parametrize("norm", ["batch", "threshold"])
def test_batch_norms_are_folded_as_they_are_in_evaluation(norm: str) -> None:
    torch.manual_seed(0)
    network, x = convolutional(norm, LIF(threshold=0.5)).double(), frames(torch.float64)
    network(x)  # moves the running statistics
    before = {key: value.clone() for key, value in network.state_dict().items()}
    back = from_nir(to_nir(network, (2, 8, 8)))
    torch.testing.assert_close(back(x), network.eval()(x), rtol=1e-12, atol=1e-12)
    assert all(torch.equal(before[key], value) for key, value in network.state_dict().items())


@pytest.mark.parametrize("decay_input", [True, False])
def test_learned_leaks_become_constants(decay_input: bool) -> None:
    torch.manual_seed(0)
    network = convolutional("none", parametric_lif_node(3.0, decay_input, v_threshold=0.2)).double()
    nn.init.constant_(network.layers["conv1"].leak_logit, 1.1)
    back, x = from_nir(to_nir(network, (2, 8, 8))), frames(torch.float64)
    torch.testing.assert_close(back(x), network.eval()(x), rtol=1e-12, atol=1e-12)
    assert back.layers["conv1"].neuron.leak == pytest.approx(torch.sigmoid(torch.tensor(1.1)).item())


def test_a_learned_leak_with_a_late_reset() -> None:
    neuron = LIF(0.8, threshold=0.2, reset="soft", learn_leak=True, reset_after_leak=True)
    network = convolutional("none", neuron).double()
    back, x = from_nir(to_nir(network, (2, 8, 8))), frames(torch.float64)
    torch.testing.assert_close(back(x), network.eval()(x), rtol=1e-12, atol=1e-12)


@pytest.mark.parametrize("decay_input", [False, True])
def test_each_channel_keeps_its_learned_leak(decay_input: bool) -> None:
    torch.manual_seed(0)
    neuron = LIF(0.8, threshold=0.1, learn_leak=True, leak_by_channel=True, decay_input=decay_input)
    network, x = convolutional("none", neuron).double().eval(), frames(torch.float64)
    nn.init.normal_(network.layers["conv1"].leak_logit)
    graph = to_nir(network, (2, 8, 8))
    torch.testing.assert_close(from_nir(graph)(x), network(x), rtol=1e-12, atol=1e-12)
    graph.nodes["conv1_neuron"].metadata = {}  # the node's constants alone describe the same neurons
    torch.testing.assert_close(from_nir(graph).double()(x), network(x))


@pytest.mark.slow
def test_round_trip_through_a_file(tmp_path) -> None:
    torch.manual_seed(0)
    network, x = convolutional(neuron=NEURONS["current-based"], groups=1), frames()
    nir.write(tmp_path / "network.nir", to_nir(network, (2, 8, 8)))
    assert torch.equal(from_nir(nir.read(tmp_path / "network.nir"))(x), network.eval()(x))


@pytest.mark.parametrize("dtype", [torch.float32, torch.float64])
def test_split_layers_in_a_graph(dtype: torch.dtype) -> None:
    """A current that goes to neurons and past them."""
    torch.manual_seed(0)
    neuron = LIF(0.8, threshold=0.2)
    layers = {
        "a": Current(SpikingConv2d(2, 4, 3, padding=1, analog_input=True)),
        "pool": SumPool2d(2),
        "lif": Neurons(neuron),
        "flat": Flatten(),
        "b": SpikingLinear(64, 8, neuron=neuron),
        "sum": nn.Identity(),
        "end": Neurons(neuron, fires=False),
    }
    sources = {
        "a": [""],
        "pool": ["a"],
        "lif": ["pool"],
        "flat": ["lif"],
        "b": ["flat"],
        "sum": ["b", "b"],
        "end": ["sum"],
    }
    network, x = SpikingNetwork({"graph": Graph(layers, sources)}).to(dtype), frames(dtype)
    graph = to_nir(network, (2, 8, 8))
    assert graph.nodes["output"].output_type["output"].tolist() == [8]
    assert len(set(graph.edges)) == len(graph.edges), "nir 1.0.8 refuses double edges"
    expected = network.eval()(x)
    assert expected.count_nonzero()
    assert torch.equal(from_nir(graph)(x), expected)


def test_concatenated_features_keep_their_places() -> None:
    torch.manual_seed(0)
    graph = Graph({"a": SpikingLinear(6, 8), "both": Concatenate()}, {"a": [""], "both": ["a", ""]})
    network, x = SpikingNetwork({"graph": graph, "b": SpikingLinear(14, 4)}).eval(), 3 * torch.randn(5, 4, 6)
    assert network(x).any()
    assert torch.equal(from_nir(to_nir(network, (6,)))(x), network(x))
    maps = SpikingNetwork({"graph": Graph({"both": Concatenate()}, {"both": ["", ""]})})
    with pytest.raises(ValueError, match=r"graph\.both: NIR export can concatenate only flat features"):
        to_nir(maps, (2, 4, 4))


def test_a_block_that_doubles_its_input_has_no_double_edge() -> None:
    torch.manual_seed(0)
    layers = {"a": SpikingLinear(6, 8), "twice": Residual(nn.Identity()), "b": SpikingLinear(8, 4)}
    network, x = SpikingNetwork(layers).eval(), 3 * torch.randn(5, 4, 6)
    graph = to_nir(network, (6,))
    assert len(set(graph.edges)) == len(graph.edges)
    assert network(x).any()
    assert torch.equal(from_nir(graph)(x), network(x))
    assert list(shape_from_nir(graph, 5).layers) == ["a", "b"]


def test_dilated_convolutions_are_exported() -> None:
    torch.manual_seed(0)
    back = same(SpikingNetwork({"conv": SpikingConv2d(2, 4, 3, padding=2, dilation=2, analog_input=True)}), frames())
    assert back.layers["conv"].synapse.dilation == 2


def test_layers_that_stand_twice_are_exported_twice() -> None:
    torch.manual_seed(0)
    pool, convolution = AvgPool2d(2), SpikingConv2d(2, 2, 3, 1, 1, analog_input=True)
    layers = {"conv1": convolution, "pool1": pool, "conv2": convolution, "pool2": pool}
    back = same(SpikingNetwork(layers), frames())
    assert list(back.layers) == list(layers)


def test_residual_blocks_become_nodes_with_two_edges() -> None:
    torch.manual_seed(0)

    def block(shortcut: bool) -> Residual:
        body = {f"conv{n}": SpikingConv2d(4, 4, 3, 1, 1) for n in (1, 2)}
        return Residual(body, {"conv": SpikingConv2d(4, 4, 1)} if shortcut else None)

    network = SpikingNetwork(
        {
            "stem": SpikingConv2d(2, 4, 3, 1, 1, analog_input=True),
            "block1": block(False),
            "block2": block(False),
            "block3": block(True),
            "mean": GlobalAvgPool2d(),
            "readout": Readout(4, 3),
        }
    )
    graph = to_nir(network, (2, 8, 8))
    assert {s for s, t in graph.edges if t == "block2_body_conv1"} == {"stem_neuron", "block1_body_conv2_neuron"}
    x = frames()
    back = from_nir(graph)
    torch.testing.assert_close(back(x), network.eval()(x), rtol=1e-6, atol=1e-7)
    charged = {name: layer.analog_input for name, layer in network.engine_layers()}
    assert {name.split(".")[-1]: layer.analog_input for name, layer in back.engine_layers()} == {
        name.replace(".", "_"): values for name, values in charged.items()
    }


def test_exported_constants_are_those_of_euler_steps() -> None:
    node = to_nir(SpikingNetwork({"a": SpikingLinear(4, 2, neuron=LIF(0.75, 0.5, 1.5))}), (4,), dt=1e-3).nodes[
        "a_neuron"
    ]
    assert type(node).__name__ == "LIF"
    np.testing.assert_allclose(node.tau, [4e-3, 4e-3], rtol=1e-6)
    np.testing.assert_allclose(node.r, [1.0, 1.0], rtol=1e-6)
    np.testing.assert_allclose(node.v_threshold, [0.75, 0.75])


@pytest.mark.parametrize("name", ["lif", "if", "current-based"])
def test_without_the_metadata_the_constants_give_the_same_spikes(name: str) -> None:
    torch.manual_seed(0)
    network, x = convolutional(neuron=replace(NEURONS[name], gain=0.7)).double(), frames(torch.float64)
    graph = to_nir(network, (2, 8, 8))
    for node in graph.nodes.values():
        node.metadata = {}
    torch.testing.assert_close(from_nir(graph)(x), network.eval()(x), rtol=1e-9, atol=1e-9)


def test_a_file_of_an_earlier_version_has_the_gain_in_r() -> None:
    graph = to_nir(linear(), (4,))
    graph.nodes["a_neuron"].r *= 2
    graph.nodes["a_neuron"].v_threshold *= 2
    assert from_nir(graph).layers["a"].neuron == LIF()


@pytest.mark.parametrize("window", [(2,), (3, 2, 1)])
def test_a_max_pool_of_spikes_and_a_readout_without_leak_need_only_common_nodes(window) -> None:
    torch.manual_seed(0)
    layers = {"a": SpikingConv2d(2, 4, 3, 1, 1), "pool": MaxPool2d(*window), "flat": Flatten()}
    network = SpikingNetwork({**layers, "out": Readout(64, 3, leak=0.0)})
    same(network, frames())
    kinds = [type(node).__name__ for node in to_nir(network, (2, 8, 8)).nodes.values()]
    assert kinds == ["Input", "Conv2d", "LIF", "AvgPool2d", "LIF", "Flatten", "Affine", "Output"]


def test_a_readout_without_leak_keeps_its_analog_input() -> None:
    network = SpikingNetwork({"out": Readout(4, 3, leak=0.0, analog_input=True)})
    assert same(network, torch.rand(3, 2, 4)).layers["out"].analog_input


def foreign(neuron) -> object:
    weight = np.array([[0.5, -0.2, 0.9], [0.3, 0.8, 0.1]])
    return nir.NIRGraph.from_list(nir.Linear(weight), neuron)


def constant(value: float) -> np.ndarray:
    return np.full(2, value)


def test_a_foreign_lif_integrates_by_euler() -> None:
    dt, tau, r = 1e-3, 5e-3, 2.0
    network = from_nir(foreign(nir.LIF(constant(tau), constant(r), constant(0.0), constant(0.4))), dt, reset="soft")
    x = torch.rand(20, 1, 3, dtype=torch.float64)
    current = x @ network.layers["linear"].weight.detach().T
    v, spikes = torch.zeros(1, 2, dtype=torch.float64), []
    for i in current:
        v = v + dt / tau * (r * i - v)
        spikes.append((v >= 0.4).double())
        v = v - 0.4 * spikes[-1]
    assert torch.stack(spikes).sum() > 3
    assert torch.equal(network(x), torch.stack(spikes))


def test_a_foreign_cuba_lif_has_both_time_constants() -> None:
    node = nir.CubaLIF(
        tau_syn=constant(2e-3),
        tau_mem=constant(4e-3),
        r=constant(3.0),
        v_leak=constant(0.0),
        v_threshold=constant(0.3),
        w_in=constant(2.0),
    )
    network, x = from_nir(foreign(node), 1e-3, reset="hard"), torch.rand(9, 2, 3, dtype=torch.float64)
    expected, _ = fire(
        x @ network.layers["linear"].weight.detach().T,
        LIF(leak=0.75, gain=3.0 * 0.25 * 2.0 * 0.5, threshold=0.3, reset="hard", synapse_leak=0.5),
    )
    assert torch.equal(network(x), expected)


def test_a_linear_node_at_the_end_is_a_readout_and_an_integrator_keeps_its_gain() -> None:
    x = torch.rand(4, 2, 3, dtype=torch.float64)
    alone = nir.Affine(np.ones((2, 3)), np.array([1.0, 2.0]))
    torch.testing.assert_close(
        from_nir(nir.NIRGraph.from_list(alone))(x), (x.sum(2, keepdim=True) + torch.tensor([1.0, 2.0])).mean(0)
    )
    integrated = from_nir(foreign(nir.I(constant(0.5))), dt=1.0)
    current = x @ integrated.layers["linear"].weight.detach().T
    torch.testing.assert_close(integrated(x), current.cumsum(0).mean(0))


def with_tensors(graph, dtype: torch.dtype):
    """The graph as Norse, Sinabs and snnTorch make theirs."""
    for node in graph.nodes.values():
        for name, value in vars(node).items():
            if isinstance(value, np.ndarray):
                setattr(node, name, nn.Parameter(torch.tensor(value, dtype=dtype)))
    return graph


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_nodes_may_hold_tensors(dtype: torch.dtype) -> None:
    def graph():
        weight, bias = np.full((2, 2, 3, 3), 0.25, np.float32), np.array([0.5, -0.5], np.float32)
        shape = np.ones((2, 4, 4), np.float32)
        neurons = nir.LIF(2**-9 * shape, 2.0 * shape, 0 * shape, shape)  # exact in bfloat16, too
        return nir.NIRGraph.from_list(nir.Conv2d((4, 4), weight, 1, 1, 1, 1, bias), neurons)

    x = frames()[..., :4, :4] / 10
    expected = from_nir(graph(), 2**-10, reset="soft")(x)
    assert 0 < expected.sum() < expected.numel()
    given = with_tensors(graph(), dtype)
    assert torch.equal(from_nir(given, 2**-10, reset="soft")(x), expected)
    assert isinstance(given.nodes["conv2d"].weight, Tensor)  # the graph is left as it is


def test_the_reset_that_snntorch_subtracts() -> None:
    """With constants as `snntorch.export_nir` computes them."""
    snn, dt = need("snntorch", "interop"), 1e-4
    alpha, beta, threshold = 0.7, 0.85, 0.4
    tau = constant(dt / (1 - beta))
    leak = {"r": tau / dt, "v_leak": constant(0.0), "v_threshold": constant(threshold)}
    tau_syn = constant(dt / (1 - alpha))
    for theirs, node in (
        (snn.Leaky(beta, threshold=threshold, init_hidden=True), nir.LIF(tau=tau, **leak)),
        (
            snn.Synaptic(alpha, beta, threshold=threshold, init_hidden=True),
            nir.CubaLIF(tau_mem=tau, tau_syn=tau_syn, w_in=tau_syn / dt, **leak),
        ),
    ):
        network, x = from_nir(foreign(node), reset="subtract"), torch.randn(40, 5, 3, dtype=torch.float64)
        current = x @ network.layers["linear"].weight.detach().T
        expected = torch.stack([theirs(step) for step in current]).to(x.dtype)
        assert 0 < expected.sum() < expected.numel()
        assert torch.equal(network(x), expected)
        assert not torch.equal(from_nir(foreign(node), reset="soft")(x), expected)


def test_a_membrane_without_memory_in_float32() -> None:
    """Float32 has no 1e-4: what is read is smaller."""
    node = nir.LIF(*(constant(value).astype(np.float32) for value in (1e-4, 1.0, 0.0, 0.4)))
    assert from_nir(foreign(node)).layers["linear"].neuron.leak == 0.0


def test_analog_input_marks_the_first_layers_only() -> None:
    graph = foreign(nir.IF(constant(1e4), constant(0.4)))
    assert from_nir(graph, analog_input=True).layers["linear"].analog_input
    assert not from_nir(graph).layers["linear"].analog_input


def test_if_neurons_that_count_time_in_steps_fire_and_slow_neurons_get_a_warning() -> None:
    x = torch.ones(10, 1, 3, dtype=torch.float64)
    assert from_nir(foreign(nir.IF(constant(1.0), constant(2.0))))(x).sum() == 10
    slow = foreign(nir.LIF(constant(20.0), constant(1.0), constant(0.0), constant(0.1)))
    with pytest.warns(UserWarning, match="lif: with the default dt=0.0001, .* dt=1"):
        assert not from_nir(slow)(x).any()
    assert from_nir(slow, 1.0)(x).any()


def test_the_default_reset_is_hard_and_is_named_if_the_graph_has_none(caplog) -> None:
    node = lif_node()
    assert from_nir(foreign(node)).layers["linear"].neuron.reset == "hard"
    assert ("pass reset=" in caplog.text) != hasattr(node, "v_reset")


def linear(**options: object) -> SpikingNetwork:
    return SpikingNetwork({"a": SpikingLinear(4, 2, **options)})


@pytest.mark.parametrize(
    ("network", "shape", "message"),
    [
        (SpikingNetwork({"p": MaxPool2d(2)}), (2, 8, 8), "p: .* MaxPool2d, .* only directly after spiking neurons"),
        (SpikingNetwork({"c": RectifiedConv2d(2, 2, 1)}), (2, 8, 8), "c: NIR has no node for RectifiedConv2d"),
        (SpikingNetwork({"d": Delay(1)}), (4,), "d: NIR export does not support Delay"),
        (
            SpikingNetwork({"c": SpikingConvTranspose2d(2, 2, 2)}),
            (2, 8, 8),
            "c: NIR export needs a linear or convolutional",
        ),
        (SpikingNetwork({"t": OverTime(), "r": SpikingRecurrent(4, 2)}), (4,), "^r: .* mean over time before it"),
        (
            SpikingNetwork({"b": Residual({"a": SpikingLinear(4, 4)}, None, "iand")}),
            (4,),
            "b: NIR only has residual blocks with connect='add'",
        ),
        (linear(neuron=alif()), (4,), "^a: NIR has no neuron with adaptation"),
        (linear(neuron=LIF(leak=1.0, synapse_leak=0.5)), (4,), "^a: .* set leak and synapse_leak below 1"),
        (SpikingNetwork({"a": SpikingLinear(4, 4), "b": nn.Conv2d(1, 1, 1)}), (4,), "^b: NIR has no node for Conv2d"),
        (SpikingNetwork({"p": AvgPool2d(4)}), (2, 3, 3), "^p: .* H and W of at least kernel_size=4"),
        (SpikingNetwork({"input": SpikingLinear(4, 2)}), (4,), "two nodes are named 'input'"),
    ],
)
def test_what_nir_cannot_say_is_refused(network: SpikingNetwork, shape: tuple[int, ...], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        to_nir(network, shape)


def lif_node(**constants: np.ndarray) -> object:
    given = {"tau": 2e-4, "r": 1.0, "v_leak": 0.0, "v_threshold": 0.4}
    return nir.LIF(**({k: constant(v) for k, v in given.items()} | constants))


def graph_of(*nodes: object) -> object:
    return nir.NIRGraph.from_list(nir.Linear(np.ones((2, 3))), *nodes)


def grouped(weights: int, groups: int) -> object:
    shape = np.ones((weights, 4, 4))
    neurons = nir.LIF(shape / 1000, shape, 0 * shape, shape)
    convolution = nir.Conv2d((4, 4), np.ones((weights, 1, 1, 1)), 1, 0, 1, groups, np.zeros(weights))
    convolution.input_type = {"input": np.array((groups, 4, 4))}
    return nir.NIRGraph.from_list(convolution, neurons)


def carrying(metadata: str) -> object:
    neurons = lif_node()
    neurons.metadata = {"neurofed": metadata}
    return graph_of(neurons)


def astray() -> object:
    graph = graph_of(lif_node())
    graph.edges.append(("lif", "nowhere"))
    return graph


@pytest.mark.parametrize(
    ("graph", "message"),
    [
        (
            lambda: graph_of(lif_node(v_leak=constant(0.1)), lif_node(v_leak=constant(0.1))),
            "^lif_1: a resting potential .* v_leak must be 0",
        ),
        (
            lambda: graph_of(lif_node(tau=np.array([1e-3, 1e-5]))),
            r"^lif: expected tau to be at least dt=0\.0001, got 1e-05: pass a smaller dt",
        ),
        (
            lambda: graph_of(lif_node(tau=constant(1e-5))),
            "^lif: expected tau to be at least dt=0.0001, got .*: pass a smaller dt",
        ),
        (lambda: grouped(weights=3, groups=2), "^conv2d: expected numbers of channels that are multiples of groups="),
        (lambda: carrying("{}"), "^lif: the metadata 'neurofed' are damaged"),
        (lambda: carrying("no JSON"), "^lif: the metadata 'neurofed' are damaged"),
        (astray, "an edge leads from 'lif' to 'nowhere'"),
    ],
)
def test_graphs_that_a_network_cannot_be_are_refused(graph, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        from_nir(graph())


def test_metadata_that_disagree_with_the_constants_are_refused() -> None:
    graph = to_nir(linear(), (4,))
    with pytest.raises(ValueError, match=r"a_neuron: the node's constants do not match its metadata .* dt"):
        from_nir(graph, dt=1e-3)
    graph.nodes["a_neuron"].v_threshold *= 2
    with pytest.raises(ValueError, match="delete the metadata"):
        from_nir(graph)


@pytest.mark.parametrize(
    ("reset", "neuron"),
    [("hard", LIF(reset="hard")), ("soft", LIF(reset="soft")), ("none", LIF(reset="none")), ("subtract", leaky(0.9))],
)
def test_the_export_warns_once_if_other_libraries_reset_differently(caplog, reset: str, neuron: LIF) -> None:
    to_nir(convolutional(neuron=neuron), (2, 8, 8))
    assert caplog.text.count(f"no field for the neurons' reset {reset!r}") == len(caplog.records) == (reset != "hard")
