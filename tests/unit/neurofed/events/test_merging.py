"""Merging the older rounds of a long run changes no total, and keeps its snapshot small."""

from __future__ import annotations

import functools
import random

import pytest
from support.long_run import begin_run, merge_early, number_events, play_round, play_run

from neurofed.cli.tui.run_state import MonitoredRun
from neurofed.events.fold import advance, fold_all
from neurofed.events.history import SnapshotHistory
from neurofed.events.merging import describe_rounds, has_merged_rounds
from neurofed.report import render_html, report_data
from neurofed.report.quality import assess_model
from neurofed.v1 import monitor_pb2 as m


def summarize(events):
    return functools.reduce(advance, events, m.Snapshot())


def flatten(value, path=""):
    if not isinstance(value, dict | list):
        return {path: value}
    items = value.items() if isinstance(value, dict) else enumerate(value)
    return {key: leaf for name, item in items for key, leaf in flatten(item, f"{path}/{name}").items()}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_report_differs_only_in_its_rows_of_rounds(monkeypatch, seed):
    merge_early(monkeypatch)
    monkeypatch.setattr("neurofed.report.quality.RECENT_ROUNDS", 4)
    events = number_events(play_run("r", 90, seed=seed, best_round=11))
    merged, whole = report_data(summarize(events)), report_data(fold_all(events))
    rows, every_row = merged.pop("rounds"), whole.pop("rounds")
    close = {key: pytest.approx(n, rel=1e-12) if isinstance(n, float) else n for key, n in flatten(whole).items()}
    assert flatten(merged) == close
    assert whole["links"]["text"]
    assert whole["best"]["round"] == 11
    assert len(rows) < 16
    assert rows[-4:] == every_row[-4:]
    assert {11, 64} < {row["round"] for row in rows}
    for row in rows:
        same = every_row[row["round"] - 1]
        assert (row["metrics"], row["model_sha256"]) == (same["metrics"], same["model_sha256"])


@pytest.mark.slow
def test_a_run_is_whole_up_to_200_rounds_and_its_page_then_shrinks():
    payloads = play_run("r", 201)
    last = next(n for n, one in enumerate(payloads) if one == m.RoundStarted(round=201, workers="abc"))
    events = number_events(payloads)
    short = summarize(events[:last])
    assert len(short.rounds) == 200
    assert not has_merged_rounds(short)
    page = render_html(report_data(short))
    long = functools.reduce(advance, events[last:], short)
    parts = [describe_rounds(view) for view in long.rounds]
    assert [n for part in parts for n in range(part.first_round, part.last_round + 1)] == list(range(1, 202))
    assert [part.rounds for part in parts[-51:]] == [1] * 51
    shorter = render_html(report_data(long))
    assert len(shorter) < len(page) / 2
    assert "1–2" in shorter


@pytest.mark.slow
def test_the_log_and_the_terminal_have_the_same_snapshot(monkeypatch):
    merge_early(monkeypatch)
    events = number_events(play_run("r", 70))
    history, watched = SnapshotHistory(), MonitoredRun(summarize(events[:500]))
    for event in events:
        history.fold(event)
        watched.take(event)
    assert history.snapshot() == watched.snapshot == summarize(events)
    final = report_data(fold_all(events))["final"]
    assert history.energy_j == pytest.approx(final["energy_j"], rel=1e-12)
    assert watched.cost().energy_j == pytest.approx(final["energy_j"], rel=1e-12)
    assert (watched.cost().bytes_up, watched.rounds_done()) == (final["bytes_up"], 70)


def test_a_run_that_goes_back_to_a_merged_round_shows_its_scores(monkeypatch):
    merge_early(monkeypatch)
    evaluation = m.ModelEvaluated(round=5, metrics={"accuracy": 0.25, "balanced-accuracy": 0.5})
    events = number_events([*play_run("r", 22), m.ModelChosen(model_round=5, evaluation=evaluation)])
    assert 5 not in [view.round for view in summarize(events[:-1]).rounds]
    quality = assess_model(summarize(events))
    assert (quality.round_number, quality.accuracy) == (5, 0.25)


def test_a_round_that_fails_for_ever_takes_bounded_memory():
    attempt = [m.RoundStarted(round=2, workers="a"), m.TaskSent(worker="a", round=2, bytes_down=7)]
    snapshot = summarize(number_events([*begin_run("r", 2), *play_round(1, random.Random(0)), *attempt * 300]))
    assert len(snapshot.undone) <= 33
    attempts = [view for view in snapshot.undone if view.round == 2]
    assert sum(describe_rounds(view).rounds for view in attempts) == 299
    assert sum(view.workers[0].bytes_down for view in attempts) == 7 * 299


def test_a_round_stays_whole_while_its_late_update_may_arrive(monkeypatch):
    merge_early(monkeypatch)
    payloads = [*play_run("r", 25), m.ResultReceived(worker="a", round=13, examples=77)]
    payloads[0].spec.buffer, payloads[0].spec.max_staleness = 1, 12
    snapshot = summarize(number_events(payloads))
    assert has_merged_rounds(snapshot)
    assert next(view for view in snapshot.rounds if view.round == 13).workers[0].examples == 77
