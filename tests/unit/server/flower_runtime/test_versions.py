"""On Flower's engines, a node and the aggregator refuse each other if their minor versions differ."""

import pytest
from flwr.app import ConfigRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from support.apps import AppGrid

from neurofed import __version__
from neurofed.v1.monitor_pb2 import TaskFailed
from server.flower_runtime.grid import ObservedGrid
from worker.mods.version import check_version

OUR_TASK = {"partition-id": 0, "join-timeout-s": 120.0}


def send(config, *, node_checks=True, aggregator_checks=True):
    """The reply of a node that counts the entries of its task, and the reasons of the failures in the log."""
    app, events = ClientApp(mods=[check_version] if node_checks else []), []

    @app.train()
    def train(task, _context):
        return Message(RecordDict({"metrics": MetricRecord({"entries": len(task.content["config"])})}), reply_to=task)

    grid = ObservedGrid(AppGrid({2: app}), events.append, checks_versions=aggregator_checks)
    (reply,) = grid.send_and_receive([Message(RecordDict({"config": ConfigRecord(dict(config))}), 2, "train")])
    assert reply.metadata.src_node_id == 2
    return reply, [event.reason for event in events if isinstance(event, TaskFailed)]


@pytest.mark.parametrize(("config", "is_ours"), [(OUR_TASK, True), ({"preset": "tiny"}, False)])
def test_the_same_version_and_a_users_server_app_see_nothing_of_the_check(config, is_ours):
    reply, failures = send(config, aggregator_checks=is_ours)
    assert (list(reply.content), reply.content["metrics"]["entries"], failures) == (["metrics"], len(config), [])


@pytest.mark.parametrize(
    ("config", "sides", "node", "aggregator"),
    [
        (OUR_TASK, {"node_checks": False}, "0.9 or older", __version__),
        (OUR_TASK, {"aggregator_checks": False}, __version__, "0.9 or older"),
        ({"neurofed-version": "0.100.0"}, {"aggregator_checks": False}, __version__, "0.100.0"),
    ],
)
def test_another_version_fails_the_task_with_both_versions(config, sides, node, aggregator):
    reply, (failure,) = send(config, **sides)
    assert reply.has_error()
    assert f"node has neurofed {node}, but the aggregator has {aggregator}: upgrade the older one" in failure
