"""A teacher, or any other module that runs in a step, is counted or named."""

import copy
import threading

import pytest
import torch
import torch.nn.functional as F
from support.near_copies import nudge
from support.own_networks import Sequence
from torch import nn

import neurofed
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.layers import Readout, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Engine

INPUTS = 3 * torch.rand(6, 4, 12, generator=torch.Generator().manual_seed(0))


def build_network(width=16, *more):
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(12, width), *more, Sequence(), nn.Linear(width, 5))


def run_step(add_loss, time_steps=6, after=lambda: None):
    network = build_network()
    group, optimizer = (
        CoreGroup(network, Chip.load("core20_28nm"), precision="fp32"),
        torch.optim.SGD(network.parameters(), 0.0),
    )

    def step():
        scores = network(INPUTS)
        (nn.MSELoss()(scores, scores.detach() + 1) + add_loss(network, scores)).backward()
        optimizer.step()
        after()
        return {"loss": 0.0}

    return group, group.run_own_step(step, optimizer, 4, time_steps).trace


def distil(teacher, scores):
    with torch.no_grad():
        taught = teacher(INPUTS)
    return F.mse_loss(scores, taught)


@pytest.mark.parametrize("time_steps", [6, 0], ids=["declared", "guessed"])
def test_a_copy_of_the_network_costs_a_forward_pass(time_steps):
    call_in_torch = nn.Module._call_impl
    group, plain = run_step(lambda *_: 0, time_steps)
    _, taught = run_step(lambda network, scores: distil(copy.deepcopy(network), scores), time_steps)
    assert taught.layers == (*plain.layers, "other#Sequential.0", "other#Sequential.2")
    for layer in plain.layers:
        assert taught.count(f"other#Sequential.{layer}", Engine.FP) == plain.count(layer, Engine.FP)
        assert not taught.count(f"other#Sequential.{layer}", Engine.WG).dense_ops
    assert (taught.steps, taught.samples) == (1, 4)
    assert 1.01 < group.compute_cost(taught).energy_j / group.compute_cost(plain).energy_j < 2
    assert nn.Module._call_impl is call_in_torch


def test_a_teacher_changes_no_firing_rate_and_its_gaps_are_named():
    _, plain = run_step(lambda *_: 0)
    teacher = build_network(64, nn.LayerNorm(64))
    group, taught = run_step(lambda _, scores: distil(teacher, scores))
    assert taught.mean_spike_rate() == plain.mean_spike_rate() != taught.spike_rate("other#Sequential.0")
    assert group.coverage.list_missing() == ["1 (in other#Sequential)"]


def test_a_second_module_that_trains_has_its_backward_pass_and_its_update():
    head = nn.Linear(5, 7)
    _, trace = run_step(lambda _, scores: head(scores).sum(), after=torch.optim.SGD(head.parameters(), 0.1).step)
    assert [trace.count("other#Linear.layer", engine).dense_ops for engine in Engine] == [24 * 35] * 3 + [42]


def test_a_wrapper_and_another_thread_add_nothing():
    def add_loss(network, _scores):
        thread = threading.Thread(target=build_network(), args=[INPUTS])
        thread.start()
        thread.join()
        return nn.Sequential(network)(INPUTS).sum()

    assert run_step(add_loss)[1].layers == ("0", "2")


def test_a_meter_names_another_module():
    network, teacher = build_network(), build_network()
    with neurofed.meter(network) as meter, torch.no_grad():
        nn.MSELoss()(network(INPUTS), teacher(INPUTS))
    assert meter.uncounted_layers == ["another module (Sequential)"]
    assert "100 %" not in str(meter)


@pytest.mark.slow
def test_a_run_counts_the_teacher_of_a_step_and_names_that_of_a_loss(tmp_path, capsys):
    teacher, data = nn.Linear(5, 5), (INPUTS.transpose(0, 1), torch.arange(4))

    def loss(scores, targets):
        return F.cross_entropy(scores + teacher(scores).detach(), targets)

    def step(model, inputs, targets, optimizer):
        value = loss(model(inputs.transpose(0, 1)), targets)
        value.backward()
        optimizer.step()
        return value

    reports = []
    for option in ({"loss": loss}, {"step": step}):
        network = SpikingNetwork({"hidden": SpikingLinear(12, 16, analog_input=True), "scores": Readout(16, 5)})
        reports.append(neurofed.federate(network, [data], nudge(data), rounds=1, out=tmp_path, **option).report)
    said = "".join(capsys.readouterr())
    assert "leaves out Linear, which loss= calls" in said
    assert "includes other modules that a step calls, as the layers of other#Linear" in said
    assert "other#Linear.layer/place" in reports[1]["step"]["counts"]
    assert reports[1]["operation_energy"]["dense_multiply_adds"] == 17 * 16


@pytest.mark.slow
def test_the_global_model_of_an_own_round_is_counted(tmp_path):
    def train(model, batches, optimizer, context):
        for inputs, _ in batches:
            loss = F.mse_loss(model(inputs), context.global_model(inputs) + 1)
            loss.backward()
            optimizer.step()
            context.log(loss=loss)

    data = INPUTS[0], torch.arange(4)
    counts = neurofed.federate(nn.Linear(12, 4), [data], nudge(data), rounds=1, train=train, out=tmp_path).report[
        "step"
    ]["counts"]
    assert counts["other#Linear.layer/in_channels"] == counts["layer/in_channels"] == 12


class Projection(nn.Module):
    def __init__(self):
        super().__init__()
        self.weight = nn.Parameter(torch.ones(5, 12))

    def forward(self, x):
        return F.linear(x, self.weight).sum(0)


@pytest.mark.parametrize("build", [Projection, lambda: SpikingNetwork({"out": Readout(12, 5, analog_input=True)})])
def test_a_teacher_that_is_called_by_its_forward_method_is_named_and_counted(build):
    teacher, student = build(), build_network()
    forward = type(teacher).forward
    with neurofed.meter(student) as meter:
        distil(teacher.forward, student(INPUTS).sum(0))
    assert meter.uncounted_layers == [f"another module ({type(teacher).__name__})"]
    _, called = run_step(lambda _, scores: distil(teacher, scores.sum(0)))
    _, direct = run_step(lambda _, scores: distil(teacher.forward, scores.sum(0)))
    assert list(direct) == list(called)
    assert type(teacher).forward is forward


@pytest.mark.slow
def test_a_run_pays_the_same_for_a_teacher_however_its_loop_calls_it(tmp_path):
    teacher = SpikingNetwork({"hidden": SpikingLinear(12, 512), "scores": Readout(512, 4)}).eval()
    data = INPUTS[0], torch.arange(4)

    def measure_energy_j(call):
        def train(model, batches, optimizer, context):
            for inputs, targets in batches:
                loss = F.cross_entropy(model(inputs), targets)
                with torch.no_grad():
                    call(inputs.expand(4, -1, -1))
                loss.backward()
                context.log(loss=loss)

        options = {"rounds": 1, "train": train, "out": tmp_path, "progress": False}
        return neurofed.federate(lambda: nn.Linear(12, 4), [data], nudge(data), **options).report["final"]["energy_j"]

    without, called = measure_energy_j(lambda _: None), measure_energy_j(teacher)
    assert called > 1.5 * without
    direct = measure_energy_j(lambda x: teacher.forward(x))  # noqa: PLW0108 (the loop looks the method up)
    assert direct == pytest.approx(called)
    stored = teacher.forward
    assert measure_energy_j(stored) == pytest.approx(called)
    assert measure_energy_j(lambda x: teacher(x=x)) == pytest.approx(called)
    twice = measure_energy_j(lambda x: (teacher(x), teacher(x)))
    assert measure_energy_j(lambda x: (stored(x), stored(x=x))) == pytest.approx(twice)
