"""Asks Flower's nodes for their names.

A run numbers its workers in the order of their names, and a worker's number seeds its training. Flower draws the
numbers of its nodes at random, so names made from them would give another model each time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from flwr.app import ConfigRecord, Message, RecordDict
from flwr.proto.node_pb2 import NodeInfo
from flwr.serverapp import Grid
from google.protobuf.message import Message as Payload

from neurofed import flower
from neurofed.events.summary import one_line
from neurofed.transport.record_names import CONFIG, NODE_NAME
from neurofed.v1.monitor_pb2 import RunNoted
from server.fleet.workers import WORKER_NAME


class NodeNames:
    """Asks each node once, unless it was registered with a name.

    Args:
        grid: the engine's grid.
        emit: writes an event to the run's log.
        data: the name of the run's local data; empty if it has none.
        timeout_s: the time limit of a message.
    """

    def __init__(self, grid: Grid, emit: Callable[[Payload], object], data: str, timeout_s: float) -> None:
        self._grid, self._emit, self._data, self._timeout_s = grid, emit, data, timeout_s
        self._answers: dict[int, str] = {}

    def list_nodes(self) -> list[NodeInfo]:
        """The engine's nodes. The name is empty for a node that has none."""
        while True:  # more nodes may join while the first ones answer
            nodes = list(self._grid.get_nodes())
            unasked = [node.node_id for node in nodes if not node.name and node.node_id not in self._answers]
            if not unasked:
                return [NodeInfo(node_id=n.node_id, name=n.name or self._answers[n.node_id]) for n in nodes]
            self._ask(unasked)

    def _ask(self, nodes: Sequence[int]) -> None:
        tasks = [
            Message(RecordDict({CONFIG: ConfigRecord({"data": self._data})}), node, f"query.{NODE_NAME}")
            for node in nodes
        ]
        replies = {r.metadata.src_node_id: r for r in self._grid.send_and_receive(tasks, timeout=self._timeout_s)}
        for node in nodes:
            reply = replies.get(node)
            name = _read_name(reply) if reply else None
            self._answers[node] = name or ""
            if name is None and self._data:  # without local data, the nodes are interchangeable
                reason = (flower.get_failure_reason(reply) if reply else "") or "no valid answer"
                text = f"node-{node} has not told its name, so the same seed may give another model: {reason}"
                self._emit(RunNoted(text=one_line(text)))


def _read_name(reply: Message) -> str | None:
    """The name in a reply, which may be empty. None if the reply has no valid one."""
    if reply.has_error():
        return None
    name = flower.config_records(reply.content).get(CONFIG, ConfigRecord()).get(NODE_NAME)
    return name if isinstance(name, str) and (not name or WORKER_NAME.fullmatch(name)) else None
