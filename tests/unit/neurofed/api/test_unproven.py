"""What a trial has not proven is left to the user's code, or refused. `test_users_habits.py` draws many more cases."""

import itertools
import json
from dataclasses import replace

import pytest
import torch
import torch.nn.functional as F
from support.common import need
from support.habits import CLASSES, FEATURES, STEPS, ByHand, Habits, Net
from torch import nn

import neurofed
from neuro_engine.interop.adapter import adapt_module
from neuro_engine.layers import Readout, SpikingLinear
from neurofed.errors import ConfigError

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.manual_seed(0)


def draw(steps=STEPS, examples=12):
    return 2 * torch.rand(examples, steps, FEATURES), torch.arange(examples) % CLASSES


def federate(net, train=None, **options):
    return neurofed.federate(net, [train or draw()], draw(), rounds=1, precision="fp32", progress=False, **options)


class Schedule:
    calls = 0


def count_in_class(_net):
    Schedule.calls += 1


@pytest.mark.parametrize(
    ("act", "cause"),
    [
        (lambda net: net.first.weight.data.clamp_(-5, 5), "first.weight"),
        (count_in_class, "Schedule.calls"),
        (lambda net: next(net.numbers), "the iterator `numbers`"),
        (lambda net: net.training or net.history.append(0), "the length of `history`"),
    ],
)
def test_a_note_names_what_each_call_changes(act, cause):
    class Acting(Net):
        def forward(self, x):
            act(self)
            return super().forward(x)

    net = Acting(Habits())
    if "iterator" in cause:
        net.numbers = iter(range(10**6))
    assert f"own forward method: each call changes {cause}," in adapt_module(net, draw()[0]).note


def test_a_librarys_own_hook_is_not_blamed():
    layer = need("snntorch", "interop").LeakyParallel(FEATURES, 16, beta=0.9, learn_beta=True)
    note = adapt_module(nn.Sequential(layer, nn.Linear(16, CLASSES)), draw()[0], layout="time-first").note
    assert "LeakyParallel" in note
    assert "hook" not in note


def test_a_site_with_longer_sequences_is_refused_before_it_trains(tmp_path):
    (tmp_path / "sites/worker-0").mkdir(parents=True)
    (tmp_path / "sites/worker-0/data").write_text("any")
    data, net = draw(14, 40), Net(Habits(detach_period=8))
    workload = neurofed.define_workload(net, load=lambda _: data, input_shape=(STEPS, FEATURES), classes=CLASSES)
    with pytest.raises(ConfigError, match=r"trains otherwise than the module.*own_forward=True.*\(14, 10\)"):
        neurofed.run(workload, workers=1, rounds=1, data={"site": tmp_path / "sites"}, progress=False)


def test_a_prediction_at_a_length_that_differs_is_an_error():
    run = federate(Net(Habits(output="sum over a constant")))
    proven, longer = neurofed.predict([draw(steps)[0][0].numpy() for steps in (STEPS, 14)], run=run)
    assert not proven.error
    assert "gives other outputs than the module" in longer.error


def test_a_loss_that_reads_long_sequences_otherwise_is_refused():
    with pytest.raises(ConfigError, match=r"long sequences otherwise.*output="):
        federate(Net(Habits()), draw(14), loss=lambda out, y: F.cross_entropy(out[:STEPS].mean(0), y))


def compute_late_loss(output, targets):
    return F.cross_entropy(output[3:].mean(0), targets)


def test_the_advice_for_an_unknown_readout_works():
    net, (inputs, _) = Net(Habits()), draw()
    options = {"output": lambda out: (out[3:].mean(0), out), "loss": lambda outs, y: compute_late_loss(outs[1], y)}
    run = federate(net, **options)
    torch.testing.assert_close(run.model()(inputs), Habits().call(run.load_into(net), inputs)[3:].mean(0))


def test_own_metrics_train_with_an_unknown_readout_but_the_model_does_not_guess():
    run = federate(Net(Habits()), loss=compute_late_loss, metrics=lambda _net, _batches: {"mine": 1.0})
    assert (run.accuracy, run.metrics["mine"]) == (None, 1.0)
    for use in (lambda: run.model()(draw()[0]), run.network, lambda: run.export("net.onnx")):
        with pytest.raises(ConfigError, match="its scores are not known"):
            use()


@pytest.mark.parametrize(
    ("compute_loss", "words"),
    [
        (lambda outs, y: F.cross_entropy(outs[-1], y), "the last time step"),
        (lambda outs, y: F.cross_entropy(torch.stack(outs).amax(0), y), "the maximum over time"),
        (lambda outs, y: sum(F.multi_margin_loss(out, y, p=2) for out in outs), "the mean over time"),
    ],
)
def test_a_loop_that_calls_the_module_in_each_step_shows_its_readout(compute_loss, words):
    def train(net, batches, optimizer, context):
        for inputs, targets in batches:
            optimizer.zero_grad()
            (loss := compute_loss([net(frame) for frame in inputs.unbind(1)], targets)).backward()
            optimizer.step()
            context.log(loss=loss)

    net = nn.Sequential(nn.Linear(FEATURES, 16), ByHand(), nn.Linear(16, CLASSES))
    run = neurofed.federate(net, [draw()], draw(), train=train, layout="step", rounds=1, progress=False)
    assert f"the accuracy takes {words}" in str(run.report["notes"])


@pytest.mark.parametrize("steps", [0, STEPS])
def test_a_model_takes_the_batches_of_its_task_and_of_a_loader_alike(steps):
    """With as many examples as time steps, no shape tells their order."""
    net, (inputs, targets) = nn.Sequential(SpikingLinear(FEATURES, 16), Readout(16, CLASSES)), draw(examples=STEPS)
    inputs = inputs[:, 0] if steps else inputs
    run = neurofed.federate(net, [(inputs + 1, targets)], (inputs, targets), steps=steps, rounds=1, progress=False)
    frames = inputs.expand(steps, -1, -1) if steps else inputs.transpose(0, 1)
    expected, model, task = run.load_into(net).eval()(frames).float(), run.model(), run.task()
    (batch,) = task.test_batches()
    for given in (inputs, batch.inputs, batch.inputs.clone()):
        torch.testing.assert_close(model(given), expected)
    assert task.evaluate(model) == pytest.approx({name: run.metrics[name] for name in ("accuracy", "loss")})

    optimizer = task.optimizer(fresh := task.build_model())
    for batch in itertools.islice(task.train_batches(0, 1, 1, 0), 1):
        assert set(batch.inputs.flatten().tolist()) == set((inputs + 1).flatten().tolist())
        task.loss(fresh(batch.inputs), batch.targets).backward()
    assert all(x.grad is not None for x in optimizer.param_groups[0]["params"])


@pytest.mark.parametrize(
    ("habits", "setting"),
    [(Habits(memory="random"), "force_conversion"), (replace(Habits(), output="(B, T, C)"), "own_forward")],
)
def test_a_model_of_version_0_10_keeps_its_tensors(habits, setting):
    """That version converted the first module, and not the second."""
    net, data = Net(habits), ([draw()], draw())
    run = neurofed.run(neurofed.define_workload(net, *data, **{setting: True}), rounds=1, progress=False)
    expected = run.model()(data[1][0])
    first, *others = (log := run.folder / "events.jsonl").read_text().splitlines(keepends=True)
    stored = (event := json.loads(first))["run_submitted"]["spec"]["resolved_settings"]
    stored["own_forward"] = "false"
    del stored["force_conversion"]
    log.write_text("".join([json.dumps(event), "\n", *others]))
    later = neurofed.open_run(run.folder, workload=neurofed.define_workload(net, *data))
    assert torch.equal(later.model()(data[1][0]), expected)
