"""Steps that graphs replay have the weights and counts of steps without. On a GPU these are CUDA's own graphs."""

import copy
from functools import reduce
from operator import iadd

import pytest
import torch
from support.device import pretend, use_gpu_kernels
from torch import nn
from torch.nn import functional

from neuro_engine import layers, replay
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.device import make_deterministic
from neuro_engine.layers.blocks import move_layers
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.pure_loss import PureLoss
from neuro_engine.replay.updates import UpdateGraph
from neuro_engine.spike_units import rounding_neuron
from neuro_engine.trace import Trace

pytest.importorskip("triton", reason="triton is not installed: it comes with the extra dev")


@pytest.fixture
def device(monkeypatch):
    torch.manual_seed(0)
    if torch.cuda.device_count():
        make_deterministic()
        yield torch.device("cuda")
        return
    use_gpu_kernels(monkeypatch)
    with pretend() as imitated:
        yield imitated


def small(kind=SpikingNetwork, **before):
    return kind({**before, "flatten": layers.Flatten(), "readout": layers.Readout(32, 3, analog_input=True)})


def replays(
    network, device, sizes=(2, 2, 2), *, constant=False, micro_batch=0, change=lambda network, step: None,
    loss=functional.cross_entropy, **options,
):  # fmt: skip
    """Train with and without graphs, and require equal results. Returns the number of replays."""
    results = []
    for enabled in (False, True):
        model = copy.deepcopy(network)
        move_layers(model.layers, device)
        group = CoreGroup(model, Chip.load("core20_28nm"), **options)
        group.graphs.enabled &= enabled
        group.micro_batch = micro_batch
        optimizer, steps = torch.optim.SGD(model.parameters(), 0.1, 0.9), []
        torch.manual_seed(1)
        for number, size in enumerate(sizes):
            change(model, number)
            x = (3 * torch.randn(1 if constant else 2, size, 2, 4, 4)).to(device).expand(2, -1, -1, -1, -1)
            steps.append(group.train_step(x, torch.randint(3, (size,)).to(device), loss, optimizer))
        of_round = reduce(iadd, (s.trace for s in steps if s.trace), Trace())  # before the steps' own counts are made
        told = [(s.loss, s.outputs.tolist(), s.trace and (list(s.trace), dict(s.trace.geometry))) for s in steps]
        told.append([list(part) for part in (of_round, *of_round.split_by_kind())])
        results.append((told, {name: value.tolist() for name, value in model.state_dict().items()}))
        assert steps[-1].applied
    assert results[0] == results[1]
    return group.graphs.replays


@pytest.mark.drill
@pytest.mark.slow
@pytest.mark.parametrize(("precision", "constant"), [("fp16", True), ("fp32", False)])
def test_all_kinds_of_layers_train_as_without_graphs(device, precision, constant):
    body = nn.Sequential(layers.SpikingConv2d(4, 4, 1, neuron=LIF(learn_leak=constant)))
    network = SpikingNetwork(
        {
            "conv": layers.SpikingConv2d(2, 4, 3, padding=1, norm="batch", analog_input=True),
            "grouped": layers.SpikingConv2d(4, 4, 2, padding="same", groups=2, neuron=rounding_neuron(7)),
            "max": layers.MaxPool2d(2),
            "binary": layers.BinaryResidual([layers.SpikingConv2d(4, 4, 1, norm="batch")]),
            "block": layers.Residual(body),
            "up": layers.SpikingConvTranspose2d(4, 4, 1, norm="affine"),
            "average": layers.AvgPool2d(2),
            "mean": layers.GlobalAvgPool2d(),
            "flatten": layers.Flatten(),
            "twice": layers.Graph({"both": layers.Concatenate()}, {"both": ["", ""]}),
            "linear": layers.SpikingLinear(8, 8, norm="none", neuron=LIF(threshold=0.1)),
            "readout": layers.Readout(8, 3),
        }
    )
    assert replays(network, device, constant=constant, precision=precision) == 2


@pytest.mark.drill
@pytest.mark.slow
def test_graphs_keep_spikes_as_bits_for_the_backward_pass(device, monkeypatch):
    from neuro_engine.kernels import fused

    unpack, unpacked = fused.unpack, []
    monkeypatch.setattr(fused, "unpack", lambda *given: unpacked.append(unpack(*given)) or unpacked[-1])
    network = small(first=layers.SpikingConv2d(2, 8, 1, analog_input=True), second=layers.SpikingConv2d(8, 2, 1))
    assert replays(network, device) == 2
    assert unpacked[0].any()


@pytest.mark.slow
@pytest.mark.parametrize("tracing", [True, False])
def test_each_shape_has_its_graphs_up_to_a_limit(device, monkeypatch, tracing):
    monkeypatch.setattr(replay, "MAX_GRAPHS", 2)
    assert replays(small(), device, (2, 1, 3, 2, 1, 3, 2), tracing=tracing) == 3


CHANGES = {
    "frozen": lambda layer: layer.bias.requires_grad_(False),
    "neuron": lambda layer: setattr(layer, "neuron", LIF(leak=0.9, reset="none")),
    "parameter": lambda layer: setattr(layer, "bias", nn.Parameter(layer.bias.detach() + 1)),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CHANGES)
def test_changed_layers_are_captured_again(device, name):
    def change(network, step):
        if step == 2:
            CHANGES[name](network.layers["readout"])

    assert replays(small(), device, (2,) * 4, change=change) == 2


@pytest.mark.slow
def test_the_weights_of_a_new_round_reach_the_graphs(device):
    assert replays(small(), device, change=lambda net, step: net.layers["readout"].weight.detach().mul_(0.5)) == 2


def weigh(outputs, targets, weights):
    return functional.cross_entropy(outputs * weights, targets)


WEIGHED = PureLoss(weigh, lambda targets: [1 + targets.cpu().bincount(minlength=3).float()])


@pytest.mark.slow
@pytest.mark.parametrize(("sizes", "micro_batch", "expected"), [((2, 2, 2, 1, 2, 1), 0, 4), ((4, 4), 2, 2)])
def test_a_pure_loss_is_replayed_with_the_arguments_of_each_batch(device, sizes, micro_batch, expected):
    network = small(first=layers.SpikingConv2d(2, 2, 1, norm="batch", analog_input=True))
    assert replays(network, device, sizes, micro_batch=micro_batch, loss=WEIGHED) == expected


@pytest.mark.slow
def test_a_step_that_overflows_is_replayed_with_a_smaller_scale(device):
    loss = PureLoss(lambda outputs, targets: 1e3 * functional.cross_entropy(outputs, targets))
    assert replays(small(), device, (2,), loss=loss) > 0


class Shifting(nn.Module):
    """Autograd gives both parameters one tensor as their gradient."""

    replayable = True

    def __init__(self):
        super().__init__()
        self.first, self.second = (nn.Parameter(torch.zeros(4)) for _ in range(2))

    def forward(self, x):
        return x + (self.first + self.second)


@pytest.mark.slow
def test_a_shared_gradient_is_unscaled_once(device, monkeypatch):
    monkeypatch.setattr("neuro_engine.network.has_foreign_layers", lambda _: False)
    assert replays(small(first=Shifting()), device) == 2


class Twice(SpikingNetwork):
    def forward(self, x):
        return self.layers(x) + self.layers(x.relu())


@pytest.mark.slow
def test_layers_can_run_twice_in_a_step(device):
    assert replays(small(Twice), device) == 3


class Fading(layers.Flatten):
    _calls = 0

    def forward(self, x):
        self._calls += 1
        return x / self._calls


class Forgetting(Fading):
    replayable = True  # which is wrong


@pytest.mark.slow
def test_a_replay_that_differs_from_the_plain_pass_is_not_used(device, caplog):
    network = small(first=Forgetting()).to(device)
    group, optimizer = CoreGroup(network, Chip.load("core20_28nm")), torch.optim.SGD(network.parameters(), 0.1)
    for _ in range(3):
        group.train_step(
            torch.ones(2, 1, 2, 4, 4).to(device), torch.zeros(1, 3).to(device), functional.mse_loss, optimizer
        )
    assert group.graphs.replays == 0
    assert caplog.text.count("a replay of the forward pass differs from the plain pass") == 1


def hooked():
    layer = nn.Identity()
    layer.register_forward_hook(lambda _layer, _inputs, x: x * float(torch.rand(())))
    return layer


@pytest.mark.slow
@pytest.mark.parametrize("make", [Fading, hooked, lambda: layers.Dropout(0.5)])
def test_layers_that_differ_from_step_to_step_are_not_replayed(device, make):
    assert replays(small(first=make()), device) == 0


@pytest.mark.slow
def test_a_batch_in_parts_adds_to_the_gradients_of_the_graph(device):
    assert replays(small(), device, (5, 5, 5), micro_batch=2) == 5


@pytest.mark.slow
def test_graphs_can_be_switched_off(device, monkeypatch):
    monkeypatch.setenv("NEUROFED_GRAPHS", "0")
    assert replays(small(), device) == 0


@pytest.mark.slow
def test_a_replay_finds_weights_that_are_not_finite(device):
    network = small().to(device)
    group, optimizer = CoreGroup(network, Chip.load("core20_28nm")), torch.optim.SGD(network.parameters(), 0.1)
    step = torch.ones(2, 1, 2, 4, 4).to(device), torch.zeros(1, 3).to(device), functional.mse_loss, optimizer
    for _ in range(2):
        group.train_step(*step)
    network.layers["readout"].weight.detach().fill_(1e5)
    with pytest.raises(ValueError, match="contain NaN or infinity in fp16"):
        group.train_step(*step)
    assert group.graphs.replays == 2


class Reading(nn.Module):
    replayable = True  # which is wrong

    def forward(self, x):
        return x / float(x.max())


@pytest.mark.slow
def test_training_continues_after_a_capture_that_failed(device, caplog):
    assert replays(small(first=Reading()), device) == 0
    assert caplog.text.count("without CUDA graphs") == 1


class Descent(torch.optim.Optimizer):
    """With `drifts`, its update depends on a number that it does not name."""

    def __init__(self, parameters, drifts):
        super().__init__(parameters, {"lr": 0.5})
        self.graph, self.drifts, self.calls = UpdateGraph(), drifts, 0

    def step(self):
        self.graph.run(self, self.update)

    def update(self):
        self.calls += self.drifts
        for parameter in self.param_groups[0]["params"]:
            momentum = self.state[parameter].setdefault("momentum", torch.zeros_like(parameter))
            parameter.sub_(momentum.add_(parameter.grad), alpha=self.param_groups[0]["lr"] + self.calls)


def descend(device, *, drifts, rates):
    weight = nn.Parameter(torch.zeros(2).to(device))
    optimizer = Descent([weight], drifts)
    for number, rate in enumerate(rates, 1):
        optimizer.param_groups[0]["lr"] = rate
        weight.grad = torch.tensor([1.0, number]).to(device)
        optimizer.step()
    return weight.tolist(), optimizer.graph.replays


def test_an_update_is_replayed_with_new_gradients_until_its_rate_changes(device):
    # The momenta are (1, 1), (2, 3), (3, 6), (4, 10) and (5, 15)
    assert descend(device, drifts=False, rates=[1, 1, 1, 1, 2]) == ([-20, -50], 2)


def test_an_update_whose_replay_differs_keeps_its_plain_result(device, caplog):
    assert descend(device, drifts=True, rates=[0, 0]) == ([-5, -7], 0)
    assert "a replay of the update differs" in caplog.text
