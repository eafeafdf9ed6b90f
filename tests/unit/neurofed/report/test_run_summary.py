"""One summary for the terminal, the page and the report."""

from html import unescape

import pytest
from support import paced
from support.monitor import a_spec, numbered
from support.scores import ALL_DEER, GOOD, evaluate, scored_round, scored_run
from support.web import COMPLETED

from neurofed.cli.live.follow import show_events
from neurofed.events.fold import fold_all
from neurofed.plugins import find_workload
from neurofed.report import render_html, report_data
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RunSpec
from server.rounds.evaluation import create_evaluated_event
from server.web.json_views import round_view, run_view


def summarize(*payloads):
    return report_data(fold_all(numbered(*payloads)))["summary"]


def run_with_test_data(start, *later):
    """A run from a trained start, with these scores."""
    events = [m.RunSubmitted(run_id="r", spec=a_spec(rounds=len(later))), m.RunStarted(first_round=1)]
    events += [m.RunPlanned(start="sums", rounds=len(later)), create_evaluated_event(0, start, 1, 0)]
    for number, scores in enumerate(later, 1):
        cost = m.ResultReceived(worker="a", round=number, bytes_up=1000, metrics={"energy-j": 2})
        events += [m.RoundStarted(round=number, workers=["a"]), cost, create_evaluated_event(number, scores, 1, 0)]
        events.append(m.CheckpointWritten(round=number))
    return events


def score(percent):
    scores = evaluate([[percent, 100 - percent], [100 - percent, percent]])
    scores["balanced-accuracy"] = percent / 100
    return scores


def test_a_machine_with_a_plug_in_shows_the_same_summary_as_one_without(tmp_path, monkeypatch):
    paced.install(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    assert find_workload("paced").summary
    assert summarize(m.RunSubmitted(run_id="r", spec=RunSpec(workload="paced")))["task"] == "Paced."
    assert "digits" in summarize(m.RunSubmitted(run_id="r", spec=RunSpec(workload="video-classification")))["task"]


def test_all_views_show_the_same_summary(capsys):
    snapshot = show_events(numbered(*run_with_test_data(score(80), score(90), score(90)), COMPLETED), m.Snapshot())
    report, terminal = report_data(snapshot), capsys.readouterr().out
    summary = report["summary"]
    assert summary["headline"] == "90.0 % on 200 test clips, up from 80.0 % in 2 rounds"
    assert summary["uncertainty"] == "The true accuracy may be 85 to 94 % (95 % interval)."
    assert summary["energy"] == "4 J on the chips (modelled)"
    assert run_view(snapshot, {view.round: round_view(view) for view in snapshot.rounds})["summary"] == summary
    for key in ("headline", "uncertainty", "energy", "traffic"):
        assert summary[key] in terminal
        assert summary[key] in unescape(render_html(report))


def test_the_totals_include_the_backbones():
    snapshot = fold_all(numbered(*run_with_test_data(score(80), score(90))))
    snapshot.frozen_bytes_down = 47_000
    assert report_data(snapshot)["summary"]["totals"]["traffic_bytes"] == 48_000


def test_the_headline_is_of_the_model_that_the_run_keeps():
    refused = summarize(*scored_run(GOOD), *scored_round(2, ALL_DEER, refused=True))
    assert refused["headline"] == "98.1 % on 520 held-out clips, after 1 of 2 rounds"
    assert (refused["chance"], refused["next_step"]) == (0.5, None)
    worse = run_with_test_data(score(80), score(70))
    assert summarize(*worse)["headline"].endswith("down from 80.0 % in 1 round")
    assert summarize(*worse, m.ModelChosen(automatic=True, trained_round=1))["headline"] == (
        "80.0 % on 200 test clips; 1 round brought no gain, so the run keeps the model of round 0"
    )


def test_a_score_without_an_interval_gets_its_baseline():
    summary = summarize(*run_with_test_data({"psnr-db": 26}, {"psnr-db": 27, "psnr-db/bicubic": 25}))
    assert (summary["score"], summary["uncertainty"]) == ("27.00 dB", "For comparison: bicubic 25.00 dB.")


@pytest.mark.parametrize(("before", "warnings", "hints"), [(80, ["still-rising"], 0), (88, [], 1)])
def test_a_rise_within_the_margin_of_error_is_only_a_hint(before, warnings, hints):
    summary = summarize(*run_with_test_data(score(70), score(before), score(90)), COMPLETED)
    assert [warning["kind"] for warning in summary["warnings"]] == warnings
    assert len(summary["advice"]) == hints


@pytest.mark.parametrize("is_foreseen", [True, False])
def test_a_run_without_a_score_says_why_as_soon_as_it_knows(capsys, is_foreseen):
    *begun, started = scored_run()
    started.expects_no_score = is_foreseen
    rounds = [m.RoundStarted(round=1, workers=["a"]), m.ModelEvaluated(round=1, wall_s=1)]
    show_events(numbered(*begun, started, *rounds, COMPLETED), m.Snapshot())
    before, _, after = capsys.readouterr().out.partition("not scored")
    assert ("--data camera=FOLDER" in before) == is_foreseen
    assert "--data camera=FOLDER" in after.partition("No score after 1 round.")[2]
