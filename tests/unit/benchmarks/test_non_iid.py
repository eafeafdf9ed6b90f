"""benchmarks.non_iid trains for real: its bounds and rules differ where they should, and agree where they must."""

import json
from pathlib import Path

import numpy as np
import pytest

from benchmarks import non_iid
from benchmarks.non_iid import (
    CENTRALISED,
    LOCAL,
    PARTITIONS,
    RULES,
    BenchmarkSize,
    Federation,
    list_variants,
    make_table,
)
from neurofed.options.spec import STRATEGIES
from server.aggregation import rule

TINY = BenchmarkSize(
    "tiny", 2, 1, ("two-classes",), (0,), {"train_clips": "24", "test_clips": "24", "local_epochs": "1"}
)


@pytest.fixture(scope="module")
def federation():
    return Federation(TINY, "two-classes", 0)


def _model(federation, strategy, monkeypatch):
    seen = []
    monkeypatch.setattr(Federation, "accuracy", lambda self, model: seen.append(model) or 0.0)
    federation.together(strategy)
    return np.concatenate([array.reshape(-1) for array in seen[0].values()])


def test_rules_are_those_that_a_run_may_ask_for():
    for variant in RULES.values():
        assert variant.rule in STRATEGIES
        rule(variant.rule, dict(variant.settings))
        Federation(TINY, "iid", 0, variant.workload)


@pytest.mark.parametrize("partition", PARTITIONS)
def test_every_partition_is_one_of_the_workload(partition):
    Federation(TINY, partition, 0)


@pytest.mark.slow
def test_a_proximal_term_holds_workers_back_and_none_does_not(federation, monkeypatch):
    plain = _model(federation, rule("fedavg"), monkeypatch)
    np.testing.assert_array_equal(_model(federation, rule("fedprox", {"mu": 0.0}), monkeypatch), plain)
    assert not np.array_equal(_model(federation, rule("fedprox", {"mu": 1.0}), monkeypatch), plain)


@pytest.mark.slow
def test_scaffolds_first_round_is_that_of_fedavg_and_its_second_is_not(federation, monkeypatch):
    plain, scaffold = (_model(federation, rule(name), monkeypatch) for name in ("fedavg", "scaffold"))
    np.testing.assert_array_equal(plain, scaffold)
    monkeypatch.setattr(federation, "rounds", 2)
    plain, scaffold = (_model(federation, rule(name), monkeypatch) for name in ("fedavg", "scaffold"))
    assert not np.array_equal(plain, scaffold)


def test_there_is_a_row_for_each_variant():
    wanted = list_variants(non_iid.FULL)
    assert len(wanted) == 1 + len(PARTITIONS) * (len(RULES) + 1)
    rows = make_table("video", wanted[:2], [[0.5, 0.25, 0.75], [0.1, 0.1, 0.1]])
    assert [row["variant"] for row in rows] == [CENTRALISED, "fedavg"]
    assert (rows[0]["partition"], rows[0]["accuracy_measured"], rows[0]["least"], rows[0]["most"]) == (
        "none",
        0.5,
        0.25,
        0.75,
    )
    assert LOCAL in {name for _, name in wanted}


def test_sgd_wins_in_every_non_iid_setting_of_the_small_video_network():
    results = json.loads((Path(__file__).parents[3] / "benchmarks/records/non_iid.json").read_text())
    accuracy = {(row["data"], row["partition"], row["variant"]): row["accuracy_measured"] for row in results["rows"]}
    advised = {key[:2]: value for key, value in accuracy.items() if key[2] == "fedavg, sgd" and key[1] != "iid"}
    assert len(advised) == 6
    assert all(value > accuracy[*setting, "fedavg"] for setting, value in advised.items())
