"""Any module becomes a network, and its trained weights go back into the module."""

import pytest
import torch
from support.common import need
from torch import nn

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.interop.adapted_module import OwnForwardNetwork
from neuro_engine.interop.adapter import adapt_module, needs_calibration
from neuro_engine.interop.module_call import ModuleCall, arrange_batch
from neuro_engine.layers import Readout, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Engine

STEPS = 6


class HandWritten(nn.Module):
    """Neurons without a library, for sequences with their time on `axis`."""

    def __init__(self, axis=1, all_steps=False):
        super().__init__()
        self.fc, self.norm, self.out = nn.Linear(8, 16), nn.LayerNorm(16), nn.Linear(16, 4, bias=False)
        self.axis, self.all_steps = axis, all_steps

    def forward(self, x):
        assert isinstance(self.fc, nn.Linear)
        membrane, outputs = 0, []
        for current in self.norm(self.fc(x)).unbind(self.axis):
            membrane = 0.8 * membrane + current
            spikes = (membrane > 1).float() + membrane.sigmoid() - membrane.sigmoid().detach()
            membrane = membrane - spikes
            outputs.append(self.out(spikes))
        return torch.stack(outputs, self.axis) if self.all_steps else sum(outputs)


def compute_loss(outputs, targets):
    return (outputs.reshape(len(targets), -1) - targets[:, None]).square().mean()


def train(adapted, examples):
    """The network after some steps, and the trace of the last one."""
    network = adapted.build_network()
    group = CoreGroup(network, Chip.load("core20_28nm"))
    optimizer = torch.optim.Adam(network.parameters(), 0.02)
    for _ in range(3):
        step = group.train_step(adapted.arrange(examples), torch.arange(len(examples)) % 2, compute_loss, optimizer)
    network.set_precision("fp32")
    return network.eval(), step.trace


def assert_weights_go_back(module, examples, **options):
    before = {name: x.clone() for name, x in module.state_dict().items()}
    adapted = adapt_module(module, examples, **options)
    network, trace = train(adapted, examples)
    assert all(torch.equal(x, before[name]) for name, x in module.state_dict().items())
    module.load_state_dict(adapted.restore_state(network.state_dict()))
    assert not all(torch.equal(x, before[name]) for name, x in module.state_dict().items())
    with torch.no_grad():
        own = ModuleCall(module, adapted.layout, options.get("output")).eval()(arrange_batch(examples, adapted.layout))
        torch.testing.assert_close(network.layers(adapted.arrange(examples)), own, atol=1e-4, rtol=1e-4)
    return adapted, trace


def list_kinds():
    try:
        from support.interoperability import snntorch_networks, spikingjelly_networks
    except ImportError:
        return []
    return [*snntorch_networks.KINDS, *spikingjelly_networks.KINDS]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:this snnTorch clears")
@pytest.mark.parametrize("kind", list_kinds(), ids=lambda kind: kind.name)
def test_converted_networks_give_their_weights_back(kind) -> None:
    torch.manual_seed(0)
    examples = 3 * torch.rand(5, *([] if kind.takes == "picture" else [8]), *kind.shape)
    adapted, _ = assert_weights_go_back(kind.build(), examples, output=kind.output, check_training=False)
    layouts = {"sequence": "time-first", "step": "step"}
    assert (adapted.layout, adapted.note) == (layouts.get(kind.takes, "batch-first"), "")
    on_host = {"synapse filter": ["fc_2"], "feedback to itself": ["1.layers.back"], "norm after a pool": ["2"]}
    assert adapted.network.uncounted_layers() == on_host.get(kind.name, [])


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:this snnTorch clears")
@pytest.mark.parametrize("kind", list_kinds(), ids=lambda kind: kind.name)
def test_converted_networks_train_as_their_modules(kind) -> None:
    torch.manual_seed(0)
    examples = 3 * torch.rand(5, *([] if kind.takes == "picture" else [8]), *kind.shape)
    note = adapt_module(kind.build(), examples, output=kind.output).note
    sees_each_image_once = kind.name == "firing rates of a repeated picture"  # a small batch then has another variance
    assert "running_var" in note if sees_each_image_once else not note


@pytest.mark.slow
@pytest.mark.parametrize("all_steps", [False, True])
@pytest.mark.parametrize(("axis", "layout"), [(0, "time-first"), (1, "batch-first")])
def test_hand_written_neurons_train_with_counted_synapses(axis, layout, all_steps) -> None:
    torch.manual_seed(0)
    examples = torch.randn(5, STEPS, 8)
    adapted, trace = assert_weights_go_back(HandWritten(axis, all_steps), examples)
    assert adapted.layout == layout
    assert adapted.network.uncounted_layers() == ["norm"]
    assert adapted.network(adapted.arrange(examples)).shape == (5, 4)
    analog, spiking = (trace.count(name, Engine.FP) for name in ("fc", "out"))
    assert (analog.dense_ops, analog.multiplies) == (5 * STEPS * 8 * 16, True)
    assert (spiking.dense_ops, spiking.multiplies) == (5 * STEPS * 16 * 4, False)
    assert trace.count("fc", Engine.UPDATE).dense_ops == 8 * 16 + 16 + 2 * 16  # with the norm's
    assert 0 < trace.spike_rate("fc") < 1


@pytest.mark.parametrize(
    ("layer", "shape"),
    [
        (lambda: nn.Conv1d(2, 4, 3, padding=1), (2, 6)),
        (lambda: nn.Conv2d(2, 4, (3, 1), stride=2, groups=2, bias=False), (2, 6, 6)),
        (lambda: nn.ConvTranspose2d(2, 4, 2, stride=2), (2, 3, 3)),
        (lambda: nn.utils.parametrizations.weight_norm(nn.Linear(6, 4)), (2, 6)),
        (lambda: nn.Conv2d(2, 4, 3, padding=1, padding_mode="reflect"), (2, 6, 6)),
    ],
)
def test_counted_synapses_have_the_gradients_of_torch(layer, shape) -> None:
    torch.manual_seed(0)
    module, examples = nn.Sequential(layer(), nn.ReLU(inplace=True), nn.Flatten()), torch.randn(5, *shape)
    adapted = adapt_module(module, examples, layout="batch-first")
    network = adapted.build_network()
    network(adapted.arrange(examples)).square().sum().backward()
    module(examples).square().sum().backward()
    for ours, theirs in zip(network.parameters(), module.parameters(), strict=True):
        torch.testing.assert_close(ours.grad, theirs.grad, atol=1e-4, rtol=1e-4)
    assert network.uncounted_layers() == []


@pytest.mark.slow
def test_only_what_the_module_trains_is_trained() -> None:
    snn = need("snntorch", "interop")
    torch.manual_seed(0)
    neurons = snn.Leaky(beta=torch.rand(16) * 0.8 + 0.1, init_hidden=True)
    module = nn.Sequential(nn.Linear(8, 16), neurons, nn.Linear(16, 4, bias=False))
    module[0].weight.requires_grad_(False)
    weight, beta = module[0].weight.clone(), neurons.beta.clone()
    module(torch.rand(3, 8)).sum().backward()  # the neurons now hold a tensor with a graph
    adapted, _ = assert_weights_go_back(module, 3 * torch.rand(5, STEPS, 8))
    assert not isinstance(adapted.network, OwnForwardNetwork)
    assert torch.equal(module[0].weight, weight)
    assert torch.equal(neurons.beta, beta)


@pytest.mark.slow
@pytest.mark.parametrize("case", ["inhibition", "tied"])
@pytest.mark.filterwarnings("ignore:Inhibition")
def test_a_module_that_cannot_be_converted_keeps_its_forward_method(case) -> None:
    snn = need("snntorch", "interop")
    torch.manual_seed(0)
    options = {"inhibition": case == "inhibition"}
    module = nn.Sequential(nn.Linear(8, 8), snn.Leaky(1.0, init_hidden=True, **options), nn.Linear(8, 8))
    if case == "tied":
        module[2].weight = module[0].weight
    adapted, trace = assert_weights_go_back(module, 3 * torch.rand(5, STEPS, 8))
    assert {"inhibition": "inhibition=True", "tied": "shared with another"}[case] in adapted.note
    assert (adapted.layout, adapted.network.uncounted_layers(), trace.layers) == ("step", [], ("0", "2"))


def test_our_layers_keep_their_names_and_are_calibrated_only_when_new() -> None:
    torch.manual_seed(0)
    module = SpikingNetwork({"hidden": SpikingLinear(8, 16), "out": Readout(16, 4)})
    assert needs_calibration(module)
    adapted, trace = assert_weights_go_back(module, torch.rand(5, STEPS, 8))
    assert list(adapted.network.state_dict()) == list(module.state_dict())
    assert trace.count("hidden", Engine.FP).multiplies
    assert not needs_calibration(module)


@pytest.mark.slow
def test_our_layers_mix_with_those_of_torch() -> None:
    torch.manual_seed(0)
    module = SpikingNetwork({"hidden": SpikingLinear(8, 16), "norm": nn.LayerNorm(16), "out": nn.Linear(16, 4)})
    adapted, trace = assert_weights_go_back(module, 3 * torch.rand(5, STEPS, 8))
    assert (trace.layers, adapted.network.uncounted_layers()) == (("hidden", "out"), ["norm"])


def test_a_module_that_cannot_be_copied_is_refused() -> None:
    module = HandWritten()
    original = module.norm
    del module.norm
    module.norm = lambda x: 2 * original(x)
    with pytest.raises(ValueError, match=r"uses a parameter \(16,\) that it does not contain"):
        adapt_module(module, torch.rand(5, STEPS, 8))


def test_an_unclear_layout_is_refused() -> None:
    examples = torch.rand(5, STEPS, 8)
    with pytest.raises(ValueError, match="pass layout='time-first' or layout='batch-first' or layout='step'"):
        adapt_module(nn.Linear(8, 4), examples)
    assert adapt_module(nn.Linear(8, 4), examples, layout="step").layout == "step"
    with pytest.raises(ValueError, match=r"(?s)shape \(6, 8\).*steps=N.*time-first: .*batch-first: .*step: "):
        adapt_module(nn.Linear(9, 4), examples)
