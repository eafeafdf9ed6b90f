"""What the views say while a run prepares its backbone and its features."""

from neurofed.compat.versions import is_earlier_default_timeout
from neurofed.events.fold import fold
from neurofed.options import spec
from neurofed.report.lines import SnapshotChanges
from neurofed.v1.monitor_pb2 import Event, Snapshot
from server.web.alert_rules import count_missing_workers
from server.web.json_views import run_view


def add(snapshot, time_unix_s, **payload):
    fold(snapshot, Event(seq=snapshot.seq + 1, time_unix_s=time_unix_s, **payload))
    return run_view(snapshot, {})["preparation"]


def test_a_download_is_named_and_no_worker_is_missed_meanwhile():
    snapshot = Snapshot()
    add(snapshot, 1, run_submitted={"spec": spec.default_spec()})
    assert add(snapshot, 2, frozen_file_requested={"setting": "backbone"}).endswith("converts the backbone")
    assert count_missing_workers(snapshot) == 0
    assert not add(snapshot, 3, frozen_file_pinned={"setting": "backbone"})
    assert count_missing_workers(snapshot) == spec.DEFAULT_WORKERS


def test_each_download_gets_one_line_with_its_file_and_size():
    snapshot, changes, lines = Snapshot(), SnapshotChanges(), []
    download = {"download": "timm/net/model.safetensors", "size_bytes": 46_800_000}
    for more in ({}, download, download):
        add(snapshot, 1, frozen_file_requested={"setting": "frozen_backbone", **more})
        lines += changes.preparation(snapshot)
    assert lines[1:] == [
        "the aggregator downloads timm/net/model.safetensors (46.8 MB), and converts it to the frozen backbone"
    ]


def test_the_slowest_worker_is_shown_with_its_remaining_time_until_its_task_ends():
    snapshot, changes, lines = Snapshot(), SnapshotChanges(), []
    for time_unix_s, worker, done in ((100, "a", 0), (100, "b", 0), (105, "a", 50), (120, "b", 10)):
        shown = add(snapshot, time_unix_s, task_progress={"worker": worker, "features": {"done": done, "total": 100}})
        lines += changes.preparation(snapshot)
    assert lines == [shown] == ["b prepares features: 10 %, about 3 min 00 s left (the slowest of 2 workers)"]
    assert add(snapshot, 121, task_failed={"worker": "b"}).startswith("a prepares features: 50 %")
    assert not add(snapshot, 122, scores_received={"worker": "a"})


def test_the_default_limit_suits_released_workers_and_stored_runs():
    assert "round-timeout-s" not in spec.to_task_config(spec.default_spec())
    assert is_earlier_default_timeout("0.3.0", 600.0)
    assert not is_earlier_default_timeout("0.3.0", 60.0)
    assert not is_earlier_default_timeout("0.4.0.dev3", 600.0)
