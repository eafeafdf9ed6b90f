"""Sends frozen files in Flower's messages, before the first task that names them. Flower's nodes cannot fetch them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import numpy as np
from flwr.app import ConfigRecord, Message, RecordDict
from flwr.serverapp import Grid
from google.protobuf.message import Message as Payload

from neurofed import flower
from neurofed.events.summary import one_line
from neurofed.storage import frozen_store
from neurofed.transport.record_names import ARRAYS, ATTACHED_FILES, CONFIG, FROZEN_PIECE
from neurofed.v1 import monitor_pb2

PIECE_BYTES = 32 << 20
"""Pieces are large, because a node starts a process for each message."""


class FrozenFileSender:
    """Asks each node how much it has of a file, and sends it the rest.

    Args:
        grid: the engine's grid.
        emit: writes an event to the run's log.
        timeout_s: the time limit of a message.
    """

    def __init__(self, grid: Grid, emit: Callable[[Payload], object], timeout_s: float) -> None:
        self._grid, self._emit, self._timeout_s = grid, emit, timeout_s
        self._delivered: dict[int, set[str]] = {}
        self._noted: set[int] = set()

    def send_missing(self, tasks: Iterable[Message], names: Mapping[int, str]) -> None:
        """Give the nodes the files of their tasks. `names` has the names of the workers, by node."""
        lacking: dict[str, dict[int, str]] = {}
        for task in tasks:
            node = task.metadata.dst_node_id
            for config in flower.config_records(task.content).values():
                for digest in frozen_store.list_task_files(config):
                    lacking.setdefault(digest, {})[node] = names.get(node, f"node-{node}")
        for digest, nodes in sorted(lacking.items()):
            self.deliver(digest, nodes)

    def send_tasks(
        self, tasks: Sequence[Message], names: Mapping[int, str], timeout_s: float | None
    ) -> Iterator[Message]:
        """Send tasks and yield the replies. A task whose machine lacks files is sent again, together with them."""
        by_node = {task.metadata.dst_node_id: task for task in tasks}
        repeated = []
        for reply in self._grid.send_and_receive(tasks, timeout=timeout_s):
            node = reply.metadata.src_node_id
            lacking = None if reply.has_error() else flower.config_records(reply.content).get(ATTACHED_FILES)
            if lacking and node in by_node:
                repeated.append(self._attach_files(by_node[node], set(lacking), names.get(node, f"node-{node}")))
            else:
                yield reply
        if repeated:
            yield from self._grid.send_and_receive(repeated, timeout=timeout_s)

    def _attach_files(self, task: Message, lacking: set[str], worker: str) -> Message:
        """A copy of a task with those of these files that the task names. A node gets no others."""
        configs = flower.config_records(task.content).values()
        digests = lacking.intersection(digest for config in configs for digest in frozen_store.list_task_files(config))
        files = {digest: np.frombuffer(frozen_store.read(digest), np.uint8) for digest in sorted(digests)}
        for digest, content in files.items():
            event = monitor_pb2.FrozenFileSent(worker=worker, sha256=digest)
            event.offset = event.size_bytes = event.bytes_down = content.size
            self._emit(event)
        records, sent = RecordDict({**task.content, ATTACHED_FILES: flower.to_record(files)}), task.metadata
        return Message(records, sent.dst_node_id, sent.message_type, ttl=sent.ttl, group_id=sent.group_id)

    def deliver(self, digest: str, names: Mapping[int, str]) -> bool:
        """Give a file to nodes, unless they have it. Returns whether all have it now."""
        if lacking := {node: name for node, name in names.items() if digest not in self._delivered.get(node, ())}:
            self._send_file(digest, lacking)
        return all(digest in self._delivered.get(node, ()) for node in names)

    def forget(self, node: int) -> None:
        """Ask a node again before its next task, because it has failed and may have lost its files."""
        self._delivered.pop(node, None)

    def _send_file(self, digest: str, names: Mapping[int, str]) -> None:
        content = np.frombuffer(frozen_store.read(digest), np.uint8)
        offsets: dict[int, int | None] = dict.fromkeys(names)
        for _ in range(2 * (content.size // PIECE_BYTES + 2)):  # a node starts again once if its bytes are damaged
            messages = {node: _create_message(node, digest, content, offset) for node, offset in offsets.items()}
            sent, offsets = offsets, {}
            for reply in self._grid.send_and_receive(list(messages.values()), timeout=self._timeout_s):
                if (node := reply.metadata.src_node_id) not in messages:
                    continue
                answer = {} if reply.has_error() else dict(flower.config_records(reply.content).get(CONFIG) or {})
                if not isinstance(offset := answer.get("offset"), int) or not 0 <= offset <= content.size:
                    reason = flower.get_failure_reason(reply) or "no valid answer"
                    text = f"{names[node]} cannot receive a frozen file: {reason}"
                    if node not in self._noted:
                        self._noted.add(node)
                        self._emit(monitor_pb2.RunNoted(text=one_line(text)))
                    continue
                if sent[node] is not None:
                    event = monitor_pb2.FrozenFileSent(worker=names[node], sha256=digest, offset=offset)
                    event.size_bytes, event.bytes_down = content.size, flower.size_bytes(messages[node].content)
                    self._emit(event)
                if answer.get("complete") is True:
                    self._delivered.setdefault(node, set()).add(digest)
                else:
                    offsets[node] = offset
            if not offsets:
                return


def _create_message(node: int, digest: str, content: np.ndarray, offset: int | None) -> Message:
    """A message with the piece at `offset`. With None, it only asks how much the node has."""
    records = RecordDict({CONFIG: ConfigRecord({"sha256": digest, "size": content.size, "offset": offset or 0})})
    if offset is not None:
        records[ARRAYS] = flower.to_record({"piece": content[offset : offset + PIECE_BYTES]})
    return Message(records, node, f"query.{FROZEN_PIECE}")
