"""Studies in Python: skewed partitions, ignored settings, sampled clients and dropouts."""

import itertools

import pytest
import torch
from flwr.serverapp.strategy import FedAvg
from support.near_copies import nudge
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.layers import Readout, SpikingLinear
from neurofed.errors import ConfigError, NotEnoughWorkersError
from workloads import registry

LABELS = torch.arange(48) % 4
DATA = TensorDataset(torch.rand(48, 8, generator=torch.Generator().manual_seed(0)) + torch.eye(8)[LABELS], LABELS)
QUICK = {"workers": 4, "rounds": 1, "steps": 2, "trace": False, "progress": False}
SKEWED = {"workers": 8, "partition": "dirichlet", "alpha": 0.01}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def create_network():
    return torch.nn.Sequential(SpikingLinear(8, 16, analog_input=True, norm="batch"), Readout(16, 4))


def federate(model=create_network, **options):
    return neurofed.federate(model, DATA, nudge(DATA), **QUICK | options)


def count_smallest(run):
    return min(worker["examples"] for worker in run.rounds[0]["workers"])


@pytest.mark.slow
def test_a_new_dirichlet_partition_has_a_least_size():
    assert count_smallest(federate(**SKEWED)) == 2
    assert count_smallest(federate(**SKEWED, min_partition_size=5)) == 5
    with pytest.raises(ConfigError, match="expected at most 6 for 48 examples and 8 workers, got 7"):
        federate(**SKEWED, min_partition_size=7)


def test_a_run_that_was_stored_without_a_least_size_keeps_its_partition():
    workload = registry.load("video-classification")
    settings = workload.settings("tiny", {"partition": "dirichlet", "alpha": "0.01"})
    assert min(workload.prepare(settings, 0).partition_sizes(20)) == 1


@pytest.mark.slow
def test_python_warns_of_ignored_settings_in_the_users_line():
    with pytest.warns(UserWarning, match="has no effect") as caught:
        federate(alpha=0.05, settings={"workload.per_round": 2}, round_timeout_s=5)
    assert [str(one.message).split()[0] for one in caught] == [
        "workload.alpha",
        "workload.per_round",
        "round_timeout_s",
    ]
    assert {one.filename for one in caught} == {__file__}
    workload = neurofed.define_workload(create_network, DATA, nudge(DATA), steps=2, alpha=0.05, rounds=3)
    with pytest.warns(UserWarning, match="alpha has no effect without workload.partition=dirichlet"):
        neurofed.run(workload, workers=1, rounds=1, trace=False, progress=False)
    with pytest.warns(UserWarning, match="momentum has no effect"):
        neurofed.run_spec(settings={"workload.momentum": 0.5})


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"per_round": 1},
        {"strategy": "fedadam", "codec": "top-k"},
        {"strategy": "scaffold", "optimizer": "sgd", "momentum": 0},
        {"strategy": "krum", "min_workers": 1, "workers": 9},
        {"strategy": FedAvg()},
    ],
)
def test_a_round_without_enough_clients_leaves_the_model_as_it_is(options):
    run = federate(rounds=8, client_dropout=0.5, **options)
    assert len(run.rounds) == 8
    assert {row["updates"] > 0 for row in run.rounds[1:]} == {True, False}
    for before, row in itertools.pairwise(run.rounds):
        is_noted = any(f"round {row['round']} is skipped" in note for note in run.report["notes"])
        assert (row["model_sha256"] == before["model_sha256"]) == (row["updates"] == 0) == is_noted
        assert len(row["workers"]) == options.get("per_round", run.report["workers"])


@pytest.mark.slow
def test_a_resumed_run_skips_the_same_rounds():
    def stop(row):
        if not row["updates"]:
            raise KeyboardInterrupt

    whole = federate(rounds=8, codec="top-k", client_dropout=0.5)
    with pytest.raises(KeyboardInterrupt):
        federate(rounds=8, codec="top-k", population={"clients": [{"dropout": 0.5}]}, run_id="cut", progress=stop)
    resumed = neurofed.federate(create_network, DATA, nudge(DATA), resume="cut", progress=False)
    assert resumed.rounds[-1]["model_sha256"] == whole.rounds[-1]["model_sha256"]


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"client_dropout": 1}, {"deadline_s": 1e-12, "trace": True}])
def test_a_run_without_any_update_fails(options):
    with pytest.raises(NotEnoughWorkersError, match="round 2 needs 3 updates, but has 0"):
        federate(rounds=2, **options)


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"per_round": 5}, "at most the 4 clients, got 5"),
        ({"per_round": 2, "settings": {"selection.fraction": 0.5}}, "remove one"),
        ({"client_dropout": 2}, "client_dropout"),
        ({"dropout": 0.5}, "client_dropout"),
        ({"client_dropout": 0.5, "population": "a.toml"}, "set `dropout` in the population"),
        ({"population": 3}, "expected a TOML file or a dict"),
        ({"population": {"dropout": 0.5}}, "unknown entry 'dropout'"),
    ],
)
def test_wrong_participation_is_refused_before_a_run_has_a_folder(tmp_path, options, says):
    with pytest.raises(ConfigError, match=says):
        federate(**options)
    assert not list(tmp_path.iterdir())


def test_real_workers_and_resumed_runs_take_no_dropouts():
    with pytest.raises(ConfigError, match="client_dropout: needs simulated clients"):
        neurofed.run(client_dropout=0.5)
    with pytest.raises(ConfigError, match="client_dropout: cannot be used with resume"):
        neurofed.run(client_dropout=0.5, resume="a")
