"""A Flower grid that emits an event for each message, as the fleet service does. It is for Flower's own engines."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from flwr.app import ArrayRecord, Message, MessageType, RecordDict
from flwr.proto.node_pb2 import NodeInfo
from flwr.serverapp import Grid
from flwr.supercore.run import Run as FlowerRun
from google.protobuf.message import Message as Payload

from neurofed import flower
from neurofed.errors import DataError
from neurofed.events.summary import one_line
from neurofed.transport.peer_version import UNSTATED_VERSION, describe_mismatch
from neurofed.transport.record_names import EVALUATE, VERSION
from neurofed.v1 import monitor_pb2
from neurofed.version import __version__
from server.flower_runtime.frozen_files import FrozenFileSender
from server.flower_runtime.node_names import NodeNames
from server.rounds.grid import BaseGrid, create_received_event, is_comparison, read_round


class ObservedGrid(BaseGrid):
    """Passes all calls on to the engine's grid, and emits events. It does not support overlapping rounds.

    Args:
        grid: the engine's grid.
        emit: writes an event to the run's log.
        chips: the chips of the workers, by worker name, as far as they are known.
        files: sends the frozen files that tasks name; None if the workers can read the run's folder.
        node_names: asks the nodes without a name for one; None if all have names.
        checks_versions: whether the nodes may have another version. Each task and each reply then states its own.
    """

    def __init__(
        self,
        grid: Grid,
        emit: Callable[[Payload], object],
        chips: Mapping[str, str] | None = None,
        files: FrozenFileSender | None = None,
        *,
        node_names: NodeNames | None = None,
        checks_versions: bool = False,
    ) -> None:
        self._files, self._node_names, self._checks_versions = files, node_names, checks_versions
        self._grid, self._emit, self._chips = grid, emit, chips or {}
        self._names: dict[int, str] = {}
        self._scored: dict[int, list[weakref.ref[ArrayRecord]]] = {}

    def can_deliver(self, digest: str) -> bool:
        """Whether all workers have a frozen file. It is sent now, because a node may fail to store it."""
        return not self._files or self._files.deliver(digest, {node.node_id: node.name for node in self.get_nodes()})

    def can_omit_tensors(self) -> bool:
        """Not on Flower's engines, whose nodes keep nothing in memory between two tasks."""
        return isinstance(self._grid, BaseGrid) and self._grid.can_omit_tensors()

    def await_return(self, names: Collection[str], timeout_s: float) -> None:
        """A simulation waits in its own time."""
        if isinstance(self._grid, BaseGrid):
            self._grid.await_return(names, timeout_s)
        else:
            super().await_return(names, timeout_s)

    def await_nodes(self, is_enough: Callable[[], bool], timeout_s: float) -> None:
        """As `await_return`."""
        if isinstance(self._grid, BaseGrid):
            self._grid.await_nodes(is_enough, timeout_s)
        else:
            super().await_nodes(is_enough, timeout_s)

    # -- Flower's interface

    def set_run(self, run: FlowerRun) -> None:
        """Calls the engine's `set_run`."""
        self._grid.set_run(run)

    @property
    def run(self) -> FlowerRun:
        """Flower's record of the run."""
        return self._grid.run

    def get_nodes(self) -> Iterable[NodeInfo]:
        """The workers that can get tasks, each with a unique name. Emits `WorkerJoined` for new workers.

        In Flower, several nodes can have the same name, for example if their machines were made from one image. Then
        the node number is added to the names of all but one.
        """
        nodes = self._node_names.list_nodes() if self._node_names else list(self._grid.get_nodes())
        taken = set[str]()
        for node in sorted(nodes, key=lambda node: (node.node_id not in self._names, node.node_id)):
            known = self._names.get(node.node_id)
            name = known or _node_name(node)
            if name in taken:
                name = f"{_node_name(node)}-{node.node_id}"
            taken.add(name)
            if name != known:
                self._names[node.node_id] = name
                self._emit(monitor_pb2.WorkerJoined(name=name, chip=self._chips.get(name, "")))
        return [_rename_node(node, self._names[node.node_id]) for node in nodes]

    def push_messages(self, messages: Iterable[Message]) -> Iterable[str]:
        """Calls the engine's `push_messages`."""
        return self._grid.push_messages(messages)

    def pull_messages(
        self, reply_to_message_ids: Iterable[str] | None = None, *, message_ids: Iterable[str] | None = None
    ) -> Iterable[Message]:
        """Calls the engine's `pull_messages`."""
        return self._grid.pull_messages(reply_to_message_ids, message_ids=message_ids)

    def send_and_receive(self, messages: Iterable[Message], *, timeout: float | None = None) -> Iterable[Message]:
        """Send the messages, and return an iterator over the replies."""
        messages = list(messages)
        if self._files:
            self._files.send_missing(messages, self._names)
        for message in messages:
            if self._checks_versions:
                _state_version(message)
            self._emit(
                monitor_pb2.TaskSent(
                    worker=self._worker_name(message.metadata.dst_node_id),
                    round=read_round(message),
                    kind=message.metadata.message_type,
                    bytes_down=self._count_bytes(message),
                    is_comparison=is_comparison(message),
                )
            )
        requests = {message.metadata.dst_node_id: message for message in messages}
        if self._files:
            return self._observe_replies(self._files.send_tasks(messages, self._names, timeout), requests)
        return self._observe_replies(self._grid.send_and_receive(messages, timeout=timeout), requests)

    def _count_bytes(self, message: Message) -> int:
        """Flower's engines send every message whole. Our workers keep the model that they have just scored."""
        if not isinstance(self._grid, BaseGrid):
            return flower.size_bytes(message.content)
        node_id = message.metadata.dst_node_id
        arrays = flower.array_records(message.content)
        scored = self._scored.pop(node_id, [])
        if message.metadata.message_type == MessageType.EVALUATE:
            self._scored[node_id] = [weakref.ref(record) for record in arrays.values()]
        if [id(reference()) for reference in scored] != [id(record) for record in arrays.values()]:
            return flower.size_bytes(message.content)
        return flower.size_bytes(RecordDict({k: v for k, v in message.content.items() if k not in arrays}))

    # -- replies become events

    def _observe_replies(self, replies: Iterable[Message], requests: dict[int, Message]) -> Iterator[Message]:
        unanswered = dict(requests)
        for reply in replies:
            by_request = (m for m in requests.values() if m.metadata.message_id == reply.metadata.reply_to_message_id)
            # If a node is gone, the reply comes from Flower's SuperLink and does not name the node.
            request = requests.get(reply.metadata.src_node_id) or next(by_request, None)
            if request is None:
                continue
            unanswered.pop(request.metadata.dst_node_id, None)
            if self._files and reply.has_error():
                self._files.forget(request.metadata.dst_node_id)
            checked = _check_version(request, reply) if self._checks_versions else reply
            self._emit_reply(request, checked)
            yield checked
        for node_id, request in unanswered.items():
            reason = "no answer within the round's time limit"
            is_evaluation = request.metadata.message_type == EVALUATE  # missing scores are no failure
            event = monitor_pb2.TaskWithdrawn if is_evaluation else monitor_pb2.TaskFailed
            self._emit(event(worker=self._worker_name(node_id), round=read_round(request), reason=reason))

    def _emit_reply(self, request: Message, reply: Message) -> None:
        worker, round_number = self._worker_name(request.metadata.dst_node_id), read_round(request)
        try:
            if reply.has_error():
                raise DataError(flower.describe_error(reply.error))
            records = flower.unpack_metrics(reply.content)
        except DataError as error:
            self._emit(monitor_pb2.TaskFailed(worker=worker, round=round_number, reason=one_line(str(error))))
            return
        self._emit(create_received_event(request, worker, flower.size_bytes(reply.content), records))

    def _worker_name(self, node_id: int) -> str:
        return self._names.get(node_id, f"node-{node_id}")


def _state_version(task: Message) -> None:
    for config in flower.config_records(task.content).values():
        config[VERSION] = __version__


def _check_version(request: Message, reply: Message) -> Message:
    """The reply without its version, or an error if it states none. A node that states one has checked the task's."""
    if reply.has_error() or reply.content.pop(VERSION, None) is not None:
        return reply
    return flower.reply_message(request, None, describe_mismatch("the node", UNSTATED_VERSION, __version__))


def _rename_node(node: NodeInfo, name: str) -> NodeInfo:
    copy = NodeInfo()
    copy.CopyFrom(node)
    copy.name = name
    return copy


def _node_name(node: NodeInfo) -> str:
    """The name of a node. If it has none, its number is used."""
    return str(node.name) or f"node-{node.node_id}"
