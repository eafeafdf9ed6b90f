"""`neurofed.meter` gives any module its whole cost, in the user's own loop."""

import copy
import pickle
import sys
import warnings
from types import FunctionType
from xml.etree import ElementTree

import pytest
import torch
import torch.nn.functional as F
from support import own_networks
from support.common import need
from support.own_networks import CLASSES, STEPS, Cell, Sequence, Spike, fire, train_step
from support.places import PEERS
from torch import nn

import neurofed
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.layers import Readout, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neurofed.errors import ConfigError

INPUTS = 3 * torch.rand(STEPS, 4, 12, generator=torch.Generator().manual_seed(0))
TARGETS = torch.arange(4)


def build_network(neurons=Sequence):
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(12, 16), neurons(), nn.Linear(16, CLASSES))


def train(network, optimizer=None):
    train_step(lambda x: network(x).sum(0), INPUTS, TARGETS, optimizer or torch.optim.Adam(network.parameters()))


@pytest.fixture
def kind(request, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path, str(PEERS)])
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # of the libraries
        need(request.param.library, "interop")
        yield request.param


def mark_slow(kinds):
    return [pytest.param(kind, marks=pytest.mark.slow) for kind in kinds]


KINDS = [*own_networks.HAND_WRITTEN, *mark_slow(own_networks.OF_LIBRARIES)]


@pytest.mark.parametrize("kind", [*KINDS, *mark_slow(own_networks.ZOO[3::3])], ids=lambda x: x.name, indirect=True)
def test_all_operations_and_all_neurons_are_counted(kind) -> None:
    operations, neurons, meter = kind.measure_completeness()
    assert (operations, neurons, meter.counted_share, meter.uncounted_layers) == (1, 1, 1, [])
    assert (meter.examples, meter.trace.steps) == (4, 1)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS, ids=lambda x: x.name, indirect=True)
def test_training_keeps_its_bits_and_predictions_are_told_apart(kind) -> None:
    metered, run, inputs, meter = kind.meter_steps(2)
    torch.manual_seed(0)
    plain = kind.build()
    run_plain, batch, optimizer = kind.prepare_loop(plain), kind.draw(), torch.optim.Adam(plain.parameters())
    for _ in range(2):
        train_step(run_plain, *batch, optimizer)
    assert all(map(torch.equal, plain.parameters(), metered.parameters()))
    assert [list(vars(part)) for part in plain.modules()] == [list(vars(part)) for part in metered.modules()]
    with meter, torch.no_grad():
        for _ in range(3):
            run(inputs)
    assert (meter.training.trace.steps, meter.prediction.trace.steps, meter.examples) == (2, 3, 20)
    assert meter.energy_j == pytest.approx(meter.training.energy_j + meter.prediction.energy_j)


def list_convertible():
    try:
        from support.interoperability import snntorch_networks, spikingjelly_networks
    except ImportError:
        return []
    return [*snntorch_networks.KINDS, *spikingjelly_networks.KINDS]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:this snnTorch clears")
@pytest.mark.parametrize("convertible", list_convertible(), ids=lambda kind: kind.name)
def test_a_conversion_does_not_change_the_cost(convertible) -> None:
    # The engines split these tiny layers in two, which rounds DRAM bursts otherwise or writes a gradient twice
    split = (
        "regression by membranes",
        "alpha neurons",
        "feedback to itself",
        "convolutional feedback",
        "spiking attention",
    )
    tolerance = 0.12 if convertible.name in split else 0.05
    assert own_networks.compare_with_converted(convertible) == pytest.approx(1, abs=tolerance)


@pytest.mark.slow
def test_the_loop_and_profile_agree_for_a_repeated_image() -> None:
    snn = need("snntorch", "interop")
    torch.manual_seed(0)
    network = nn.Sequential(nn.Linear(12, 64), snn.Leaky(0.9, 0.5, init_hidden=True), nn.Linear(64, CLASSES))
    converted = neurofed.profile(network, (INPUTS[0], TARGETS), steps=STEPS)
    with neurofed.meter(network) as meter:
        run = lambda x: sum(network(x) for _ in range(STEPS)) / STEPS  # noqa: E731
        train_step(run, INPUTS[0], TARGETS, torch.optim.Adam(network.parameters()))
    assert meter.energy_j == pytest.approx(converted.energy_j, rel=0.01)
    assert "the chip computes 0 once" in str(meter)


class Function(nn.Module):
    def __init__(self, function):
        super().__init__()
        self.function = function

    def forward(self, x):
        return self.function(x)


@pytest.mark.parametrize(
    "function",
    [
        torch.relu,
        lambda x: x * (x > 0),
        lambda x: torch.where(x > 0, x, 0.0),
        lambda x: x * (torch.rand_like(x) > 0.5),
        lambda x: (127 * x).round() / 127,
        lambda x: x + 0 * float((x > 1).sum()),
        lambda x: (x - 100).relu(),
    ],
    ids=["ReLU", "own ReLU", "where", "own dropout", "quantiser", "statistics", "silent"],
)
def test_other_functions_are_no_neurons(function) -> None:
    network = build_network(lambda: Function(function))
    with neurofed.meter(network) as meter:
        train(network)
    assert (meter.spike_rate, meter.spike_rates, meter.uncounted_layers) == (None, {}, [])
    assert "no spiking neurons" in str(meter)


@pytest.mark.parametrize(
    "function",
    [
        lambda x: fire(x - 0.5),
        lambda x: Spike.apply(x - 0.5),
        lambda x: F.max_pool1d(torch.lt(torch.tensor(0.5), x).to(x), 1),
        lambda x: torch.heaviside(x.detach() - 0.5, torch.zeros(())),
        lambda x: (x - 0.5).sign().relu(),
        lambda x: (fire(x - 0.5) > 0).float(),
        lambda x: F.dropout(fire(x - 0.5)),
    ],
    ids=["straight through", "function", "pool", "heaviside", "sign", "mask of spikes", "dropout"],
)
def test_a_threshold_has_its_true_firing_rate(function) -> None:
    network = build_network(lambda: Function(function))
    with neurofed.meter(network) as meter, torch.no_grad():
        network(INPUTS)
    fired = network[0](INPUTS) > 0.5
    assert meter.spike_rates == {"0": pytest.approx(float(fired.float().mean()))}
    assert meter.multiplications == INPUTS.numel() * 16
    assert 0 < meter.additions <= int(fired.sum()) * CLASSES


def test_a_silent_layer_has_a_rate_of_zero() -> None:
    network = build_network(lambda: Function(lambda x: fire(x - 100)))
    with neurofed.meter(network) as meter:
        train(network)
    assert meter.spike_rates == {"0": 0}


@pytest.mark.parametrize(("returns_spikes", "missing"), [(True, []), (False, ["the neurons before 2"])])
def test_a_threshold_outside_of_torch_is_found_or_named(returns_spikes, missing) -> None:
    def fire_in_numpy(x):
        spikes = torch.from_numpy(x.numpy() > 0.5).float()
        return spikes if returns_spikes else spikes + 0 * x

    network = build_network(lambda: Function(fire_in_numpy))
    with neurofed.meter(network) as meter, torch.inference_mode():
        network(INPUTS)
    assert (meter.uncounted_layers, bool(meter.spike_rates)) == (missing, returns_spikes)


class Stateless(nn.Module):
    def __init__(self):
        super().__init__()
        self.hidden = nn.Linear(12, 16)

    def forward(self, x, membrane=None):
        membrane = self.hidden(x) + (0 if membrane is None else membrane)
        spikes = fire(membrane - 1)
        return spikes, membrane - spikes


@pytest.mark.parametrize("has_gradients", [False, True])
@pytest.mark.parametrize("style", ["state in a layer", "forward", "state as argument"])
def test_the_calls_between_two_resets_are_one_batch(style, has_gradients) -> None:
    network = Stateless() if style == "state as argument" else build_network(Cell)
    with neurofed.meter(network) as meter, torch.set_grad_enabled(has_gradients):
        for _ in range(3):
            state = ()
            if style != "state as argument":
                network[1].reset()
            for frame in INPUTS:
                output = network.forward(frame) if style == "forward" else network(frame, *state)
                state = output[1:] if style == "state as argument" else ()
    assert (meter.trace.steps, meter.examples) == (3, 12)
    assert f"time steps: {STEPS}" in str(meter)


def test_nothing_that_is_missing_looks_like_zero() -> None:
    network = build_network()
    with neurofed.meter(network) as meter:
        train(copy.deepcopy(network))
        train(pickle.loads(pickle.dumps(network)))
    assert (meter.energy_j, meter.seconds, meter.dram_bytes, meter.spike_rate, meter.counted_share) == (None,) * 5
    assert "not a copy" in str(meter)
    with pytest.raises(ConfigError, match="has counted none"):
        meter.draw_mesh()
    with meter:
        network(INPUTS).sum().backward()
    assert "no optimizer" in meter.uncounted_layers[-1]
    with meter:
        train(network)
        network[0](INPUTS)
    assert meter.uncounted_layers[1:] == ["the code between the calls of the layers"]


def test_an_optimizer_that_calls_another_updates_once() -> None:
    class Subclass(torch.optim.Adam):
        def step(self):
            return super().step()

    energies = []
    for kind in (torch.optim.Adam, Subclass):
        network = build_network()
        with neurofed.meter(network) as meter:
            train(network, kind(network.parameters()))
        energies.append(meter.energy_j)
    assert energies[0] == energies[1]


def test_an_error_in_the_loop_leaves_the_module_as_it_was() -> None:
    network = build_network()
    with pytest.raises(RuntimeError, match="shapes cannot be multiplied"), neurofed.meter(network):
        network(torch.ones(2, 3))
    assert not any("forward" in vars(part) for part in network.modules())
    assert not torch.overrides.has_torch_function((INPUTS,))


@pytest.mark.parametrize("container", [SpikingNetwork, lambda layers: nn.Sequential(*layers.values())])
def test_our_own_layers_cost_what_a_core_group_counts(container) -> None:
    torch.manual_seed(0)
    network = container({"0": SpikingLinear(12, 16), "1": Readout(16, CLASSES)})
    twin = SpikingNetwork({"0": SpikingLinear(12, 16, analog_input=True), "1": Readout(16, CLASSES)})
    twin.load_state_dict(dict(zip(twin.state_dict(), network.state_dict().values(), strict=True)))
    group = CoreGroup(twin, Chip.load("core20_28nm"), precision="fp32")
    step = group.train_step(INPUTS, TARGETS, F.cross_entropy, torch.optim.Adam(twin.parameters()))
    with neurofed.meter(network) as meter:
        train_step(network, INPUTS, TARGETS, torch.optim.Adam(network.parameters()))
    assert meter.energy_j == pytest.approx(group.compute_cost(step.trace).energy_j)
    assert (meter.trace.layers, meter.uncounted_layers) == (("0", "1"), [])


@pytest.mark.parametrize("wrap", [lambda network: network, lambda network: SpikingNetwork({"net": network})])
def test_a_core_group_counts_a_torch_module_as_the_meter_does(wrap) -> None:
    network, other = wrap(build_network()), build_network()
    group = CoreGroup(network, Chip.load("core20_28nm"))
    loss = lambda scores, targets: F.cross_entropy(scores.sum(0), targets)  # noqa: E731
    step = group.train_step(INPUTS, TARGETS, loss, torch.optim.Adam(network.parameters()))
    with neurofed.meter(other) as meter:
        train(other)
    assert group.compute_cost(step.trace).energy_j == pytest.approx(meter.energy_j)
    assert (group.coverage.counted_share, group.coverage.list_missing()) == (1, [])


@pytest.mark.slow
def test_a_notebook_gets_the_table_and_the_pictures() -> None:
    network = build_network()
    with neurofed.meter(network, chip="core32_28nm") as meter:
        train(network)
    assert "100 % of the module&#39;s synaptic operations" in meter._repr_html_()
    for picture in (meter.draw_mesh(), meter.draw_timeline()):
        assert ElementTree.fromstring(picture._repr_svg_()).tag.endswith("svg")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"module": len}, "expected a torch module"),
        ({"chip": "core2"}, "no chip named"),
        ({"batch_size": -1}, "got -1"),
    ],
)
def test_wrong_arguments_are_refused(arguments, message) -> None:
    with pytest.raises(ConfigError, match=message):
        neurofed.meter(**{"module": build_network(), **arguments})


def fire_by_mask(x):
    spikes = x.sign()
    spikes[x.abs() <= 0.5] = 0
    return spikes


TERNARY = {
    "two comparisons": lambda x: (x > 0.5).float() - (x < -0.5).float(),
    "two thresholds": lambda x: fire(x - 0.5) - fire(-x - 0.5),
    "sum of two thresholds": lambda x: -fire(-x - 0.5) + fire(x - 0.5),
    "sign": lambda x: (x.abs() > 0.5) * x.sign(),
    "mask": fire_by_mask,
    "scaled rounding": lambda x: 0.3 * x.clamp(-1, 1).round(),
}


@pytest.mark.parametrize("is_inline", [False, True])
@pytest.mark.parametrize("name", TERNARY)
def test_negative_spikes_fire_and_only_add(name, is_inline) -> None:
    network = build_network(lambda: Function(TERNARY[name]))
    if is_inline:
        network.forward = lambda x: network[2](TERNARY[name](network[0](x)))
    with neurofed.meter(network) as meter, torch.no_grad():
        network(INPUTS)
    fired = network[0](INPUTS).abs() > 0.5
    assert meter.spike_rates == {"0": pytest.approx(float(fired.float().mean()))}
    assert meter.additions == int(fired.sum()) * CLASSES


POOLS = {
    "average": lambda x: F.avg_pool1d(x, 2),
    "maximum of the same size": lambda x: F.max_pool1d(x, 3, 1, 1),
    "adaptive": nn.AdaptiveMaxPool1d(2),
    "mean over time": lambda x: x.mean(0),
    "after a dropout": lambda x: torch.sum(input=F.dropout(x), dim=0),
    "slice": lambda x: x[..., :4],
    "sum in place": lambda x: torch.ones_like(x).add_(x),
    "layer norm": lambda x: F.layer_norm(x, x.shape[-1:]),
    "batch norm": lambda x: F.batch_norm(x, None, None, training=True),
}


@pytest.mark.parametrize("pool", POOLS)
@pytest.mark.parametrize("name", TERNARY)
def test_negative_spikes_fire_before_a_pool(name, pool) -> None:
    network = build_network()
    network.forward = lambda x: POOLS[pool](TERNARY[name](network[0](x)))
    with neurofed.meter(network) as meter:
        network(INPUTS)
    fired = network[0](INPUTS).abs() > 0.5
    assert meter.spike_rates == {"0": pytest.approx(float(fired.float().mean()))}


@pytest.mark.parametrize("name", TERNARY)
def test_negative_spikes_fire_if_a_loop_adds_them_up(name) -> None:
    network = build_network()

    def forward(frames):
        total = 0
        for frame in frames:
            total += TERNARY[name](network[0](frame))
        return total

    network.forward = forward
    with neurofed.meter(network) as meter:
        network(INPUTS)
    fired = network[0](INPUTS).abs() > 0.5
    assert meter.spike_rates == {"0": pytest.approx(float(fired.float().mean()))}


@pytest.mark.parametrize("name", TERNARY)
def test_negative_spikes_fire_behind_a_shortcut_of_spikes(name) -> None:
    def fire_straight_through(x):
        return (TERNARY[name](x) - x.clamp(-1, 1)).detach() + x.clamp(-1, 1)

    torch.manual_seed(0)
    network = nn.Sequential(*(x for _ in range(2) for x in (nn.Linear(12, 12), Function(fire_straight_through))))

    def list_spikes(x):
        first = network[1](network[0](x))
        return first, network[3](network[2](first) + first)

    network.forward = lambda x: list_spikes(x)[1]
    with neurofed.meter(network) as meter:
        network(INPUTS)
    rates = [float((spikes.abs() > 0.1).float().mean()) for spikes in list_spikes(INPUTS)]
    assert list(meter.spike_rates.values()) == pytest.approx(rates)


def test_a_surrogate_that_the_network_also_holds_makes_no_second_neurons() -> None:
    class Neurons(need("snntorch", "interop").Leaky):
        def forward(self, x):
            return self.surrogate(x - 0.5)

    network = build_network(lambda: Neurons(0.5))
    network[1].surrogate = Function(fire)
    holder = nn.ModuleList([network[1].surrogate, network])
    holder.forward = network.forward
    with neurofed.meter(holder) as meter:
        holder(INPUTS)
    assert meter.spike_rates == {"1.0": pytest.approx(float((network[0](INPUTS) > 0.5).float().mean()))}


def test_ternary_layers_that_share_a_pool_have_their_own_rates() -> None:
    torch.manual_seed(0)
    network = nn.Sequential(nn.Linear(12, 16), nn.Linear(8, 16), nn.AvgPool1d(2))
    history = {0: [], 1: []}

    def forward(frames):
        membranes = [0, 0]
        for frame in frames:
            x = frame
            for layer in (0, 1):
                membrane = membranes[layer] / 2 + network[layer](x)
                spikes = TERNARY["two thresholds"](membrane)
                membranes[layer] = membrane - spikes / 2
                history[layer].append(spikes)
                x = network[2](spikes)
        return x

    network.forward = forward
    with neurofed.meter(network) as meter, torch.no_grad():
        network(INPUTS)
    assert meter.spike_rates == pytest.approx({str(n): float(torch.stack(x).abs().mean()) for n, x in history.items()})


@pytest.mark.parametrize("name", TERNARY)
def test_ternary_neurons_may_fire_only_positive_spikes(name) -> None:
    network = build_network(lambda: Function(lambda x: TERNARY[name](x.abs()).mean(0)))
    with neurofed.meter(network) as meter:
        network(INPUTS)
    fired = network[0](INPUTS).abs() > 0.5
    assert meter.spike_rates == {"0": pytest.approx(float(fired.float().mean()))}


@pytest.mark.parametrize("missing", ["update", "layer norm"])
def test_a_cost_with_all_synapses_and_a_gap_is_called_incomplete(missing) -> None:
    network = build_network(Sequence if missing == "update" else lambda: nn.LayerNorm(16))
    with neurofed.meter(network) as meter:
        scores = network(INPUTS)
        if missing == "update":
            scores.sum().backward()
    assert (meter.counted_share, len(meter.uncounted_layers)) == (1, 1)
    for text in (str(meter), meter._repr_html_()):
        assert "cost is incomplete" in text
        assert "100 % of" not in text


@pytest.mark.parametrize("x", [INPUTS[0, :1], INPUTS[0, :1].expand(STEPS, -1), INPUTS.round()])
def test_values_are_not_taken_for_scaled_spikes(x) -> None:
    layer = nn.Linear(12, 3)
    with neurofed.meter(layer) as meter, torch.no_grad():
        layer(x)
    assert (meter.additions, meter.multiplications) == (0, 3 * int(x.count_nonzero()))


def test_an_update_without_autograd_is_counted_or_named() -> None:
    network = build_network()
    network[0].weight.grad = torch.ones(16, 12)
    optimizer = torch.optim.Adam(network.parameters())
    with neurofed.meter(network) as declared, torch.no_grad(), declared.batch(examples=4, steps=STEPS):
        network(INPUTS)
        optimizer.step()
    with neurofed.meter(network) as guessed, torch.no_grad():
        network(INPUTS)
        optimizer.step()
    with neurofed.meter(network) as manual, torch.no_grad():
        network(INPUTS)
        network[0].weight.data += 0.01
    assert (declared.prediction, declared.trace.count("0", "update").dense_ops) == (None, 16 * 12)
    assert "neither autograd" in declared.uncounted_layers[0]
    assert "meter.batch" in guessed.uncounted_layers[0]
    assert "no optimizer" in manual.uncounted_layers[0]


def test_a_modules_own_listing_methods_are_not_used() -> None:
    methods = ("modules", "named_modules", "parameters", "named_parameters", "children", "named_children")
    listing = type("Listing", (nn.Sequential,), dict.fromkeys(methods, lambda self: {"name": 0}))
    energies = []
    for kind in (nn.Sequential, listing):
        layers = build_network()
        network = kind(*layers)
        with neurofed.meter(network) as meter:
            train(network, torch.optim.Adam(layers.parameters()))
        energies.append(meter.energy_j)
    assert energies[0] == energies[1]


@pytest.mark.parametrize(
    ("multiply", "share"),
    [
        (lambda x, weight: (x[:, None] * weight).sum(-1), CLASSES / (12 + CLASSES)),
        (lambda x, weight: torch.mm(weight.to_sparse(), x.T).T, None),
        (lambda x, weight: torch.sparse.mm(weight.to_sparse(), x.T).T, None),
        (lambda x, weight: torch.cdist(x, weight, p=1), None),
    ],
)
def test_unseen_synapses_lower_the_share_or_make_it_unknown(multiply, share) -> None:
    network = build_network(nn.ReLU)
    network[0].forward = lambda x: multiply(x, network[0].weight)
    for _ in range(2):  # the second meter does not repeat the audit
        with neurofed.meter(network) as meter, torch.no_grad():
            network(INPUTS[0])
        assert meter.counted_share == share
        assert "100 %" not in str(meter)


@pytest.mark.parametrize("home", ["neuro_engine.engines.mine", None])
def test_a_threshold_is_found_whatever_its_python_module_is_called(home) -> None:
    function = FunctionType((lambda x: (x > 0.5).float()).__code__, {"__name__": home})
    network = build_network(lambda: Function(lambda x: function(x) + 0 * x))
    with neurofed.meter(network) as meter:
        network(INPUTS)
    assert list(meter.spike_rates) == ["0"]
