"""The arguments `train`, `local` and `strategy` of a workload, and the note on tests with training examples."""

import copy
from functools import partial

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from support.common import need
from support.own_round import train
from torch import nn

import neurofed
from neurofed.errors import CheckpointError, ConfigError, RunError
from neurofed.transport.unchanged import omit_unchanged, restore_unchanged

INPUTS = torch.rand(60, 8, generator=torch.Generator().manual_seed(0))
LABELS = INPUTS[:, :3].argmax(1)
CLIENTS = [(INPUTS[:16], LABELS[:16]), (INPUTS[16:40], LABELS[16:40])]
TEST = INPUTS[40:], LABELS[40:]
OPTIONS = {"rounds": 2, "batch_size": 8, "precision": "fp32", "progress": False}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def create_net():
    return nn.Sequential(nn.Linear(8, 6), nn.BatchNorm1d(6), nn.ReLU(), nn.Linear(6, 3))


def get_digest(run):
    return run.rounds[-1]["model_sha256"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{"local_epochs": 2}, {"strategy": "scaffold", "replay": 8, "local_steps": 5, "codec": "top-k"}]
)
def test_the_plain_loop_as_train_gives_the_usual_run(options):
    own, usual = (neurofed.federate(create_net, CLIENTS, TEST, train=t, **OPTIONS, **options) for t in (train, None))
    assert get_digest(own) == get_digest(usual)
    assert own.rounds[-1]["loss"] == pytest.approx(usual.rounds[-1]["loss"])
    assert own.report["final"]["energy_j"] == pytest.approx(usual.report["final"]["energy_j"], rel=0.02)


@pytest.mark.slow
def test_a_pass_without_an_update_has_a_cost_but_is_no_step():
    def train_and_look(model, batches, optimizer, context):
        first = copy.deepcopy(model.state_dict())
        train(model, batches, optimizer, context)
        torch.testing.assert_close(context.global_model.state_dict(), first, rtol=0, atol=0)
        with torch.no_grad():
            labels = torch.cat([targets for inputs, targets in batches if len(model.eval()(inputs))])
        assert context.label_counts.tolist() == labels.bincount(minlength=3).tolist()
        context.state["rounds"] = [*context.state.get("rounds", []), context.round]
        return {"rounds": sum(context.state["rounds"])}

    class Watch:
        def aggregate(self, model, updates):
            seen.append([(u.steps, u.examples, u.metrics.get("rounds"), u.metrics["energy-j"]) for u in updates])
            return model

    seen = []
    for function in (train_and_look, train):
        neurofed.federate(create_net, CLIENTS, TEST, train=function, strategy=Watch(), **OPTIONS)
    assert [row[:3] for row in seen[1]] == [(2, 16, 3), (3, 24, 3)]
    assert seen[2][0][3] < seen[0][0][3] < 2 * seen[2][0][3]


@pytest.mark.slow
def test_accumulated_gradients_are_one_step_on_all_examples():
    def accumulate(model, batches, optimizer, context):
        for inputs, targets in batches:
            (loss := F.cross_entropy(model(inputs), targets)).backward()
        optimizer.step()
        optimizer.zero_grad()
        context.log(loss=loss)

    class Watch:
        def aggregate(self, model, updates):
            seen.extend((u.steps, u.examples, u.metrics["loss"] > 0) for u in updates)
            return model

    seen = []
    neurofed.federate(create_net, CLIENTS, TEST, train=accumulate, strategy=Watch(), **OPTIONS | {"rounds": 1})
    assert seen == [(1, 16, True), (1, 24, True)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"codec": "top-k", "per_round": 1},
        {"privacy": "dp", "settings": {"privacy.noise": 0.001}},
        {"late_layers": 1, "warm_up": 1, "strategy": "fedadam"},
        {"replay": 8, "strategy": "median", "trace": False},
    ],
)
def test_an_own_round_with_local_layers_takes_the_options_of_run(options):
    if "privacy" in options:
        need("dp_accounting", "privacy")
    run = neurofed.federate(create_net, CLIENTS, TEST, train=train, local=["1"], **OPTIONS, **options)
    assert len({row["model_sha256"] for row in run.rounds}) == 2
    assert 0 < run.metrics["loss"] < 5


@pytest.mark.slow
def test_local_layers_stay_on_their_client_and_score_there():
    def remember(model, batches, optimizer, context):
        mean = model[1].running_mean
        assert torch.equal(mean, context.state.get("mean", torch.zeros(6)))
        train(model, batches, optimizer, context)
        context.state["mean"] = mean
        models[context.client] = copy.deepcopy(model)

    models, tests = {}, [(TEST[0][:10], TEST[1][:10]), (TEST[0][10:], TEST[1][10:])]
    run = neurofed.federate(create_net, CLIENTS, tests, train=remember, local=[nn.BatchNorm1d], **OPTIONS)
    net, losses = run.load_into(create_net()).eval(), []
    assert not net[1].running_mean.any()
    for client, (inputs, targets) in enumerate(tests):
        net[1] = models[client][1].eval()
        losses.append(F.cross_entropy(net(inputs), targets).item())
        torch.testing.assert_close(
            run.load_into(create_net(), client=client).state_dict()["1.running_mean"], net[1].running_mean
        )
        torch.testing.assert_close(run.model(client=client)(inputs), net(inputs))
    assert run.metrics["loss"] == pytest.approx(np.mean(losses), rel=1e-5)


@pytest.mark.slow
def test_a_model_without_its_local_layers_is_not_used(tmp_path, caplog):
    options = OPTIONS | {"out": tmp_path}
    run = neurofed.federate(create_net, CLIENTS, TEST, local=[nn.BatchNorm1d], **options)
    predict = lambda: neurofed.predict(np.asarray(TEST[0][0]), run=run)  # noqa: E731
    for use in (run.model, run.network, predict, *(partial(run.export, tmp_path / x) for x in ("m.onnx", "m.nir"))):
        with pytest.raises(ConfigError, match="each client has trained its own layers of local="):
            use()
    assert "were not loaded" not in caplog.text
    for opened in (run, neurofed.open_run(run.folder)):
        net = run.load_into(create_net(), client=1)
        expected = copy.deepcopy(net.state_dict())
        net[0].reset_parameters()
        torch.testing.assert_close(opened.load_into(net).state_dict(), expected, rtol=0, atol=0)
    assert "the layers of local= were not loaded" in caplog.text
    with pytest.raises(ConfigError, match="expected a number from 0 to 1"):
        run.model(client=2)
    with pytest.raises(CheckpointError, match="only their newest local layers"):
        run.model(1, client=0)
    runtime = need("onnxruntime", "onnx")
    session = runtime.InferenceSession(run.export(tmp_path / "m.onnx", client=1))
    scores, *_ = session.run(None, {session.get_inputs()[0].name: np.asarray(TEST[0])})
    expected = run.load_into(create_net(), client=1).eval()(TEST[0]).softmax(1).detach()
    np.testing.assert_allclose(scores, expected, atol=1e-5)


@pytest.mark.slow
def test_a_batch_norm_that_only_a_later_client_reaches_is_trained():
    class Two(nn.ModuleList):
        def forward(self, x, which=0):
            return self[which](x)

    def train_own(model, batches, optimizer, context):
        train(lambda x: model(x, context.client), batches, optimizer, context)

    net = Two([create_net(), create_net()])
    neurofed.federate(net, CLIENTS, TEST, train=train_own, **OPTIONS).load_into(net)
    assert net[1][1].running_mean.any()


@pytest.mark.slow
def test_a_workloads_selection_is_new_in_each_run_and_can_be_switched_off():
    class InTurn:
        calls = 0

        def select_clients(self, clients, round_number):
            self.calls += 1
            return [clients[self.calls % 2]]

    workload = neurofed.define_workload(create_net, CLIENTS, TEST, strategy=InTurn(), rounds=3)
    for _ in range(2):
        run = neurofed.run(workload, progress=False)
        assert [row["examples"] for row in run.rounds] == [24, 16, 24]
    assert run.report["strategy"] == "own:InTurn"
    plain = neurofed.run(workload, rounds=1, settings={"workload.own_strategy": False}, progress=False)
    assert (plain.report["strategy"], plain.rounds[0]["examples"]) == ("fedavg", 40)
    with pytest.raises(ConfigError, match="chooses the clients itself"):
        neurofed.run(workload, per_round=1)
    with pytest.raises(ConfigError, match="sees each update"):
        neurofed.run(workload, privacy="dp")


@pytest.mark.slow
@pytest.mark.parametrize("chosen", [[], [7], None])
def test_a_selection_must_choose_among_its_clients(chosen):
    wrong = type("Wrong", (), {"select_clients": lambda *_: chosen})()
    with pytest.raises(RunError, match=r"Wrong\.select_clients: expected some of the 2 clients"):
        neurofed.federate(create_net, CLIENTS, TEST, strategy=wrong, **OPTIONS)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"train": lambda *_: None}, "train: expected a loss"),
        ({"train": lambda *x: x[3].state.update(net=x[0]) or 1.0}, "'net' holds a value of the type Sequential"),
        ({"train": lambda *x: x[3].log(steps=1)}, "reports 'steps' itself"),
        ({"train": train, "step": train}, "replaces step="),
        ({"train": train, "micro_batch": 4}, "train= gets whole batches"),
        ({"local": ["5"]}, "has no tensors in '5'"),
        ({"local": [nn.LayerNorm]}, "has no tensors in"),
        ({"local": ["1"], "baselines": True}, "without the layers of local="),
    ],
)
def test_mistakes_are_refused_before_the_run(tmp_path, options, text):
    with pytest.raises(ConfigError, match=text):
        neurofed.federate(create_net, CLIENTS, TEST, **OPTIONS | options)
    assert not list(tmp_path.iterdir())


def test_a_models_setting_may_have_the_name_of_a_newer_argument():
    def create(local=False):
        return create_net()

    workload = neurofed.define_workload(create, CLIENTS, TEST, local=True)
    assert (workload.presets["small"].local, workload.local) == (True, ())


def test_only_tensors_with_the_same_bits_are_left_out():
    start = {"same": np.ones((9, 9), np.float32), "sign": np.zeros((), np.float32), "last": np.ones(99, np.float32)}
    trained = {"same": start["same"].copy(), "sign": np.array(-0.0, np.float32), "last": start["last"].copy()}
    trained["last"][-1] = 2
    sent = omit_unchanged(trained, start)
    assert [array.size for array in sent.values()] == [0, 1, 99]
    assert [x.tobytes() for x in restore_unchanged(sent, start).values()] == [x.tobytes() for x in trained.values()]
