"""`federate` says what it has found out about a module's output, and the module's own names and shapes work."""

import copy

import pytest
import torch
import torch.nn.functional as F
from flwr.app import ArrayRecord, ConfigRecord, Context, Message, RecordDict
from support.common import need
from support.near_copies import nudge
from support.own_networks import Integer, Sequence, fire
from torch import nn

import neurofed
from neuro_engine.interop.adapted_module import describe_guessed_steps
from neuro_engine.interop.convert_layers import convert_batch_norm
from neuro_engine.trace import Trace
from neurofed import flower
from neurofed.errors import CheckpointError, ConfigError
from worker.client_app import app
from workloads import registry

INPUTS, TARGETS = torch.rand(8, 6, 12, generator=torch.Generator().manual_seed(0)), torch.arange(8) % 3
DATA = INPUTS, TARGETS


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.manual_seed(0)


def federate(module, **options):
    return neurofed.federate(
        module, [DATA], nudge(DATA), rounds=1, batch_size=8, precision="fp32", progress=False, **options
    )


class Function(nn.Module):
    def __init__(self, function):
        super().__init__()
        self.function = function

    def forward(self, x):
        return self.function(x)


def build_silent():
    """In evaluation mode, its untrained norm leaves the neurons below their threshold."""
    norm = [nn.Flatten(0, 1), nn.BatchNorm1d(16), nn.Unflatten(0, (6, -1))]
    module = nn.Sequential(nn.Linear(12, 16), *norm, Sequence(), nn.Linear(16, 3, bias=False))
    module[2].running_var.fill_(1e4)
    return module


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build", "reduce", "words"),
    [
        (build_silent, torch.mean, "the mean over time"),
        (lambda: nn.Sequential(nn.Linear(12, 3), Function(lambda x: 8 * x), Integer()), torch.sum, "the spike counts"),
    ],
)
def test_the_layer_that_makes_the_output_decides_the_loss(build, reduce, words) -> None:
    module = build()
    run = federate(module, layout="time-first")
    expected = F.cross_entropy(reduce(module(INPUTS.transpose(0, 1)), 0), TARGETS)
    assert run.rounds[-1]["train_loss"] == pytest.approx(expected.item(), rel=1e-4)
    assert any(f"its time steps on axis 0; the loss is the cross-entropy of {words}" in x for x in run.report["notes"])
    assert (run.report["counted_share"], run.report["uncounted_layers"]) == (1, [])
    assert "includes 100 % of the module" in (run.folder / "report.html").read_text()


@pytest.mark.slow
def test_an_output_whose_time_steps_cannot_be_found_is_refused() -> None:
    mixed = Function(lambda x: x.flatten(1).softmax(1).view(-1, 4, 9))
    with pytest.raises(ConfigError, match=r"which axis of the output \(7, 4, 9\).*output="):
        federate(nn.Sequential(nn.Linear(12, 6), mixed), layout="batch-first")


@pytest.mark.slow
def test_a_network_without_neurons_has_no_firing_rate() -> None:
    run = federate(nn.Sequential(nn.Flatten(), nn.Linear(72, 8), nn.ReLU(), nn.Linear(8, 3)))
    assert run.report["final"]["spike_rate"] is None


@pytest.mark.slow
def test_neurons_for_whole_sequences_find_their_layout() -> None:
    snn = need("snntorch", "interop")
    layers = nn.Linear(12, 16), snn.StateLeaky(0.9, channels=16), Function(lambda x: x[0]), nn.Linear(16, 3)
    assert "takes (T, B, ...)" in " ".join(neurofed.profile(nn.Sequential(*layers), DATA).notes)
    neuron = need("spikingjelly.activation_based.neuron", "interop")
    module = nn.Sequential(nn.Linear(12, 16), neuron.ILIFNode(step_mode="m"), nn.Linear(16, 3))
    assert neurofed.profile(module, (INPUTS[:, 0], TARGETS), steps=1).layers[0]["spike_rate"] > 0


def build_batch_first(neurons=Sequence):
    swap, add = Function(lambda x: x.transpose(0, 1)), Function(lambda x: x.sum(0))
    return nn.Sequential(swap, nn.Linear(12, 16), neurons(), nn.Linear(16, 3), add)


def prepare(module, data=DATA, layout="batch-first", **options):
    workload = neurofed.define_workload(module, [data], data, layout=layout, **options)
    return workload.create_task(workload.presets["small"], 0).prepared


@pytest.mark.slow
def test_a_run_and_a_profile_name_guessed_time_steps() -> None:
    module = build_batch_first().append(nn.LayerNorm(3))
    note = "guesses the time steps of Sequential (6 in a trial call): declare their number with module_steps="
    run = federate(module)
    for text in (
        str(run.report["notes"]),
        (run.folder / "report.html").read_text(),
        str(neurofed.profile(module, DATA)),
    ):
        assert note in text
        assert "cost is incomplete" in text
        assert "100 % of the module" not in text
    declared = federate(module, module_steps=6)
    assert "module_steps" not in f"{declared.report['notes']} {neurofed.profile(module, DATA, module_steps=6)}"
    assert declared.report["final"]["energy_j"] == run.report["final"]["energy_j"]


@pytest.mark.parametrize(
    ("build", "options"),
    [
        (lambda: build_batch_first(nn.ReLU), {}),
        (lambda: build_batch_first()[1:], {"layout": "time-first"}),
        (build_batch_first, {"steps": 6, "data": (INPUTS[:, 0], TARGETS)}),
    ],
)
def test_known_time_steps_are_not_called_a_guess(build, options) -> None:
    assert not describe_guessed_steps(prepare(build(), **options).adapted.network)


@pytest.mark.parametrize(("declared", "steps"), [(0, 1), (6, 6)])
def test_module_steps_replaces_a_wrong_guess(declared, steps) -> None:
    prepared = prepare(build_batch_first(lambda: Function(lambda x: fire(x.cumsum(0)))), module_steps=declared)
    network = prepared.adapted.build_network()
    assert ("(1 in a trial call)" in str(describe_guessed_steps(network))) == (not declared)
    with network.recording(trace := Trace()):
        network(prepared.draw_batch(8).inputs)
    assert [shape.steps for shape in trace.geometry.values()] == [steps, steps]


def test_wrong_or_needless_module_steps_are_named() -> None:
    assert "do not fit module_steps=3" in str(prepare(build_batch_first(), module_steps=3, own_forward=True).notes)
    assert "has no effect" in str(prepare(build_batch_first()[1:], layout="time-first", module_steps=6).notes)
    for value in (-1, 2.0, True):
        with pytest.raises(ConfigError, match=f"module_steps: .* got {value}"):
            prepare(build_batch_first(), module_steps=value)


def test_a_refused_layout_names_the_argument() -> None:
    with pytest.raises(ConfigError, match="pass layout='time-first'"):
        neurofed.profile(nn.Linear(5, 3), DATA)


def test_a_converted_batch_norm_of_many_values_with_channels_last_is_exact() -> None:
    current = (0.3 * (torch.rand(32, 128, 128, 2) < 0.1) + 0.1).permute(0, 3, 1, 2)
    norm = convert_batch_norm(nn.BatchNorm2d(2, momentum=1.0))
    norm(current.unflatten(0, (4, 8)))
    torch.testing.assert_close(norm.running_var.double(), current.double().var((0, 2, 3)), rtol=1e-5, atol=0)


class LateGain(nn.Module):
    """As SLAYER's delays, its gain is drawn in the first call."""

    def __init__(self, classes=3):
        super().__init__()
        self.scores, self.gain, self.has_run = nn.Linear(12, classes), nn.Parameter(torch.ones(1)), False

    def forward(self, x):
        if not self.has_run:
            self.gain.data, self.has_run = torch.rand(x.shape[-1]), True
        return self.scores(x.mean(1) * self.gain)


@pytest.mark.slow
def test_weights_go_back_into_a_module_that_shapes_them_late() -> None:
    module, other = LateGain(), LateGain(4)
    run = neurofed.open_run(federate(module, layout="batch-first").folder)
    loss = F.cross_entropy(run.load_into(module)(INPUTS), TARGETS)
    assert loss.item() == pytest.approx(run.metrics["loss"], rel=1e-5)
    with pytest.raises(CheckpointError, match="another network"):
        run.load_into(other)
    assert not other.has_run


def build_converted():
    snn = need("snntorch", "interop")
    return nn.Sequential(nn.Linear(12, 16), snn.Leaky(0.9, 0.5, init_hidden=True), nn.Linear(16, 3))


def build_own():
    return nn.Sequential(nn.Flatten(), nn.Linear(72, 16), nn.BatchNorm1d(16), Integer(), nn.Linear(16, 3))


def ask_client(build, state, kind):
    workload = neurofed.define_workload(
        build, [DATA], nudge(DATA), name="mine", precision="fp32", optimizer="sgd", lr=0.1
    )
    with registry.provide(workload):
        flower.set_identity(1, 1)
        config = ConfigRecord({"workload": "mine", "preset": "small", "server-round": 1, "seed": len(build.__name__)})
        message = Message(RecordDict({"arrays": ArrayRecord(state), "config": config}), 2, kind)
        node = {"partition-id": 0, "num-partitions": 1, "state-dir": "state"}
        return app(message, Context(1, 2, node, RecordDict(), {})).content


@pytest.mark.slow
@pytest.mark.parametrize("build", [build_own, build_converted])
def test_a_flower_server_sends_and_gets_the_state_of_its_module(build) -> None:
    module = build()
    trained = copy.deepcopy(module)
    trained.load_state_dict(ask_client(build, module.state_dict(), "train")["arrays"].to_torch_state_dict())
    scores = module(INPUTS) if build is build_own else sum(module(frame) for frame in INPUTS.unbind(1)) / 6
    F.cross_entropy(scores, TARGETS).backward()
    for ours, theirs in zip(trained.parameters(), module.parameters(), strict=True):
        torch.testing.assert_close(ours, theirs - 0.1 * theirs.grad, atol=1e-5, rtol=1e-4)
    assert ask_client(build, trained.state_dict(), "evaluate")["metrics"]["num-examples"] == 8


@pytest.mark.slow
def test_a_constant_that_the_worker_would_not_use_is_refused() -> None:
    state = {**build_converted().state_dict(), "1.beta": torch.tensor(0.5)}
    with pytest.raises(ConfigError, match=r"'1\.beta' is a constant"):
        ask_client(build_converted, state, "train")
