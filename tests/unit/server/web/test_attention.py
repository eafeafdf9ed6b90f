"""What the page says needs attention."""

from __future__ import annotations

import asyncio
import json
import subprocess
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from support.common import need_program
from support.web import new_run

from neurofed.events.log import EventLog
from neurofed.revision import version
from neurofed.storage.disk import DiskSpace
from neurofed.v1 import control_pb2 as c
from neurofed.v1 import monitor_pb2 as m
from server.runs.health import StandingRunHealth
from server.web.attention import ALERTS_FILE, find_alerts, load_alerts
from server.web.json_views import board_view
from server.web.live_run import Feed
from server.web.prometheus import exposition


def board(name: str = "a", **facts: Any) -> dict[str, Any]:
    return board_view(m.WorkerEntry(**{"name": name, "state": m.WORKER_STATE_IDLE, "version": version()} | facts))


def summaries(folder: Path, *boards: dict[str, Any], run: m.Snapshot | None = None, silent_s: float = 0) -> list[str]:
    return [line["summary"] for line in find_alerts(boards, run, folder, silent_s=silent_s)]


def test_the_words_are_those_of_the_alerts() -> None:
    rules = yaml.safe_load(ALERTS_FILE.read_text())["groups"][0]["rules"]
    assert {name: (alert.severity, alert.summary, alert.action) for name, alert in load_alerts().items()} == {
        rule["alert"]: (rule["labels"]["severity"], *(rule["annotations"][key] for key in ("summary", "action")))
        for rule in rules
    }


def test_nothing_when_all_is_well(tmp_path: Path) -> None:
    running = m.Snapshot(state=c.RUN_STATE_RUNNING)
    blink = board("b", state=m.WORKER_STATE_LOST, heartbeat_age_s=6)  # it may still come back
    maintained = board("c", state=m.WORKER_STATE_LOST, heartbeat_age_s=60, leaving=True)
    assert summaries(tmp_path, board(temperature_c=60), blink, maintained, run=running) == []
    assert summaries(tmp_path) == []
    assert summaries(tmp_path, board(activity={"answers": 100, "unknown": 20})) == []
    for activity in ({"answers": 10, "unknown": 5}, {"answers": 9, "unknown": 9}, {"answers": 99}, {"withheld": True}):
        assert summaries(tmp_path, board(activity=activity)) == []


@pytest.mark.parametrize(
    ("facts", "expected"),
    [
        ({"state": m.WORKER_STATE_LOST, "heartbeat_age_s": 20}, "Not connected: a"),
        ({"state": m.WORKER_STATE_LOST, "heartbeat_age_s": 601, "leaving": True}, "Not connected: a"),
        ({"frames_problem": "No space left on device"}, "Cannot save the camera's frames: a"),
        ({"model_problem": "it is too old"}, "Does not have the deployed model: a"),
        ({"quarantined": "it sent nonsense"}, "In quarantine: a"),
        ({"temperature_c": 85}, "Too hot: a"),
        ({"resting": True}, "Too hot: a"),
        ({"storage": {"free_bytes": 4 << 20, "size_bytes": 100 << 20}}, "The disk is full, or nearly: a"),
        ({"serving_problem": "no folder"}, "Cannot predict: a"),
        ({"activity": {"answers": 10, "unknown": 6}}, "Many answers are unknown: a"),
        ({"activity": {"answers": 100, "unknown": 21}}, "Many answers are unknown: a"),
        ({"version": "0.0.1"}, "Another version than the aggregator's: a"),
    ],
)
def test_a_board_that_needs_care(tmp_path: Path, facts: dict[str, Any], expected: str) -> None:
    assert summaries(tmp_path, board(**facts), board("well")) == [expected]


def test_builds_of_one_commit_are_one_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("server.web.alert_rules.version", lambda: "0.2.0.dev0+g0123456789ab")
    monkeypatch.setattr("server.web.alert_rules.commit", lambda: "0123456789ab")
    assert summaries(tmp_path, board(version="0.2.0.dev440+g0123456789ab")) == []
    assert len(summaries(tmp_path, board(version="0.2.0.dev440+gfedcba987654"))) == 1
    monkeypatch.setattr("server.web.alert_rules.commit", lambda: "")
    assert len(summaries(tmp_path, board(version="0.2.0.dev440"))) == 1


def test_many_boards_take_one_line(tmp_path: Path) -> None:
    away = [board(f"b{n}", state=m.WORKER_STATE_LOST, heartbeat_age_s=99) for n in (10, 2, 3, 4, 5, 6, 7)]
    assert summaries(tmp_path, *away) == ["Not connected: b2, b3, b4, b5, b6 and 2 more"]


def test_a_run_that_needs_care_and_the_urgent_first(tmp_path: Path) -> None:
    waiting = m.Snapshot(spec=c.RunSpec(workers=3), state=c.RUN_STATE_WAITING, workers=[m.WorkerView(present=True)])
    assert summaries(tmp_path, run=waiting, silent_s=11) == ["Workers that the run waits for: 2"]
    just_submitted = m.Snapshot(spec=c.RunSpec(workers=1), state=c.RUN_STATE_WAITING)
    assert summaries(tmp_path, board(), run=just_submitted) == []
    assert summaries(tmp_path, run=m.Snapshot(state=c.RUN_STATE_FAILED)) == ["The newest run failed"]
    silent = m.Snapshot(state=c.RUN_STATE_RUNNING)
    assert summaries(tmp_path, board(quarantined="x"), run=silent, silent_s=400) == [
        "Nothing has happened in the run for 6 min 40 s",
        "In quarantine: a",
    ]


def test_the_alert_of_a_lost_board_says_how_to_lock_it_out(tmp_path: Path) -> None:
    (alert,) = find_alerts([board(state=m.WORKER_STATE_LOST, heartbeat_age_s=99)], None, tmp_path)
    assert "press Remove" in alert["action"]


def test_a_board_misses_rounds_until_its_next_update(tmp_path: Path) -> None:
    run, found = m.Snapshot(state=c.RUN_STATE_PAUSED), []
    for number, state in enumerate(("FAILED", "DONE", "LOST", "IDLE", "FAILED", "IDLE", "DONE")):
        part = m.WorkerRound(name="a", state=f"WORKER_STATE_{state}", reason="no result")
        view = run.rounds.add(round=number + 1, workers=[part], started_unix_s=number)
        assert bool(find_alerts([board()], run, tmp_path)) == bool(found and found[-1]), "an open round does not count"
        view.updates = 1
        found.append([line["detail"] for line in find_alerts([board()], run, tmp_path)])
    assert found == [[], [], [], [], ["a: no result"], ["a: no result"], []]


def test_standing_runs_need_care_beside_a_later_run(tmp_path: Path) -> None:
    yard = m.Snapshot(run_id="yard", workers=[m.WorkerView(name="b", quarantined="it lied")])
    standing = [StandingRunHealth(yard, "no space", ["a"], ["\\1", "horse"]), StandingRunHealth(m.Snapshot())]
    lines = find_alerts([board(), board("b")], m.Snapshot(state=c.RUN_STATE_COMPLETED), tmp_path, standing)
    assert [(line["summary"], line["detail"]) for line in lines] == [
        ("The continual run yard cannot train", "no space"),
        ("In quarantine: b", ""),
        ("The data folder of run yard is gone or empty: a", ""),
        ("The run yard leaves out a new class: \\1, horse", ""),
    ]


TROUBLE = {
    "temperature_c": 90,
    "version": "0.0.1",
    "storage": {"size_bytes": 1 << 30, "data_names": ["own"], "faults": [{"data": "own", "kind": 1}]},
    "activity": {"answers": 10, "unknown": 9},
    **dict.fromkeys(("serving_problem", "frames_problem", "model_problem"), "broken"),
}


@pytest.mark.parametrize(
    ("space", "words"),
    [
        (DiskSpace(0, 10**9, is_read_only=True), "The disk of the runs, at /proc, is read-only"),
        (DiskSpace(9, 10**9), "The disk of the runs, at /proc, is full"),
        (DiskSpace(10**7, 10**9), "The disk at /proc has 10.0 MB of 1.00 GB free"),
    ],
)
def test_an_alert_names_the_disk(monkeypatch, space: DiskSpace, words: str) -> None:
    monkeypatch.setattr("server.web.alert_rules.measure_disk", lambda _: space)
    (alert,) = find_alerts([], None, Path("/proc/runs"))
    assert words in (alert["summary"], alert["detail"])


def test_an_alert_does_not_outlast_its_subject(tmp_path: Path) -> None:
    gone = {"state": m.WORKER_STATE_LOST, "heartbeat_age_s": 9999, "leaving": True, **TROUBLE}
    assert summaries(tmp_path, board(**gone)) == ["Not connected: a"]
    assert summaries(tmp_path, board(**gone, drained=True)) == []


@pytest.mark.slow
def test_prometheus_fires_the_alerts_of_the_page_and_clears_them(tmp_path: Path, monkeypatch) -> None:
    need_program("promtool")
    monkeypatch.setattr("server.web.alert_rules.measure_disk", lambda _: DiskSpace(0, 1 << 30))
    monkeypatch.setattr(EventLog, "silent_s", 400.0)
    absent = {"state": m.WORKER_STATE_LOST, "heartbeat_age_s": 99}
    boards = [board(**TROUBLE, quarantined="x"), board("lost", **absent), board("away", **absent, leaving=True)]
    missed = m.RoundView(updates=1, workers=[m.WorkerRound(name="a", state=m.WORKER_STATE_FAILED)])
    boards.append(board("old", state=m.WORKER_STATE_LOST, version="0.9.0", refusal="has neurofed 0.9.0"))
    refused = m.ReplacementChecked(round=2, obstacle="no worker has scored both")
    yard = m.Snapshot(run_id="yard", rounds=[missed] * 2, plan={"start": "initial"}, replacement=refused)
    standing = [StandingRunHealth(yard, "no space", ["a"], ["horse"])]
    feeds = SimpleNamespace(boards=lambda: boards, list_expiries=list, viewers=0)
    rules = yaml.safe_load(ALERTS_FILE.read_text())["groups"][0]["rules"]
    shared = {rule["alert"] for rule in rules if rule["expr"].endswith(f'alert="{rule["alert"]}"}})')}
    run = new_run(tmp_path)
    run.log.close()

    async def observe(state: int) -> tuple[list[dict[str, Any]], str]:
        feed = Feed(run, list)
        feed.snapshot.MergeFrom(m.Snapshot(state=state, spec=c.RunSpec(workers=9)))
        text = exposition(feed, feeds, tmp_path, "", standing)[0].decode()
        feed.close()
        return find_alerts(boards, feed.snapshot, tmp_path, standing, silent_s=400), text

    tests, seen = [], set()
    for state in (c.RUN_STATE_RUNNING, c.RUN_STATE_WAITING, c.RUN_STATE_FAILED):
        page, text = asyncio.run(observe(state))
        seen |= {entry["alert"] for entry in page}
        samples = [line.rsplit(" ", 1) for line in text.splitlines() if line.startswith("neurofed_alert")]
        series = [{"series": name, "values": f"{float(value):f}x6 stale"} for name, value in samples]
        firing = [{"labels": f'{{alertname="{entry["alert"]}"}}', "value": 1} for entry in page]
        query = 'count by (alertname) (ALERTS{alertstate="firing"})'
        checks = [{"expr": query, "eval_time": at, "exp_samples": found} for at, found in (("6m", firing), ("8m", []))]
        tests.append({"interval": "1m", "input_series": series, "promql_expr_test": checks})
    assert seen == shared
    (path := tmp_path / "test.yml").write_text(json.dumps({"rule_files": [str(ALERTS_FILE)], "tests": tests}))
    done = subprocess.run(["promtool", "test", "rules", path], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_worker_without_a_heartbeat_has_no_memory_and_no_cpu_time(tmp_path: Path) -> None:
    refused = board("old", state=m.WORKER_STATE_LOST, version="0.9.0", refusal="has neurofed 0.9.0")
    boards = [refused, board("new", cpu_s=1.5, rss_bytes=4096)]
    feeds = SimpleNamespace(boards=lambda: boards, list_expiries=list, viewers=0)
    lines = exposition(None, feeds, tmp_path, "")[0].decode().splitlines()
    assert [line for line in lines if line.startswith(("neurofed_worker_cpu", "neurofed_worker_resident"))] == [
        'neurofed_worker_cpu_seconds_total{worker="new"} 1.5',
        'neurofed_worker_resident_memory_bytes{worker="new"} 4096.0',
    ]
