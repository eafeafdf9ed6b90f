"""A worker of another minor version is refused, and every display lists it with the remedy."""

import grpc
import pytest
from support.fleet import Aggregator, ScriptedWorker
from support.monitor import Stage

from neurofed import __version__
from neurofed.cli.tui.panels import render_refused
from neurofed.events.fold import fold_all
from neurofed.revision import version
from neurofed.v1 import fleet_pb2, monitor_pb2
from neurofed.v1.monitor_pb2_grpc import MonitorServiceStub
from server.runs.refused import list_awaited
from server.web.attention import find_alerts
from server.web.json_views import board_view

UPGRADE = "invite --upgrade`"


def refuse(aggregator, name="w", version="0.9.0+gabc", **fields):
    with ScriptedWorker(aggregator.address, name) as worker, pytest.raises(grpc.RpcError) as refused:
        worker.join(version=version, **fields)
    assert refused.value.code() == grpc.StatusCode.FAILED_PRECONDITION
    return refused.value.details()


@pytest.mark.parametrize(
    ("version", "shown", "remedy"),
    [
        ("0.1.0", "0.1.0", UPGRADE),
        ("0.100.0+gabc", "0.100.0", "upgrade the aggregator"),
        ("", "of an unknown version", UPGRADE),
        ("\x1b[2J", "of an unknown version", UPGRADE),
    ],
)
def test_the_worker_and_the_list_get_both_versions_and_the_remedy(version, shown, remedy):
    with Aggregator() as aggregator:
        told = refuse(aggregator, version=version)
        (entry,) = aggregator.fleet.entries()
        assert aggregator.fleet.workers() == []
    assert told == f"this worker {entry.refusal}"
    assert f"has neurofed {shown}, but the aggregator has {__version__}" in told
    assert remedy in told
    assert entry.version.isprintable()


def test_the_refusal_outlasts_the_aggregator_and_ends_with_the_upgrade(tmp_path):
    with Aggregator(memory=tmp_path / "fleet.json") as aggregator:
        refuse(aggregator)
        aggregator.fleet.save()
    with Aggregator(memory=tmp_path / "fleet.json") as aggregator, ScriptedWorker(aggregator.address, "w") as worker:
        assert [(one.name, one.version) for one in aggregator.fleet.list_refused()] == [("w", "0.9.0")]
        worker.join()
        assert aggregator.fleet.list_refused() == []


def test_an_old_process_does_not_displace_a_connected_worker():
    with Aggregator() as aggregator, ScriptedWorker(aggregator.address, "w").open():
        aggregator.wait_for(monitor_pb2.WorkerJoined)
        refuse(aggregator)
        (entry,) = aggregator.fleet.entries()
    assert (entry.version, entry.refusal, "0.9.0" in entry.last_error) == (__version__, "", True)


def test_the_dashboard_its_alerts_and_the_terminal_show_it(tmp_path):
    with Aggregator() as aggregator:
        refuse(aggregator)
        (entry,), refused = aggregator.fleet.entries(), aggregator.fleet.list_refused()
    entry.heartbeat_age_s = 9999
    assert board_view(entry)["condition"] == "refused"
    (alert,) = find_alerts([board_view(entry)], None, tmp_path)
    assert (alert["summary"], UPGRADE in alert["action"]) == ("Cannot join with neurofed 0.9.0: w", True)
    shown = render_refused(fold_all([monitor_pb2.Event(seq=1, workers_refused={"workers": refused})])).plain
    assert shown.startswith("w has neurofed 0.9.0")
    assert UPGRADE in shown


@pytest.mark.parametrize(
    ("data", "workers", "awaited"),
    [("own", 1, ["member", "site/door"]), ("", 2, ["member", "other-data", "site/door"]), ("", 1, ["site/door"])],
)
def test_a_run_waits_for_the_workers_that_it_has_had_and_cannot_replace(data, workers, awaited):
    behind = [{"name": "door"}, {"name": "spare", "is_spare": True}, {"name": "a\nb"}]
    with Aggregator() as aggregator, ScriptedWorker(aggregator.address, "site").open() as relay:
        relay.send(heartbeat=fleet_pb2.Heartbeat(refused=behind))
        aggregator.wait_until(aggregator.fleet.list_refused)
        for name, offer in (("member", "own"), ("stranger", "own"), ("other-data", "other")):
            refuse(aggregator, name, data=[{"name": offer}])
        members = [{"name": name} for name in ("member", "other-data", "site")]
        run = monitor_pb2.Snapshot(spec={"data": data, "workers": workers}, parameters=1, workers=members)
        assert list_awaited(run, aggregator.fleet) == awaited
        assert [entry.name for entry in aggregator.fleet.entries()][2:5] == ["site", "site/door", "site/spare"]


@pytest.mark.slow
def test_a_command_needs_the_aggregators_version_and_other_tools_do_not(tmp_path):
    def call(agent):
        with grpc.insecure_channel(
            stage.address, options=[("grpc.primary_user_agent", agent)] if agent else []
        ) as channel:
            try:
                return MonitorServiceStub(channel).GetVersion(monitor_pb2.GetVersionRequest(), timeout=60).version
            except grpc.RpcError as error:
                return error.details()

    with Stage(tmp_path) as stage:
        assert call(f"neurofed/{__version__}") == call("grpcurl/1.9.1") == version()
        assert call("neurofed/0.100.0").startswith("this command has neurofed 0.100.0, but the aggregator has")
        assert call("").startswith("this command has neurofed 0.9 or older, but the aggregator has")
