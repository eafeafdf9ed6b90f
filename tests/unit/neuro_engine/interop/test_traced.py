"""Networks with a forward method of their own: the outputs and gradients of the library, and what is refused."""

import importlib
import operator
import warnings

import pytest
import torch
import torch.nn.functional as F
from support.common import need
from torch import Tensor, nn

from neuro_engine.chip import Chip
from neuro_engine.convert import from_snntorch, from_spikingjelly, join_inputs
from neuro_engine.core_group import CoreGroup
from neuro_engine.layers import Graph, OverTime, Readout, SpikingConv2d, SpikingLinear

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    snn = need("snntorch", "interop")
    need("spikingjelly.activation_based", "interop")
    cases = importlib.import_module("support.interoperability.kind")
    KINDS = [
        kind
        for library in ("snntorch", "spikingjelly")
        for kind in importlib.import_module(f"support.interoperability.{library}_networks").KINDS
    ]
    KINDS += importlib.import_module("support.interoperability.snntorch_tutorials").TUTORIALS
    examples = importlib.import_module("support.interoperability.spikingjelly_examples")

REFUSED = {
    "noisy_san/noisy_san.NoisyPopSpikeActor": "^snn_hidden_layers_sn0: cannot convert NoisyCUBALIFNode",
    "speech_commands.Net": "cannot convert the operation 'transpose' in line",
    "model.masnn.MASNN": "cannot convert AdaptiveAvgPool3d",
}
LEFT_OUT = ("resnet18", "VGG", "vggws", "sequential_mnist.Net", "DVSGestureNet", "lava_mnist.MNISTNet")
"""Only the benchmark runs these: they are large, or need Lava."""
REAL = [kind for kind in (*examples.EXAMPLES, *examples.MODELS) if not kind.name.endswith(LEFT_OUT)]
CONVERTS = KINDS + [kind for kind in REAL if kind.name not in REFUSED]


def convert(kind):
    return from_snntorch if kind.library == "snnTorch" else from_spikingjelly


def label(kind) -> str:
    return f"{kind.library} {kind.name}"


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS, ids=label)
def test_outputs_are_those_of_the_library(kind) -> None:
    assert cases.compare_outputs(kind)["difference"] <= 1e-6


@pytest.mark.slow
@pytest.mark.parametrize("kind", CONVERTS, ids=label)
def test_gradients_are_those_of_the_library(kind) -> None:
    dtype = torch.float32 if kind.library == "snnTorch" else torch.float64  # snnTorch's spikes are always float32
    assert max(cases.compare_outputs(kind, dtype).values()) < (1e-5 if dtype == torch.float32 else 1e-12)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS, ids=label)
def test_each_kind_trains_on_a_chip_and_has_a_cost(kind) -> None:
    module, example, frames = cases.build_case(kind)
    network = cases.convert_network(kind, module, example)
    group = CoreGroup(network, Chip.load("core20_28nm"), precision="fp16")
    before = {name: p.detach().clone() for name, p in network.named_parameters() if p.requires_grad}
    step = group.train_step(
        frames,
        torch.ones(()),
        lambda y, target: (y.float().mean() - target) ** 2,
        torch.optim.Adam(network.parameters()),
    )
    assert step.applied
    parameters = dict(network.named_parameters())
    assert all(torch.isfinite(parameters[name]).all() for name in before)
    assert any(not torch.equal(parameters[name], old) for name, old in before.items())
    cost, engines = group.compute_cost(step.trace), {name for name, _ in network.engine_layers()}
    assert engines <= {layer for layer, _ in cost.layers}
    assert min(cost.cycles, cost.energy_j, cost.dram_total_bytes) > 0


@pytest.mark.parametrize("kind", [kind for kind in REAL if kind.name in REFUSED], ids=label)
def test_what_cannot_be_converted_is_named(kind) -> None:
    module, example, _ = cases.build_case(kind)
    with pytest.raises(ValueError, match=REFUSED[kind.name]):
        convert(kind)(module, example=example)


def kind_of(name: str):
    return next(kind for kind in KINDS if kind.name == name)


@pytest.mark.slow
def test_the_network_does_not_change() -> None:
    for name in ("loop over a picture", "autoencoder", "SEW ResNet, ADD", "PLIF, dropout, voting"):
        module, example, _ = cases.build_case(kind_of(name))
        before = {key: value.clone() for key, value in module.state_dict().items()}
        convert(kind_of(name))(module, example=example)
        assert module.training
        assert all("forward" not in vars(part) for part in module.modules())
        assert all(torch.equal(before[key], value) for key, value in module.state_dict().items())


def test_layers_are_fused_and_keep_their_names() -> None:
    module, example, _ = cases.build_case(kind_of("convolutions with functional pools"))
    layers = from_snntorch(module, example=example, analog_input=True).layers
    assert {name: type(layer).__name__ for name, layer in layers.items()} == {
        "conv1": "SpikingConv2d", "conv2": "SpikingConv2d", "flatten": "Flatten", "fc": "SpikingLinear",
    }  # fmt: skip
    assert isinstance(layers["conv1"], SpikingConv2d)
    assert layers["conv1"].analog_input
    assert not layers["fc"].analog_input


@pytest.mark.slow
def test_a_residual_network_trains_and_is_costed() -> None:
    """Each kind of block: sums of spikes, sums of currents, and currents that pass the neurons."""
    for name in ("SEW ResNet, ADD", "spiking ResNet", "membrane-shortcut ResNet"):
        module, example, frames = cases.build_case(kind_of(name))
        network = from_spikingjelly(module, example=example, analog_input=True)
        assert isinstance(network.layers["graph"], Graph)
        group = CoreGroup(network, Chip.load("core20_28nm"))

        def loss(outputs: Tensor, targets: Tensor) -> Tensor:
            return F.cross_entropy(outputs.mean(0), targets)

        optimizer = torch.optim.SGD(network.parameters(), lr=0.05)
        steps = [group.train_step(frames, torch.tensor([1, 2, 3]), loss, optimizer) for _ in range(6)]
        assert steps[-1].loss < steps[0].loss
        cost = group.compute_cost(steps[0].trace)
        synapses = {f"graph.layers.{name}" for name in network.layers["graph"].layers if "conv" in name}
        assert synapses <= {layer.removesuffix(".layer") for layer, _ in cost.layers}
        assert cost.cycles > 0


class Own(nn.Module):
    """A network whose forward method is given."""

    def __init__(self, forward) -> None:
        super().__init__()
        self.fc1, self.fc2 = nn.Linear(6, 6), nn.Linear(6, 6)
        self.lif1, self.lif2 = (snn.Leaky(0.8, threshold=0.2, init_hidden=True) for _ in range(2))
        self.lif3 = snn.Leaky(0.8, threshold=0.2)
        self.scale = nn.Parameter(torch.ones(6))
        self._forward = forward

    def forward(self, x: Tensor) -> Tensor:
        return self._forward(self, x)


def looped(step):
    return lambda net, x: torch.stack([step(net, frame) for frame in x])


def changed(x: Tensor) -> Tensor:
    x[:, 0] = 0
    return x


X = torch.rand(5, 3, 6, generator=torch.Generator().manual_seed(5)) * 4


@pytest.mark.parametrize(
    ("forward", "change"),
    [
        (lambda n, x: torch.stack([n.lif1(n.fc1(x[:, t])) for t in range(x.shape[1])]), lambda y: y),
        (lambda n, x: [n.lif1(n.fc1(f)) for f in x.transpose(0, 1)][-1], lambda y: y[-1]),
        (lambda n, x: sum(n.lif1(n.fc1(f)) for f in x.permute(1, 0, 2)), lambda y: y.sum(0)),
        (lambda n, x: sum(n.lif1(n.fc1(x[:, t])) for t in range(5)) * (1 / 5), lambda y: y.mean(0)),
    ],
)
def test_a_batch_may_come_first_and_steps_be_reduced(forward, change) -> None:
    torch.manual_seed(0)
    module = Own(forward)
    network = from_snntorch(module, example=X.transpose(0, 1))
    plain = from_snntorch(nn.Sequential(module.fc1, module.lif1))(X)
    assert plain.count_nonzero()
    torch.testing.assert_close(network(X), change(plain))


@pytest.mark.parametrize("several", [False, True])
def test_steps_may_be_returned_as_a_list(several: bool) -> None:
    torch.manual_seed(0)

    def forward(net: Own, x: Tensor) -> object:
        spikes = [net.lif1(net.fc1(frame)) for frame in x]
        return (spikes, spikes[-1]) if several else spikes

    module = Own(forward)
    found = module(X)
    expected = torch.stack(found[0] if several else found)
    assert expected.count_nonzero()
    torch.testing.assert_close(from_snntorch(module, example=X)(X), expected)


def test_branches_are_concatenated_and_multiplied() -> None:
    torch.manual_seed(0)

    def step(net: Own, x: Tensor) -> Tensor:
        a, b = net.lif1(net.fc1(x)), net.lif2(net.fc2(x))
        return torch.cat([a * b, 1 - a], dim=1)

    module = Own(looped(step))
    expected = module(X)
    torch.testing.assert_close(from_snntorch(module, example=X)(X), expected)


def test_linear_layers_may_follow_a_mean() -> None:
    torch.manual_seed(0)
    module = Own(lambda n, x: 1 - n.fc2(looped(lambda n, x: n.lif1(n.fc1(x)))(n, x).mean(0)))
    expected = module(X)
    torch.testing.assert_close(from_snntorch(module, example=X)(X), expected)


def test_readouts_return_what_the_network_returns() -> None:
    torch.manual_seed(0)
    every = from_snntorch(Own(looped(lambda n, x: n.fc2(n.lif1(n.fc1(x))))), example=X)
    mean = from_snntorch(Own(lambda n, x: looped(lambda n, x: n.fc2(n.lif1(n.fc1(x))))(n, x).mean(0)), example=X)
    assert every(X).shape == (5, 3, 6)
    assert mean(X).shape == (3, 6)
    assert isinstance(mean.layers["fc2"], Readout)
    assert not any(isinstance(layer, OverTime) for layer in mean.layers.values())


@pytest.mark.parametrize(
    ("forward", "message"),
    [
        (looped(lambda n, x: n.lif1(F.gelu(n.fc1(x)))), r"lif1: cannot convert the operation 'gelu' in line \d+ of te"),
        (looped(lambda n, x: n.lif1(n.fc1(x) * n.scale.sum())), "cannot convert the operation 'mul' .*a tensor that"),
        (looped(lambda n, x: n.lif1(n.fc1(x) * torch.rand(1))), "cannot convert the random numbers in line"),
        (looped(lambda n, x: n.lif1(x.to(torch.int32).float())), "expected a floating-point type"),
        (looped(lambda n, x: n.lif1(((y := n.fc1(x))[:, :2].mul_(3), y)[1])), "changed in place through a view"),
        (looped(lambda n, x: n.lif1(n.fc1(x).softmax(0))), "'softmax' .*got that of time or batch"),
        (looped(lambda n, x: n.lif1(x / (x.sum().item() + 1))), r"looks at values \(item\)"),
        (looped(lambda n, x: n.lif1(x) if x.sum().item() > 1 else x), r"looks at values \(item\)"),
        (lambda n, x: [n.lif1(f) for f in x.softmax(1).unbind(1)], "mixes its time steps or samples"),
        (lambda n, x: [n.lif1(f) for f in n.fc1(x).unbind(2)], "mixes its time steps or samples"),
        (looped(lambda n, x: n.lif1(n.fc1(n.lif1(n.fc1(x))))), "^lif1: these neurons already run on the output of"),
        (looped(lambda n, x: n.lif3(n.fc1(x), torch.ones(3, 6))[0]), "^lif3: the neurons get a foreign state"),
        (lambda n, x: looped(lambda n, x: n.lif1(n.fc1(x)))(n, x)[1],
         "^the network's output: cannot convert it; return all time steps"),
        (lambda n, x: n.lif1(n.fc1(x[0])) + n.lif1(n.fc1(x[2])),
         "^lif1: call 2 of these neurons does not get time step 1"),
        (looped(lambda n, x: n.lif1(n.fc1(x)) if x.sum() > 1 else n.lif2(n.fc2(x))), r"looks at values \(bool\) in"),
        (lambda n, x: changed(n.lif1(n.fc1(x[0]))), "cannot convert the operation 'setitem' in line"),
        (lambda n, x: torch.zeros(3), "^the network's output: it has no tensor that depends on"),
    ],
)  # fmt: skip
def test_operations_without_an_equal_are_refused(forward, message: str) -> None:
    module = Own(forward)
    with pytest.raises(ValueError, match=message):
        from_snntorch(module, example=X)
    assert all("forward" not in vars(part) for part in module.modules())


def test_an_example_is_a_tensor() -> None:
    with pytest.raises(ValueError, match="expected a tensor as the example, got ndarray"):
        from_snntorch(nn.Sequential(), example=X.numpy())


def test_without_an_example_the_error_says_that_it_is_needed() -> None:
    with pytest.raises(ValueError, match=r"Own is not an nn.Sequential; .* as example="):
        from_snntorch(Own(looped(lambda n, x: n.lif1(n.fc1(x)))))


def test_a_synapse_may_run_on_several_inputs() -> None:
    """Its layers share their weights, whose gradients are added."""
    torch.manual_seed(0)
    module = Own(looped(lambda n, x: n.lif2(n.fc1(n.lif1(n.fc1(x))))))
    network = from_snntorch(module, example=X)
    expected, got = module(X), network(X)
    assert expected.count_nonzero()
    torch.testing.assert_close(got, expected)
    expected.sum().backward()
    got.sum().backward()
    first, second = network.layers.values()
    assert first.weight is second.weight
    assert first.bias is second.bias
    torch.testing.assert_close(first.weight.grad, module.fc1.weight.grad, rtol=1e-4, atol=1e-5)
    assert len(list(network.parameters())) == 2


@pytest.mark.parametrize("size", [1, (2, 2), (None, 4)])
def test_adaptive_pools_get_the_windows_of_the_example(size) -> None:
    module = nn.Sequential(nn.AdaptiveAvgPool2d(size), nn.Flatten())
    x = torch.rand(5, 2, 3, 4, 4)
    network = from_snntorch(module, example=x[0])
    torch.testing.assert_close(network(x), torch.stack([module(frame) for frame in x]))
    with pytest.raises(ValueError, match=r"^0: expected maps whose sides are a multiple of \(3, 3\), got \(4, 4\)"):
        from_snntorch(nn.Sequential(nn.AdaptiveAvgPool2d(3)), example=x[0])


def test_two_synapses_may_follow_each_other() -> None:
    torch.manual_seed(0)
    module = Own(looped(lambda n, x: n.lif1(n.fc2(n.fc1(x)))))
    expected = module(X)
    assert expected.count_nonzero()
    torch.testing.assert_close(from_snntorch(module, example=X)(X), expected)


def test_recurrent_weights_and_leaks_of_each_neuron_learn() -> None:
    module, example, frames = cases.build_case(kind_of("regression by membranes"))
    network = from_snntorch(module, example=example)
    network(frames).sum().backward()
    assert network.layers["fc1"].leak_logit.grad.shape == (40,)
    module, example, frames = cases.build_case(kind_of("recurrent layer"))
    network = from_snntorch(module, example=example)
    network(frames).sum().backward()
    module(frames).sum().backward()
    ours, theirs = network.layers["fc1"].recurrent_weight.grad, module.lif1.recurrent.weight.grad
    assert (ours - theirs).norm() < 1e-5 * theirs.norm()


def test_learned_thresholds_have_the_gradient_of_the_library() -> None:
    module, example, frames = cases.build_case(kind_of("learned threshold"))
    network = from_snntorch(module, example=example)
    network(frames).sum().backward()
    module(example)[0].sum().backward()
    for ours, theirs in (("fc1", "lif1"), ("fc2", "lif2")):
        expected = getattr(module, theirs).threshold.grad
        assert expected
        torch.testing.assert_close(network.layers[ours].threshold.grad, expected, rtol=1e-4, atol=1e-5)


def test_a_forward_of_one_layer_is_a_chain() -> None:
    module = Own(looped(lambda n, x: n.lif1(n.fc1(x))))
    assert [type(layer) for layer in from_snntorch(module, example=X).layers.values()] == [SpikingLinear]


def spikes(net: Own, x: Tensor) -> Tensor:
    return torch.stack([net.lif1(net.fc1(frame)) for frame in x])


@pytest.mark.parametrize(
    "forward",
    [
        looped(lambda n, x: n.lif1(F.relu(n.fc1(x)) * 2 - 0.3)),
        looped(lambda n, x: n.lif1((n.fc1(x) - n.fc2.bias) * n.scale / n.fc2.weight[0])),
        looped(lambda n, x: n.lif3(n.fc1(x))[1]),
        looped(lambda n, x: n.lif1(torch.cat(n.fc1(x).split([2, 4], 1)[::-1], -1))[:, 1:-1]),
        looped(lambda n, x: n.lif1(F.linear(x, n.fc1.weight, n.fc2.bias) @ n.fc2.weight)),
        lambda n, x: n.fc2(spikes(n, x).sum(0)).log_softmax(1),
        lambda n, x: 1 - spikes(n, x).transpose(0, 1).sum(1),
        lambda n, x: n.fc2(spikes(n, x)).max(0)[0],
        lambda n, x: spikes(n, x).view(5, 3, 2, 3).mT.mean((0, 3)),
        lambda n, x: spikes(n, x).view(5, 3, 1, 2, 3).permute(0, 1, 4, 2, 3)[-1, :, 1],
        looped(lambda n, x: n.lif1(n.fc1(x).add_(n.fc2(x)).mul_(n.scale).div_(2).sub_(0.1).relu_())),
        looped(lambda n, x: n.lif1(operator.itruediv(operator.isub(operator.imul(n.fc1(x), 3), 1), 2))),
        looped(lambda n, x: n.lif1(n.fc1(x).unsqueeze_(1).squeeze_(1).neg_().tanh_())),
        lambda n, x: spikes(n, x).transpose_(0, 1).sum(1),
        lambda n, x: spikes(n, x).view(5, 3, 2, 3).clone().transpose_(2, 3).flatten(2),
    ],
)
def test_operations_have_the_outputs_and_gradients_of_torch(forward) -> None:
    torch.manual_seed(0)
    module, x = Own(forward), X.clone().requires_grad_()
    results = from_snntorch(module, example=X)(x), module(x)
    assert results[1].any()
    torch.testing.assert_close(*((y, *torch.autograd.grad(y.square().mean(), x)) for y in results))


@pytest.mark.parametrize("name", ["IFNode", "LIFNode", "ParametricLIFNode"])
def test_neurons_of_spikingjelly_0_0_0_0_12_take_all_steps(name: str) -> None:
    today = getattr(importlib.import_module("spikingjelly.activation_based.neuron"), name)

    def forward(self, x: Tensor) -> Tensor:
        return torch.stack([today.forward(self, frame) for frame in x])

    forward.__module__ = "spikingjelly.clock_driven.neuron"
    torch.manual_seed(0)
    module = Own(lambda n, x: n.lif1(n.fc1(x).unsqueeze_(0).repeat(4, 1, 1)))
    module.lif1 = type(f"MultiStep{name}", (today,), {"forward": forward})(v_threshold=0.3)
    output = from_spikingjelly(module, example=X[0])(X[0].expand(4, -1, -1))
    assert output.any()
    assert torch.equal(output, module(X[0]))


def test_a_parameter_that_starts_at_zero_still_learns() -> None:
    module = Own(looped(lambda n, x: n.lif1(n.fc1(x) + n.scale)))
    nn.init.zeros_(module.scale)
    network = from_snntorch(module, example=X)
    (network(X) + module(X)).sum().backward()
    torch.testing.assert_close(network.layers["graph"].layers["scale"].value.grad, module.scale.grad)


def test_several_inputs_are_joined() -> None:
    class Two(Own):
        def forward(self, sound: Tensor, picture: Tensor) -> Tensor:
            return torch.stack([self.lif1(self.fc1(sound[:, t]) + self.fc2(picture.flatten(1))) for t in range(5)])

    torch.manual_seed(0)
    module, sound, picture = Two(None), X.transpose(0, 1), torch.randn(3, 2, 3)
    got = from_snntorch(module, example=(sound, picture))(join_inputs(X, picture.expand(5, 3, 2, 3)))
    assert got.any()
    assert torch.equal(got, module(sound, picture))
    with pytest.raises(ValueError, match="with the same T and B"):
        join_inputs(X, picture)


def test_a_synapse_and_its_norm_may_stand_twice() -> None:
    torch.manual_seed(0)
    shared, neurons = nn.Sequential(nn.Linear(6, 6), nn.BatchNorm1d(6)), Own(None)
    shared(X[0])
    module = nn.Sequential(shared, neurons.lif1, shared, neurons.lif2).eval()
    network = from_snntorch(module)
    assert network(X).any()
    assert torch.equal(network(X), torch.stack([module(frame) for frame in X]))
    assert len(list(network.parameters())) == 4


def test_a_recurrent_container_keeps_its_synapse_without_an_example() -> None:
    module, _, frames = cases.build_case(next(kind for kind in REAL if kind.name.endswith("FeedBackNet")))
    assert torch.equal(from_spikingjelly(module.fc)(frames), module.fc(frames))


@pytest.mark.filterwarnings("ignore:this snnTorch clears the state")
def test_an_lstm_forgets_if_that_of_snntorch_does() -> None:
    torch.manual_seed(0)
    module = nn.Sequential(snn.SLSTM(6, 9, threshold=0.1, init_hidden=True))
    expected = torch.stack([module(frame) for frame in X])
    assert expected.any()
    assert torch.equal(from_snntorch(module)(X), expected)


def test_counters_of_the_network_do_not_change() -> None:
    module, example, _ = cases.build_case(kind_of("Optuna"))
    from_snntorch(module, example=example)
    assert module.count == 0
