"""What the views say about transfers, and about the worker that a round has waited for."""

import pytest

from neurofed.events.fold import fold
from neurofed.events.summary import find_worker_states
from neurofed.options import spec
from neurofed.report.data import report_data
from neurofed.report.lines import SnapshotChanges
from neurofed.report.summary import list_summary_lines
from neurofed.report.tables import build_round_details
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Event, Snapshot
from server.web.json_views import run_view, workers_view


def add(snapshot, time_unix_s=0, **payload):
    fold(snapshot, Event(seq=snapshot.seq + 1, time_unix_s=time_unix_s, **payload))


def start(**options):
    snapshot, run = Snapshot(), spec.default_spec()
    run.MergeFrom(RunSpec(**options))
    add(snapshot, run_submitted={"spec": run})
    add(snapshot, run_started={"first_round": 1, "workers": ["barn", "office"]})
    add(snapshot, round_started={"round": 1, "workers": ["barn", "office"]})
    return snapshot


def deliver(snapshot, worker, down_s, work_s, up_s, kind="result_received", **more):
    seconds = {"download_s": down_s, "work_s": work_s, "upload_s": up_s}
    add(snapshot, **{kind: {"worker": worker, "round": 1, "seconds": seconds, **more}})


def test_the_transfer_with_the_most_bytes_left_is_shown_until_it_ends():
    snapshot, changes, lines = start(), SnapshotChanges(), []
    for time_unix_s, worker, is_upload, done in ((100, "office", False, 3e6), (111, "barn", True, 1e6)):
        transfer = {"is_upload": is_upload, "done_bytes": int(done), "size_bytes": 4_000_000}
        add(snapshot, time_unix_s, transfer_progress={"worker": worker, "round": 1, "transfer": transfer})
        lines += changes.preparation(snapshot)
    assert lines == ["barn uploads: 1.00 MB of 4.00 MB (the slowest of 2 workers)"]
    assert find_worker_states(snapshot) == {"barn": "sending", "office": "receiving"}
    assert workers_view(snapshot)["office"]["transfer"] == {"done": 0.75, "text": "downloads: 3.00 MB of 4.00 MB"}
    add(snapshot, transfer_progress={"worker": "office", "round": 1})
    deliver(snapshot, "barn", 1, 1, 1)
    assert not run_view(snapshot, {})["preparation"]
    assert find_worker_states(snapshot)["barn"] == "done"


def test_a_round_has_waited_for_the_worker_whose_tasks_took_longest():
    snapshot = start()
    deliver(snapshot, "office", 0.5, 5, 0.5, metrics={"chip-s": 2, "link-bytes-per-s": 1e8})
    deliver(snapshot, "barn", 2, 1, 2, metrics={"chip-s": 1, "link-bytes-per-s": 1e8})
    assert report_data(snapshot)["rounds"][0]["waited_for"] == "office"
    deliver(snapshot, "barn", 2, 0.5, 0, "scores_received")
    report = report_data(snapshot)
    (row,) = report["rounds"]
    assert (row["waited_for"], row["straggler"]) == ("barn", "office")
    assert report["links"] == {"download_s": 4, "work_s": 1.5, "upload_s": 2, "text": ""}
    ((_, workers),) = build_round_details(report)
    assert any("1.50 s" in cells for cells in workers.rows)


def test_a_round_has_also_waited_for_a_worker_that_has_failed():
    snapshot = start()
    deliver(snapshot, "office", 1, 1, 1)
    deliver(snapshot, "barn", 1, 1, 300, "task_failed", reason="no progress for 300 s")
    assert report_data(snapshot)["rounds"][0]["waited_for"] == "barn"


def test_times_that_were_not_measured_are_absent():
    snapshot = start()
    add(snapshot, result_received={"worker": "barn", "round": 1})
    report = report_data(snapshot)
    assert (report["links"], report["rounds"][0]["waited_for"]) == (None, None)
    assert report["rounds"][0]["workers"][0]["upload_s"] is None


@pytest.mark.parametrize(
    ("options", "down_s", "advice"),
    [
        ({}, 10, "`--codec int8` would upload a quarter"),
        ({}, 100, "`--set codec.down=int8` would download a quarter"),
        ({"codec": "int8"}, 10, "`--codec top-k` would upload"),
        ({"codec": "top-k"}, 10, "A larger `--local-steps`"),
        ({"codec": "int8", "strategy": "median"}, 10, "do not allow `--codec top-k`"),
        ({"privacy": "secure-aggregation"}, 10, "do not allow `--codec int8`"),
        ({"strategy": "tree"}, 10, "do not allow `--codec int8`"),
    ],
)
def test_the_summary_names_only_a_codec_that_the_run_allows(options, down_s, advice):
    snapshot = start(**options)
    deliver(snapshot, "barn", down_s, 10, 80, bytes_up=1000)
    line = list_summary_lines(report_data(snapshot)["summary"])[-1]
    assert line.startswith(f"The links took {90 if down_s == 10 else 95} % of the time")
    assert "most of it for barn" in line
    assert advice in line
    assert run_view(snapshot, {})["summary"]["links"] == line


def test_no_codec_is_named_for_a_backbone_or_if_the_work_took_longer():
    snapshot = start()
    add(snapshot, frozen_file_sent={"worker": "barn", "bytes_down": 10**7})
    deliver(snapshot, "barn", 80, 10, 1, bytes_up=1000)
    assert "which no codec shrinks" in report_data(snapshot)["summary"]["links"]
    deliver(snapshot, "barn", 0, 100, 0, "scores_received")
    assert not report_data(snapshot)["summary"]["links"]
