"""What reports, comparisons and exports say of runs on the workers' own data."""

from __future__ import annotations

import json
import re

import pytest
from rich.console import Console
from support.monitor import a_round, a_spec, numbered
from support.own_data import MEAN, own_run

from neurofed.cli.live.run_tables import render_final_table, render_live_table
from neurofed.events.fold import fold_all
from neurofed.events.summary import find_evaluator, samples_per_s
from neurofed.report import render_html, report_data
from neurofed.report.comparison import compare_runs
from neurofed.report.comparison_html import render_comparison
from neurofed.report.own_data import score_range
from neurofed.report.scalars import RecordedRun, iterate_scalars
from neurofed.v1 import monitor_pb2 as m


def test_what_each_worker_contributed() -> None:
    report = report_data(fold_all(numbered(*own_run())))
    data = report["data"]
    assert (data["name"], data["classes"], data["examples"]) == ("camera", ["bird", "cat"], {"a": 34, "b": 102})
    rows = [(w["name"], w["examples"], w["held_out"], w["share"], w["scores"]) for w in data["workers"]]
    assert (data["round"], rows) == (
        1,
        [("a", 34, 4, 0.25, {"accuracy": 0.25}), ("b", 102, 12, 0.75, {"accuracy": 0.75})],
    )
    assert (report["final"]["evaluated_by"], report["final"]["accuracy"]) == ("workers", MEAN)
    assert [w["name"] for w in report["fleet"] if w["lacks_data"]] == ["c"]
    assert report == json.loads(json.dumps(report, allow_nan=False))


def test_equal_weights_are_equal_shares() -> None:
    data = report_data(fold_all(numbered(*own_run(equal_weights=True))))["data"]
    assert [worker["share"] for worker in data["workers"]] == [0.5, 0.5]


@pytest.mark.parametrize(("option", "name"), [("privacy", "dp"), ("strategy", "median")])
def test_rules_that_ignore_the_number_of_examples_give_equal_shares(option, name):
    events = own_run()
    setattr(events[0].spec, option, name)
    assert [worker["share"] for worker in report_data(fold_all(numbered(*events)))["data"]["workers"]] == [0.5, 0.5]


@pytest.mark.parametrize(("equal_weights", "share"), [(False, None), (True, 0.5)])
def test_what_secure_aggregation_hides_is_unknown_and_not_zero(equal_weights, share):
    events = own_run(equal_weights=equal_weights)
    events[0].spec.privacy = "secure-aggregation"
    for result in (event for event in events if isinstance(event, m.ResultReceived)):
        result.CopyFrom(m.ResultReceived(worker=result.worker, round=1, bytes_up=10, metrics={"train-s": 1.0}))
    snapshot = fold_all(numbered(*events))
    report = report_data(snapshot)
    assert [worker["share"] for worker in report["data"]["workers"]] == [share, share]
    for row in (report["final"], *report["final"]["workers"], *report["rounds"], *report["rounds"][0]["workers"]):
        assert [row[key] for key in ("examples", "energy_j", "cycles", "dram_bytes", "emulated_s")] == [None] * 5
    assert samples_per_s(snapshot) == {}
    console = Console(record=True, quiet=True)
    console.print(render_live_table(snapshot), render_final_table(snapshot))
    shown = console.export_text() + render_html(report) + render_comparison(compare_runs([report, report]))
    assert not re.search(r"\b0 ?J\b", shown)


def test_before_the_first_round_there_is_what_workers_offer() -> None:
    data = report_data(fold_all(numbered(*own_run()[:2])))["data"]
    assert [(w["name"], w["examples"], w["share"]) for w in data["workers"]] == [("a", 34, None), ("b", 102, None)]


@pytest.mark.parametrize(
    ("found", "who"),
    [
        ({}, None),
        ({"accuracy": 0.5}, "aggregator"),
        ({"accuracy": 0.5, "workers/accuracy": 0.5, "workers/accuracy/least": 0.1}, "workers"),
        ({"accuracy": 0.5, "workers/accuracy": 0.5, "loss": 1.0, "workers/loss": 1.5}, "aggregator"),
    ],
)
def test_who_evaluated_a_model(found: dict[str, float], who: str | None) -> None:
    assert find_evaluator(found) == who
    assert score_range(found, "accuracy") is None


def test_pages_say_where_the_accuracy_was_measured() -> None:
    own = report_data(fold_all(numbered(*own_run())))
    page = render_html(own)
    assert "workers: 25.0 % to 75.0 %, after 1 of 2 rounds" in page
    assert "The global model on the workers&#39; held-out examples after each round: the mean over the workers." in page
    assert "Its 2 classes are bird, cat." in page
    assert "Workers without this data set did not take part: c." in page
    other = report_data(fold_all(numbered(m.RunSubmitted(run_id="r", spec=a_spec()), *a_round(1, ["a"]))))
    assert "held-out" not in render_html(other)
    data = compare_runs([own, other])
    assert data["different"]["evaluated_by"] == ["workers", "aggregator"]
    assert [run["range"] for run in data["runs"]] == [[0.25, 0.75], None]
    assert "25.0 % to 75.0 %" in render_comparison(data)


def test_exports_have_each_workers_scores() -> None:
    found = {
        number.tag: number.value
        for number in iterate_scalars(RecordedRun(report_data(fold_all(numbered(*own_run()))), {}))
    }
    assert found["measured/workers/accuracy/least"] == 0.25
    assert found["measured/workers/b/scores/accuracy"] == 0.75
    assert found["counted/workers/b/held_out"] == 12
