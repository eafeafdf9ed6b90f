"""A user's own local step and metrics in `federate`, with the examples of the manual."""

import copy
import runpy
from pathlib import Path

import pytest
import torch
import torch.nn.functional as F
from support.common import need
from support.near_copies import nudge
from torch import nn
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.layers import Readout, SpikingLinear
from neurofed.errors import ConfigError, RunError

EXAMPLES = Path(__file__).parents[4] / "examples"
INPUTS = 2 * torch.rand(40, 4, 8, generator=torch.Generator().manual_seed(0))
LABELS = INPUTS.sum(1)[:, :3].argmax(1)
DATA = TensorDataset(INPUTS, LABELS)
ROWS = slice(0, 24), slice(24, 40)
CLIENTS = [TensorDataset(*DATA[rows]) for rows in ROWS]
ONE_STEP = {"rounds": 1, "batch_size": 24, "optimizer": "sgd", "momentum": 0, "lr": 0.5, "progress": False}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.manual_seed(0)


def make_layers():
    hidden = SpikingLinear(8, 16)
    hidden.gain.data.fill_(1.5)  # else it would be calibrated
    return hidden, Readout(16, 3)


def assert_descends(run, net, find_gradients):
    """The run's model is one step of SGD from `net`, with the mean of the clients' gradients."""
    gradients = [find_gradients(copy.deepcopy(net), *DATA[rows]) for rows in ROWS]
    expected = [w - 0.5 * (0.6 * a + 0.4 * b) for w, a, b in zip(net.parameters(), *gradients, strict=True)]
    torch.testing.assert_close(list(run.load_into(copy.deepcopy(net)).parameters()), expected, atol=1e-5, rtol=1e-4)


def plain_step(model, inputs, targets, optimizer):
    optimizer.zero_grad()
    (loss := F.cross_entropy(model(inputs.transpose(0, 1)), targets)).backward()
    optimizer.step()
    return loss


@pytest.mark.slow
def test_sam_descends_with_the_gradient_of_the_worst_weights_and_pays_for_two_passes() -> None:
    def find_gradients(net, x, y):
        F.cross_entropy(net(x.transpose(0, 1)), y).backward()
        norm = torch.cat([w.grad.flatten() for w in net.parameters()]).norm()
        for w in net.parameters():
            w.data += 0.05 * w.grad / norm
        return torch.autograd.grad(F.cross_entropy(net(x.transpose(0, 1)), y), list(net.parameters()))

    net = nn.Sequential(*make_layers())
    run = neurofed.federate(net, CLIENTS, nudge(DATA), step=runpy.run_path(EXAMPLES / "sam.py")["sam"], **ONE_STEP)
    assert_descends(run, net, find_gradients)
    once, usual = (neurofed.federate(net, CLIENTS, nudge(DATA), **ONE_STEP, **o) for o in ({"step": plain_step}, {}))
    twice_j, once_j, usual_j = (each.report["final"]["energy_j"] for each in (run, once, usual))
    assert once_j == pytest.approx(usual_j, rel=0.02)
    assert 1.3 * once_j < twice_j < 2 * once_j  # the update is done once


@pytest.mark.slow
def test_a_penalty_and_a_metric_get_all_outputs() -> None:
    def find_gradients(net, x, y):
        spikes = net[0](x.transpose(0, 1))
        return torch.autograd.grad(F.cross_entropy(net[1](spikes), y) + 2 * spikes.mean(), list(net.parameters()))

    class Watch:
        def aggregate(self, model, updates):
            rates.update({u.client: u.metrics["rate"] for u in updates})
            return {name: 0.6 * updates[0].model[name] + 0.4 * updates[1].model[name] for name in model}

    example, rates = runpy.run_path(EXAMPLES / "rate_penalty.py"), {}
    net, functions = example["Net"](*make_layers()), {"step": example["penalised_step"], "strategy": Watch()}
    run = neurofed.federate(net, CLIENTS, nudge(DATA), metrics=example["measure_rate"], **functions, **ONE_STEP)
    assert_descends(run, net, find_gradients)
    assert rates == pytest.approx({n: net(INPUTS[rows])[1].mean().item() for n, rows in enumerate(ROWS)})
    scores, spikes = run.load_into(net)(INPUTS)
    assert run.metrics["rate"] == pytest.approx(spikes.mean().item())
    assert run.accuracy == pytest.approx((scores.argmax(1) == LABELS).float().mean().item())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["sam", "rate_penalty"])
def test_the_examples_learn_the_digits(name) -> None:
    runpy.run_path(str(EXAMPLES / f"{name}.py"), run_name="__main__")
    (folder,) = Path("runs").iterdir()
    assert neurofed.open_run(folder).accuracy > 0.85


@pytest.mark.slow
def test_a_step_knows_its_client_and_may_use_a_closure() -> None:
    def step(model, inputs, targets, optimizer, context):
        def closure():
            optimizer.zero_grad()
            (loss := F.cross_entropy(model(inputs), targets)).backward()
            return loss

        seen.append((*context, len(targets)))
        return optimizer.step(closure)

    net, seen = nn.Sequential(nn.Flatten(), nn.Linear(32, 3)), []
    clients = [TensorDataset(*DATA[: 2 + n]) for n in range(11)]
    options = {"rounds": 1, "batch_size": 11, "progress": False}
    neurofed.federate(net, clients, nudge(DATA), step=step, optimizer=lambda x: torch.optim.LBFGS(x, 0.1, 2), **options)
    expected = [(n, 1, 0, min(2 + n, 11)) for n in range(11)] + [(10, 1, 1, 1)]
    assert sorted(entry for entry in seen if entry[1]) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"strategy": "fedprox", "codec": "top-k", "trace": False},
        {"strategy": "scaffold", "replay": 8},
        {"late_layers": 1, "warm_up": 1, "local_steps": 3},
        {"baselines": True, "selection": "uniform", "precision": "bf16"},
    ],
)
def test_an_own_step_takes_the_options_of_run(options) -> None:
    net, common = nn.Sequential(*make_layers()), {**ONE_STEP, "rounds": 2, "batch_size": 8, "precision": "fp32"}
    own, usual = (neurofed.federate(net, CLIENTS, nudge(DATA), **common | options, step=s) for s in (plain_step, None))
    assert own.rounds[-1]["model_sha256"] == usual.rounds[-1]["model_sha256"]


@pytest.mark.slow
def test_a_population_code_has_no_accuracy_unless_the_metrics_give_one() -> None:
    snn, functional = need("snntorch", "interop"), need("snntorch.functional", "interop")

    def score(model, batches):
        ((inputs, targets),) = batches
        spikes = torch.stack([model(frame) for frame in inputs.unbind(1)])
        return {"accuracy": functional.accuracy_rate(spikes, targets, population_code=True, num_classes=3)}

    net = nn.Sequential(nn.Linear(8, 12), snn.Leaky(0.9, init_hidden=True))
    options = {"loss": functional.ce_count_loss(population_code=True, num_classes=3), **ONE_STEP, "batch_size": 40}
    without = neurofed.federate(net, CLIENTS, nudge(DATA), **options)
    assert (without.accuracy, list(without.metrics)) == (None, ["loss"])
    assert "has no accuracy" in " ".join(without.report["notes"])
    run = neurofed.federate(net, CLIENTS, nudge(DATA), metrics=score, **options)
    assert run.report["notes"] == []  # it is converted
    run.load_into(net)[1].reset_mem()
    assert run.accuracy == score(net, [(INPUTS, LABELS)])["accuracy"]


@pytest.mark.parametrize(
    ("outputs", "loss", "has_accuracy"),
    [
        (3, lambda y, t: F.nll_loss(y.log_softmax(1), t), True),
        (5, lambda y, t: F.mse_loss(y, F.one_hot(t, 5).float()), True),
        (3, lambda y, t: F.cross_entropy(-y, t), False),  # distances
        (6, lambda y, t: F.cross_entropy(y.view(-1, 2, 3).sum(1), t), False),
        (1, lambda y, t: F.mse_loss(y[:, 0], t.float()), False),
    ],
)
def test_only_a_loss_that_takes_outputs_for_classes_has_an_accuracy(outputs, loss, has_accuracy) -> None:
    workload = neurofed.define_workload(
        nn.Sequential(nn.Flatten(), nn.Linear(32, outputs)), CLIENTS, nudge(DATA), loss=loss
    )
    task = workload.create_task(workload.presets["small"], 0)
    assert ("accuracy" in task.evaluate(task.build_model())) == has_accuracy


@pytest.mark.slow
def test_step_and_metrics_need_no_loss() -> None:
    def step(model, inputs, targets, optimizer):
        optimizer.zero_grad()
        (loss := F.mse_loss(model(inputs), targets)).backward()
        optimizer.step()
        return loss

    data = INPUTS[:, 0], INPUTS[:, 0, :2]
    score = lambda model, batches: {"error": max((model(x) - y).abs().max() for x, y in batches)}  # noqa: E731
    run = neurofed.federate(nn.Linear(8, 2), [data], nudge(data), step=step, metrics=score, rounds=2, lr=0.05)
    assert list(run.metrics) == ["error"]
    assert run.metrics["error"] < run.rounds[0]["metrics"]["error"]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"step": lambda *_: None}, "step: expected its function to return single numbers"),
        ({"step": lambda *_: {"rate": 1}}, "the key 'loss'"),
        ({"step": lambda *_: {"loss": 1, "steps": 2}}, "reports 'steps' itself"),
        ({"step": lambda model: 0}, "a trial step of Sequential failed: TypeError"),
        ({"step": plain_step, "precision": "fp16"}, "needs a loss scale"),
        ({"step": plain_step, "micro_batch": 4}, "gets whole batches"),
        ({"step": plain_step, "balance_classes": True}, "adjusts the default loss"),
        ({"metrics": "f1"}, "metrics: expected a function"),
    ],
)
def test_mistakes_are_refused_before_the_run(tmp_path, options, text) -> None:
    with pytest.raises(ConfigError, match=text):
        neurofed.federate(nn.Sequential(*make_layers()), CLIENTS, nudge(DATA), **options)
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_metrics_that_are_no_numbers_fail_the_run() -> None:
    with pytest.raises(
        (ConfigError, RunError), match="metrics: expected its function to return single numbers by name"
    ):
        neurofed.federate(nn.Sequential(*make_layers()), CLIENTS, nudge(DATA), metrics=lambda *_: 0.5, **ONE_STEP)
