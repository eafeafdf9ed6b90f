"""With one client and fp32, `federate` changes a module as a plain torch loop does, or says what differs."""

import contextlib
import re
import sys
import threading
import warnings
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest
import torch
import torch.nn.functional as F
from support.common import need
from support.near_copies import nudge
from support.places import PEERS
from torch import nn
from torch.nn.utils import prune
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.interop.adapted_module import OwnForwardNetwork
from neuro_engine.interop.adapter import adapt_module
from neuro_engine.layers import Dropout, Readout, SpikingLinear
from neuro_engine.layers.shaping import StepDropout
from neuro_engine.network import SpikingNetwork
from neurofed.errors import ConfigError, RunError

EXAMPLES, STEPS, FEATURES, HIDDEN, CLASSES = 12, 5, 8, 16, 3
EPOCHS, LR = 3, 0.1
INPUTS = 4 * torch.rand(EXAMPLES, STEPS, FEATURES, generator=torch.Generator().manual_seed(0))
LABELS = torch.arange(EXAMPLES) % CLASSES
DATA = TensorDataset(INPUTS, LABELS)
ONE_CLIENT = {"rounds": 1, "batch_size": EXAMPLES, "local_epochs": EPOCHS, "precision": "fp32", "progress": False}
SGD = {"optimizer": "sgd", "lr": LR, "momentum": 0.9}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path, str(PEERS)])
    torch.manual_seed(0)


@dataclass
class Case:
    """A module, and what its owner's loop does with it. `federate` gets the same loss and optimizer."""

    net: nn.Module
    forward: Callable | None = None
    loss: Callable | None = None
    optimizer: Callable | None = None
    options: dict = field(default_factory=dict)
    converted: bool = False
    note: str = ""

    def train_in_torch(self) -> None:
        parameters = [x for x in self.net.parameters() if x.requires_grad]
        optimizer = self.optimizer(parameters) if self.optimizer else torch.optim.SGD(parameters, LR, 0.9)
        self.net.train()
        for _ in range(EPOCHS):
            optimizer.zero_grad()
            (self.loss or F.cross_entropy)((self.forward or self.net)(INPUTS), LABELS).backward()
            optimizer.step()


class Reverse(torch.autograd.Function):
    @staticmethod
    def forward(context, x):
        return x.view_as(x)

    @staticmethod
    def backward(context, gradient):
        return -gradient


class Loop(nn.Module):
    """Two layers in a loop over time. The neurons are hand-written, or those of snnTorch."""

    def __init__(self, neurons=None, before=None, after=None, frozen=False):
        super().__init__()
        self.fc, self.before, self.neurons = nn.Linear(FEATURES, HIDDEN), before or nn.Identity(), neurons
        self.after, self.out, self.frozen = after or nn.Identity(), nn.Linear(HIDDEN, CLASSES), frozen

    def fire(self, current, membrane):
        if self.neurons is not None:
            return self.neurons(current, membrane)
        membrane = 0.8 * membrane + current
        spikes = (membrane > 1).float() + (membrane.sigmoid() - membrane.sigmoid().detach())
        return spikes, membrane - spikes.detach()

    def forward(self, x):
        membrane, outputs = 0 if self.neurons is None else self.neurons.init_leaky(), []
        for step in range(STEPS):
            with torch.no_grad() if self.frozen else contextlib.nullcontext():
                spikes, membrane = self.fire(self.before(self.fc(x[:, step])), membrane)
            outputs.append(self.out(self.after(spikes)))
        return torch.stack(outputs).mean(0)


def leaky(**options):
    return need("snntorch", "interop").Leaky(0.9, **options)


def import_peer(name):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # Norse uses torch.jit
        return need(name, "interop")


def run_steps(net, x):
    state, outputs = None, []
    for frame in x.unbind(1):
        output, state = net(frame, state)
        outputs.append(output)
    return torch.stack(outputs).mean(0)


CASES = {}


def case(build):
    CASES[build.__name__] = build
    return build


@case
def hand_written():
    return Case(Loop(before=nn.BatchNorm1d(HIDDEN)), note="a last batch of one")


@case
def ours():
    net = SpikingNetwork({"hidden": SpikingLinear(FEATURES, HIDDEN), "out": Readout(HIDDEN, CLASSES)})
    net.layers["hidden"].gain.data.fill_(1.5)  # else it would be calibrated
    return Case(net, lambda x: net(x.transpose(0, 1)), converted=True)


@case
def ours_with_a_penalty_and_a_mask():
    plain = ours()
    net, mask = plain.net, torch.rand(CLASSES, HIDDEN) < 0.5
    net.layers["out"].weight.register_hook(lambda gradient: gradient * mask)
    return Case(net, plain.forward, lambda y, t: F.cross_entropy(y, t) + 0.01 * net.layers["hidden"].weight.abs().sum())


@case
def snntorch():
    return Case(Loop(leaky(learn_threshold=True)), optimizer=lambda x: torch.optim.RMSprop(x, 1e-3), converted=True)


@case
def snntorch_learned_beta():
    return Case(Loop(leaky(learn_beta=True)), converted=True)


@case
def snntorch_betas_beyond_their_limits():
    neurons = need("snntorch", "interop").Leaky(torch.linspace(-0.1, 1.1, HIDDEN), learn_beta=True)
    return Case(Loop(neurons), converted=True)


@case
def snntorch_fixed_betas_at_their_limits():
    return Case(Loop(need("snntorch", "interop").Leaky(torch.linspace(0, 1, HIDDEN))), converted=True)


@case
def snntorch_learned_betas_and_thresholds():
    beta, threshold = torch.linspace(0.5, 0.9, HIDDEN), torch.linspace(0.5, 1.5, HIDDEN)
    neurons = need("snntorch", "interop").Leaky(beta, threshold, learn_beta=True, learn_threshold=True)
    return Case(Loop(neurons), converted=True)


class RecurrentLoop(Loop):
    def __init__(self, before=None, **options):
        super().__init__(need("snntorch", "interop").RLeaky(0.9, linear_features=HIDDEN, **options), before)

    def forward(self, x):
        state, outputs = self.neurons.reset_mem(), []
        for frame in x.unbind(1):
            state = self.neurons(self.before(self.fc(frame)), *state)
            outputs.append(self.out(state[0]))
        return torch.stack(outputs).mean(0)


@case
def snntorch_two_biases():
    return Case(RecurrentLoop(learn_beta=True), converted=True)


@case
def snntorch_fixed_recurrence():
    return Case(RecurrentLoop(learn_recurrent=False), converted=True)


@case
def snntorch_recurrence_after_a_norm():
    return Case(RecurrentLoop(nn.BatchNorm1d(HIDDEN)), converted=True, note="a last batch of one")


@case
def snntorch_on_request_unconverted():
    return Case(Loop(leaky()), options={"own_forward": True}, note="the setting own_forward is true")


@case
def snntorch_no_grad():
    return Case(Loop(leaky(), frozen=True), note="would train fc.weight, fc.bias differently")


@case
def snntorch_own_backward():
    return Case(Loop(leaky(), after=Reverse.apply), note="would train fc.weight")


@case
def snntorch_norm_in_each_step():
    return Case(Loop(leaky(), before=nn.BatchNorm1d(HIDDEN)), converted=True, note="a last batch of one")


@case
def snntorch_norm_kept_in_evaluation():
    class Fixed(Loop):
        def train(self, mode=True):
            super().train(mode).before.eval()
            return self

    return Case(Fixed(leaky(), before=nn.BatchNorm1d(HIDDEN)), note="not converted")


@case
def snntorch_gradient_mask():
    net, mask = Loop(leaky()), torch.rand(HIDDEN, FEATURES) < 0.2
    net.fc.weight.register_hook(lambda gradient: gradient * mask)
    return Case(net, note="fc.weight has a hook")


@case
def snntorch_rate_penalty_in_a_list():
    net, spikes = Loop(leaky()), []
    net.neurons.register_forward_hook(lambda _layer, _inputs, outputs: spikes.append(outputs[0]))

    def loss(scores, targets):
        rate = torch.stack(spikes).mean()
        spikes.clear()
        return F.cross_entropy(scores, targets) + 5 * rate

    return Case(net, loss=loss, note="neurons has a hook")


@case
def snntorch_l1_penalty():
    net = Loop(leaky())
    return Case(net, loss=lambda y, t: F.cross_entropy(y, t) + 0.01 * net.fc.weight.abs().sum(), note="loss= uses")


@case
def snntorch_groups_by_name():
    net = Loop(leaky())
    groups = lambda _: torch.optim.SGD([{"params": net.fc.parameters(), "lr": 1}, {"params": net.out.bias}], LR)  # noqa: E731
    return Case(net, optimizer=groups, note="optimizer= uses")


@case
def snntorch_groups_by_position():
    groups = lambda x: torch.optim.SGD([{"params": x[:1], "lr": 1}, {"params": x[1:]}], LR)  # noqa: E731
    return Case(Loop(leaky()), optimizer=groups, note="optimizer= may")


@case
def snntorch_loss_of_spikes_and_membranes():
    net = nn.Sequential(nn.Linear(FEATURES, CLASSES), leaky(init_hidden=True, output=True))

    def forward(x):
        net[1].reset_mem()
        return tuple(map(torch.stack, zip(*(net(frame) for frame in x.unbind(1)), strict=True)))

    loss = lambda both, t: F.cross_entropy(both[0].sum(0), t) + 0.1 * both[1].square().mean()  # noqa: E731
    return Case(net, forward, loss, options={"output": lambda both: both}, note="several tensors")


def build_spikingjelly(*middle):
    neuron, functional = (need(f"spikingjelly.activation_based.{name}", "interop") for name in ("neuron", "functional"))
    net = nn.Sequential(nn.Linear(FEATURES, HIDDEN), neuron.ParametricLIFNode(), *middle, nn.Linear(HIDDEN, CLASSES))

    def forward(x):
        functional.reset_net(net)
        return torch.stack([net(frame) for frame in x.unbind(1)]).mean(0)

    return net, forward


@case
def spikingjelly():
    return Case(*build_spikingjelly(), converted=True)


@case
def spikingjelly_pruned():
    net, forward = build_spikingjelly()
    prune.l1_unstructured(net[0], "weight", 0.5)
    return Case(net, forward, note="0 has a hook")


@case
def norse_cells():
    norse = import_peer("norse.torch")
    cell = norse.LIFCell(norse.LIFParameters(v_th=torch.tensor(0.1)))
    net = norse.SequentialState(nn.Linear(FEATURES, HIDDEN), cell, nn.Linear(HIDDEN, CLASSES), norse.LICell())
    return Case(net, lambda x: run_steps(net, x), options={"layout": "step"}, converted=True)


@case
def norse_sequences():
    norse = import_peer("norse.torch")
    layer = norse.LIFRecurrent(FEATURES, HIDDEN, norse.LIFParameters(v_th=torch.tensor(0.1)))
    net = norse.SequentialState(layer, nn.Linear(HIDDEN, CLASSES))
    return Case(net, lambda x: net(x.transpose(0, 1))[0].mean(0), options={"layout": "time-first"}, converted=True)


@case
def sinabs_after_a_run():
    layers, sinabs = import_peer("sinabs.layers"), import_peer("sinabs")
    hidden = nn.Linear(FEATURES, HIDDEN), layers.LIF(2.0), nn.Linear(HIDDEN, HIDDEN), layers.IAF()
    net = nn.Sequential(*hidden, nn.Linear(HIDDEN, CLASSES))
    net(INPUTS)

    def forward(x):
        sinabs.reset_states(net)
        return net(x).mean(1)

    return Case(net, forward, options={"layout": "batch-first"}, note="was not converted")


@case
def own_cell_with_a_state_argument():
    class Cell(nn.Module):
        def __init__(self):
            super().__init__()
            self.fc = nn.Linear(FEATURES, CLASSES)

        def forward(self, x, state):
            membrane = self.fc(x) + (0 if state is None else 0.9 * state[0])
            return membrane, (membrane,)

    net = Cell()
    return Case(net, lambda x: run_steps(net, x), options={"layout": "step"})


@case
def constants_and_a_membrane_in_buffers():
    class Neurons(nn.Module):
        def __init__(self):
            super().__init__()
            self.register_buffer("rest", torch.tensor(-65.0))
            self.register_buffer("mask", torch.zeros(HIDDEN).index_fill(0, torch.tensor(0), -torch.inf))
            self.register_buffer("v", torch.zeros(1))

        def reset_state(self):
            self.v = torch.zeros(1)

        def forward(self, x):
            self.v = 0.9 * self.v + 0.1 * self.rest + x
            return (self.v + self.mask).softmax(1)

    net = Loop(after=Neurons())
    return Case(net, lambda x: net.after.reset_state() or net(x), note="was not converted")


@case
def reset_that_draws_new_weights():
    class Layer(nn.Linear):
        def reset(self):
            self.reset_parameters()

    return Case(Loop(after=Layer(HIDDEN, HIDDEN)), note="was not converted")


@case
def frozen_teacher_that_follows():
    class Teacher(Loop):
        def forward(self, x):
            if self.training:
                self.after.weight.data.lerp_(self.before.weight, 0.5)
            return super().forward(x)

    return Case(
        Teacher(before=nn.Linear(HIDDEN, HIDDEN), after=nn.Linear(HIDDEN, HIDDEN).requires_grad_(False)),
        note="was not converted",
    )


@case
def mask_that_changes_every_third_step():
    class Pruning(nn.Module):
        def __init__(self):
            super().__init__()
            self.register_buffer("calls", torch.tensor(0.0))
            self.register_buffer("mask", torch.ones(HIDDEN))

        def forward(self, x):
            if self.training:
                self.calls += 1
                if self.calls == 3 * STEPS:
                    self.mask = (torch.arange(HIDDEN) > 3).float()
            return x * self.mask

    return Case(Loop(after=Pruning()), note="was not converted")


@case
def observer_of_all_inputs():
    class Observer(nn.Module):
        def __init__(self):
            super().__init__()
            self.register_buffer("range", torch.tensor(1.0))

        def forward(self, x):
            self.range.lerp_(x.detach().abs().max(), 0.1)
            return x / self.range.clone()

    return Case(Loop(before=Observer()), note="keeps a state")


@case
def lambdas_and_hooks_that_name_the_module():
    net = Loop()
    del net.before
    net.norm, net.before = nn.LayerNorm(HIDDEN), lambda x: 2 * net.norm(x)
    net.out.register_forward_pre_hook(lambda _layer, inputs: setattr(net, "rate", inputs[0].mean()))
    return Case(net, loss=lambda scores, targets: F.cross_entropy(scores, targets) + 5 * net.rate, note="has a hook")


def with_own_rate(net, **expected):
    net.fc.weight._optim = {"lr": 0.0}
    net.out.weight.lock = threading.Lock()  # cannot be copied

    def create_optimizer(parameters):
        return torch.optim.SGD([x for x in parameters if not hasattr(x, "_optim")], LR)

    return Case(net, optimizer=create_optimizer, **expected)


@case
def attributes_of_parameters():
    return with_own_rate(Loop(), note="cannot convert the surrogate")


@case
def attributes_of_parameters_in_snntorch():
    return with_own_rate(Loop(leaky()), note="attributes of its parameters")


class TwoHeads(Loop):
    def __init__(self, arrange):
        super().__init__()
        self.arrange, self.side = arrange, nn.Linear(FEATURES, HIDDEN)

    def forward(self, x):
        return self.arrange(self.side(x.mean(1)), super().forward(x))


@case
def a_second_head_that_the_loss_ignores():
    net = TwoHeads(lambda features, scores: (scores, features))
    return Case(net, forward=lambda x: net(x)[0], note="does not depend on side.weight, side.bias")


@case
def features_before_the_scores():
    net = TwoHeads(lambda features, scores: (features, scores))
    return Case(
        net, forward=lambda x: net(x)[1], options={"output": lambda outputs: outputs[-1]}, note="was not converted"
    )


@case
def fixed_batch_size():
    class Fixed(Loop):
        def forward(self, x):
            return super().forward(x).view(EXAMPLES, CLASSES)

    return Case(Fixed(), note=f"only batches of {EXAMPLES}")


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_the_weights_are_those_of_a_plain_loop(name) -> None:
    chosen = CASES[name]()
    before = {key: x.detach().clone() for key, x in chosen.net.named_parameters()}
    options = {"optimizer": chosen.optimizer} if chosen.optimizer else SGD
    run = neurofed.federate(
        chosen.net, [DATA], nudge(DATA), loss=chosen.loss, **ONE_CLIENT, **options, **chosen.options
    )
    assert all(torch.equal(x, before[key]) and x.grad is None for key, x in chosen.net.named_parameters())
    assert isinstance(run.model().network, OwnForwardNetwork) != chosen.converted
    notes = select_differences(run.report["notes"])
    assert chosen.note in " ".join(notes) if chosen.note else not notes
    assert run.report["final"]["energy_j"] > 0

    chosen.train_in_torch()
    expected = {key: x.detach().clone() for key, x in chosen.net.state_dict().items() if x.is_floating_point()}
    assert any(not torch.allclose(expected[key], x, atol=1e-3) for key, x in before.items())
    with torch.no_grad():
        for key, x in chosen.net.state_dict().items():
            if key in before or (x.is_floating_point() and x.shape[:1] != (EXAMPLES,)):  # not the states of neurons
                x.fill_(7)
    trained = run.load_into(chosen.net).state_dict()
    torch.testing.assert_close({key: trained[key] for key in expected}, expected, atol=2e-5, rtol=1e-4)


def select_differences(notes):
    """Without the notes that each run has, on its cost and its scores."""
    return [
        note for note in notes if not re.search("modelled cost|the cost includes|; the (loss is|accuracy takes)", note)
    ]


def list_notes(net, **options):
    workload = neurofed.define_workload(net, [DATA], nudge(DATA), **options)
    return " ".join(select_differences(workload.create_task(workload.presets["small"], 0).list_notes()))


@pytest.mark.slow
def test_a_note_says_what_differs_from_the_loop() -> None:
    class Cell(nn.Linear):
        def forward(self, x, extra=None):
            return super().forward(x), x

    class Flagged(Loop):
        ready = False

        def forward(self, x):
            self.ready |= self.training
            return super().forward(x)

    frozen, flagged = Loop(before=nn.BatchNorm1d(HIDDEN).eval()), Flagged()
    flagged.ready = False
    assert "before: is in evaluation mode" in list_notes(frozen)
    assert "torch.float64, but trains in float32" in list_notes(Loop().double())
    assert "its argument extra stays None" in list_notes(Cell(FEATURES, CLASSES), layout="step")
    assert "ready: changes in training" in list_notes(flagged)
    assert "before.num_batches_tracked: changes" in list_notes(Loop(before=nn.BatchNorm1d(HIDDEN, momentum=None)))
    assert "calibrated" in list_notes(nn.Sequential(SpikingLinear(FEATURES, HIDDEN), Readout(HIDDEN, CLASSES)))


@pytest.mark.slow
def test_a_hook_that_clips_gradients_trains_as_in_torch_with_the_default_precision() -> None:
    net = Loop()
    net.fc.weight.register_hook(lambda gradient: gradient.clamp(-1e-3, 1e-3))
    options = {key: value for key, value in ONE_CLIENT.items() if key != "precision"} | SGD
    with pytest.raises((ConfigError, RunError), match="depends on the size of gradients"):
        neurofed.federate(net, [DATA], nudge(DATA), precision="fp16-stochastic", **options)
    trained = neurofed.federate(net, [DATA], nudge(DATA), **options).load_into(Loop())
    Case(net).train_in_torch()
    torch.testing.assert_close(trained.state_dict(), net.state_dict())


@pytest.mark.slow
def test_an_optimizer_with_parameters_outside_the_module_is_refused() -> None:
    scale = nn.Parameter(torch.ones(()))
    outside = {"loss": lambda y, t: F.cross_entropy(scale * y, t), "optimizer": lambda x: torch.optim.SGD([*x, scale])}
    with pytest.raises(ConfigError, match=r"no part of Loop.*make them attributes of the module"):
        neurofed.federate(Loop(), [DATA], nudge(DATA), progress=False, **outside)
    assert scale == 1


@pytest.mark.slow
def test_a_converted_dropout_draws_as_many_masks_as_the_module() -> None:
    class DropsInput(Loop):
        def __init__(self, is_still):
            super().__init__(leaky())
            self.is_still = is_still

        def forward(self, x):
            x = F.dropout(x, 0.2, self.training)
            membrane, counts = self.neurons.init_leaky(), 0
            for step in range(STEPS):
                spikes, membrane = self.neurons(self.fc(x if self.is_still else x[:, step]), membrane)
                counts = counts + spikes
            return counts

    def find_dropout(net, inputs=INPUTS):
        (dropout,) = (part for part in adapt_module(net, inputs).network.modules() if isinstance(part, Dropout))
        return type(dropout)

    assert find_dropout(Loop(leaky(), after=nn.Dropout(0.2))) is StepDropout
    assert find_dropout(DropsInput(is_still=False)) is StepDropout
    assert find_dropout(DropsInput(is_still=True), INPUTS[:, 0]) is Dropout
    assert find_dropout(build_spikingjelly(nn.Dropout(0.2))[0]) is StepDropout
    lasting = need("spikingjelly.activation_based.layer", "interop").Dropout(0.2)
    assert find_dropout(build_spikingjelly(lasting)[0]) is Dropout


@pytest.mark.slow
def test_what_cannot_train_as_in_the_loop_is_refused(tmp_path) -> None:
    class Stateful(Loop):
        total = 0

        def forward(self, x):
            self.total = self.total + super().forward(x).mean()
            return self.total * super().forward(x)

    net = Loop()
    weight = net.fc.weight
    for module, options, text in [
        (net, {"loss": lambda y, t: F.cross_entropy(y, t) + weight.sum()}, "loss: uses fc.weight of your module"),
        (net, {"optimizer": lambda _: torch.optim.SGD([weight])}, "optimizer: uses fc.weight of your module"),
        (net, {"optimizer": torch.optim.LBFGS}, "pass step="),
        (Stateful(), {}, r"give it a method reset\(\)"),
        (Loop(before=nn.BatchNorm1d(HIDDEN)), {"batch_size": 1}, "cannot train on one example"),
    ]:
        with pytest.raises(ConfigError, match=text):
            neurofed.federate(module, [DATA], nudge(DATA), **options)
    assert weight.grad is None
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_lazy_layers_and_observers_start_from_test_inputs() -> None:
    net = Loop(before=torch.ao.quantization.FakeQuantize(), after=nn.LazyLinear(HIDDEN))
    run = neurofed.federate(net, [DATA], nudge(DATA), **ONE_CLIENT)
    assert "max_val: infinity cannot be averaged" in " ".join(run.report["notes"])
    assert run.load_into(net).after.weight.shape == (HIDDEN, HIDDEN)


@pytest.mark.slow
def test_messages_name_a_tensor_as_the_module_does() -> None:
    net = Loop()
    net.fc.bias.data[0] = 1e30
    with pytest.raises(ConfigError, match=r"tensor 'fc\.bias' of the initial model"):
        neurofed.federate(net, [DATA], nudge(DATA), **ONE_CLIENT)


@pytest.mark.slow
def test_a_constant_that_changes_later_fails_the_run() -> None:
    net = Loop()
    net.register_buffer("mask", torch.ones(1))

    def step(model, inputs, targets, optimizer, context):
        if context.round:
            model.mask.zero_()
        return 0.0

    with pytest.raises(RunError, match="mask: has changed in training"):
        neurofed.federate(net, [DATA], nudge(DATA), step=step, **ONE_CLIENT)


@pytest.mark.slow
def test_constants_do_not_travel_and_get_no_noise() -> None:
    need("dp_accounting", "privacy")
    net = Loop()
    prune.l1_unstructured(net.fc, "weight", 0.5)
    mask, options = net.fc.weight_mask.clone(), {"privacy": "dp", "settings": {"privacy.noise": 0.1}}
    run = neurofed.federate(net, [DATA, DATA], nudge(DATA), rounds=1, progress=False, **options)
    assert torch.equal(run.load_into(net).fc.weight_mask, mask)
    (started,) = (event.run_started for event in run.events() if event.HasField("run_started"))
    assert started.parameters == sum(x.numel() for x in net.parameters())


@pytest.mark.slow
def test_a_run_of_the_last_version_resumes_with_its_converted_network() -> None:
    net = Loop(leaky(learn_beta=True), frozen=True)
    workload = neurofed.define_workload(net, [DATA], nudge(DATA), rounds=2)
    object.__setattr__(workload, "check_training", False)
    whole = neurofed.run(workload, progress=False)
    with pytest.raises(ZeroDivisionError):
        neurofed.run(workload, run_id="cut", progress=lambda _: 1 / 0)
    log = neurofed.open_run("cut").folder / "events.jsonl"
    log.write_text(log.read_text().replace(whole.report["version"], "0.3.0"))
    with pytest.warns(UserWarning, match="continues with its converted network"):
        resumed = neurofed.federate(net, [DATA], nudge(DATA), resume="cut", progress=False)
    assert resumed.rounds[-1]["model_sha256"] == whole.rounds[-1]["model_sha256"]


@pytest.mark.slow
@pytest.mark.parametrize("loss", [None, F.cross_entropy])
@pytest.mark.parametrize("arrange", [lambda f, s: (f, f, s), lambda f, s: [f, s], lambda f, s: {"z": f, "logits": s}])
def test_features_are_not_taken_for_scores(arrange, loss):
    with pytest.raises(ConfigError, match=r"16 values for 3 classes.*fc.weight.*untrained.*output="):
        neurofed.federate(TwoHeads(arrange), [DATA], nudge(DATA), loss=loss, **ONE_CLIENT)


@pytest.mark.slow
def test_an_own_step_is_told_which_output_is_scored():
    def step(model, inputs, targets, optimizer):
        return F.cross_entropy(model(inputs)[1], targets)

    assert "the run scores the first output" in list_notes(TwoHeads(lambda *outputs: outputs), step=step)
