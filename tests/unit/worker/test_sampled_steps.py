import random

import pytest
import torch
from support.own_networks import fire
from torch import nn
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.meter.fixed_work import has_fixed_work

BATCH = 4


class Net(nn.Module):
    def __init__(self, count_steps=lambda self, x: 3):
        super().__init__()
        self.first, self.last, self.count_steps = nn.Linear(6, 8), nn.Linear(8, 2), count_steps
        self.register_buffer("constant", torch.tensor(3))

    def forward(self, x):
        return sum(self.last(fire(self.first(x))) for _ in range(self.count_steps(self, x)))


def read_through_a_view(net, x):
    kept = torch.zeros(2)
    kept[0] = x.sum()
    return 1 + bool(kept.sum() > 0)


VARYING = {
    "input": lambda net, x: 1 + bool(x.sum() > 0),
    "parameter": lambda net, x: 1 + bool(net.last.bias.sum() > 0),
    "mask": lambda net, x: 1 + len(x[x > 1]),
    "view": read_through_a_view,
    "torch's random": lambda net, x: 1 + bool(torch.rand(()) < 0.5),
    "Python's random": lambda net, x: random.randint(1, 3),
}


@pytest.mark.parametrize("name", VARYING)
def test_a_value_that_may_steer_the_work_is_noticed(name):
    assert not has_fixed_work(Net(VARYING[name]), torch.randn(BATCH, 6))


def test_constants_and_dropout_steer_nothing():
    assert has_fixed_work(nn.Sequential(nn.Dropout(), Net(lambda net, x: int(net.constant))), torch.randn(BATCH, 6))


def federate(out, net, examples):
    data = TensorDataset(
        torch.randn(examples, 6, generator=torch.Generator().manual_seed(0)), torch.arange(examples) % 2
    )
    options = {"rounds": 1, "batch_size": BATCH, "own_forward": True, "progress": False, "out": out}
    report = neurofed.federate(net, [data], TensorDataset(torch.ones(2, 6), torch.arange(2)), **options).report
    return report["final"], [note for note in report["notes"] if "from a sample" in note]


@pytest.fixture
def compare(tmp_path, monkeypatch):
    def run_both(net, examples):
        sampled, notes = federate(tmp_path / "sampled", net, examples)
        monkeypatch.setattr("worker.training.sampled_steps.LEAST_STEPS", 1 << 30)
        exact, none = federate(tmp_path / "exact", net, examples)
        assert not none
        assert sampled["model_sha256"] == exact["model_sha256"]
        return sampled, exact, notes

    torch.manual_seed(0)
    return run_both


@pytest.mark.slow
@pytest.mark.parametrize(("examples", "counted"), [(16 * BATCH, "1 of 16"), (64 * BATCH + 2, "3 of 65")])
def test_a_sample_has_the_dense_work_of_all_steps_and_the_report_says_so(compare, examples, counted):
    sampled, exact, (note,) = compare(Net(), examples)
    assert f"the meter has counted {counted} training steps" in note
    assert sampled["ops"]["dense"] == exact["ops"]["dense"]
    assert sampled["energy_j"] == pytest.approx(exact["energy_j"], rel=0.01)


@pytest.mark.slow
@pytest.mark.parametrize(("count_steps", "examples"), [(VARYING["input"], 16 * BATCH), (lambda net, x: 3, 7 * BATCH)])
def test_varying_work_and_short_rounds_are_counted_in_each_step(compare, count_steps, examples):
    sampled, exact, notes = compare(Net(count_steps), examples)
    assert not notes
    assert sampled["energy_j"] == exact["energy_j"]


@pytest.mark.slow
def test_work_that_varies_unseen_ends_the_sample(compare):
    *_, (note,) = compare(Net(lambda net, x: 1 + int(abs(x.tolist()[0][0]) * 1000) % 50), 16 * BATCH)
    assert "14 of 16" in note
