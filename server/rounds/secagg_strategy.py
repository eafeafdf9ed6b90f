"""The strategy for secure aggregation. The aggregator learns only the sum of the updates.

Before the training of a round, workers exchange keys and letters through the aggregator. After the training, they send
shares, so that the aggregator can remove the masks from the sum. `server.privacy.secagg` describes the steps.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Generator, Iterable, Mapping
from typing import Any

from flwr.app import ConfigRecord, Message, MessageType, RecordDict
from flwr.serverapp import Grid

from neurofed import flower, metrics
from neurofed.errors import UpdateError
from neurofed.events.summary import one_line
from neurofed.secagg import fixed, messages
from neurofed.secagg.messages import Keys, Shares
from neurofed.secagg.shamir import SHARE_BYTES
from neurofed.transport.record_names import CONFIG
from neurofed.v1 import monitor_pb2
from server.aggregation.base import Model, Update
from server.privacy.secagg import MaskedSum, compute_mean
from server.rounds.assignments import compute_ttl_s
from server.rounds.collection import RoundResult, average_metrics, create_quorum_error
from server.rounds.strategy import RuleStrategy

_PLAIN_MEAN_RULES = ("fedavg", "fedprox")
"""The rules whose result is the mean."""
_EXCHANGES = 3
"""Keys, letters and updates. The training tasks are made before the first exchange and sent with the last."""
_ReplyHandler = Callable[[int, RecordDict], None]


class SecAggStrategy(RuleStrategy):
    """Runs rounds in which the aggregator sees only the sum of the updates.

    Args:
        threshold: the result of `server.privacy.secagg.compute_threshold`.
        arguments: as for `RuleStrategy`. The rule must need only the mean, which it gets as a single update.
    """

    def __init__(self, threshold: int, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._assigner.ttl_s = compute_ttl_s(self._policy.timeout_s, _EXCHANGES)
        self._threshold = threshold
        self._sum = MaskedSum(threshold, b"", 1)
        self._failures: list[str] = []
        self._session = b""
        self._grid: Grid

    def send(self, round_number: int, tasks: Iterable[Message], grid: Grid) -> Iterable[Message]:
        """Exchange keys and letters, then request masked updates. Returns an iterator over the replies."""
        by_node = {task.metadata.dst_node_id: task for task in tasks}
        self._grid, self._session, self._failures = grid, round_number.to_bytes(8) + secrets.token_bytes(16), []
        self._sum = MaskedSum(
            self._threshold, self._session, fixed.count_vector_elements(self._models[round_number]), self._failures
        )
        self._query(round_number, messages.KEYS, by_node, {messages.THRESHOLD: self._threshold}, self._add_keys)
        roster = self._sum.finish_keys()
        table = messages.pack({node_id: keys.to_bytes() for node_id, keys in roster.items()})
        self._query(round_number, messages.LETTERS, roster, {messages.ROSTER: table}, self._add_letters)
        letters = self._sum.finish_letters()
        for node_id, worker_letters in letters.items():
            task_config = flower.config_records(by_node[node_id].content)[CONFIG]
            task_config[messages.SESSION], task_config[messages.LETTERS] = self._session, messages.pack(worker_letters)
        return grid.send_and_receive([by_node[node_id] for node_id in letters], timeout=self._policy.timeout_s)

    def _combine(self, round_number: int, replies: Iterable[Message]) -> RoundResult:
        """Add masked updates until there are enough, then remove the masks from the sum.

        Raises:
            NotEnoughWorkersError: if fewer workers than the quorum or the threshold have finished all steps.
            UpdateError: if a worker has sent wrong shares, or the sum is not a sum of valid models.
        """
        reported: list[Mapping[str, Any]] = []
        for reply in replies:
            node_id = reply.metadata.src_node_id
            self._assigner.close_task(node_id)
            if not self._has_failed(reply) and self._accept(round_number, node_id, self._add_masked, reply.content):
                reported.append(_read_metrics(reply.content))
                name = self._assigner.worker_name(node_id)
                self._assigner.record_update(round_number, name, reported[-1], round_number)
            if 0 < self._policy.target_updates <= len(reported):
                break
        if isinstance(replies, Generator):
            replies.close()  # the other replies are not needed
        model, examples = self._unmask(round_number, len(reported))
        memory = self.memory
        if self._rule.name not in _PLAIN_MEAN_RULES:
            state = self._rule.add(self._rule.init(self._models[round_number], 1, memory), Update(model, 1))
            model, memory = self._rule.finish(state), self._rule.memory(state)
        means = average_metrics([{**worker_metrics, metrics.NUM_EXAMPLES: 1} for worker_metrics in reported])
        return RoundResult(model, memory, means, len(reported), examples)

    def _unmask(self, round_number: int, count: int) -> tuple[Model, int]:
        """Remove the masks from the sum. Returns the mean and the number of examples."""
        arrived = self._sum.finish_vectors()
        if count < self._policy.quorum:
            problem = f"round {round_number} needs {self._policy.quorum} updates, but has {count}"
            raise create_quorum_error(problem, self._failures)
        table = messages.pack(dict.fromkeys(arrived, b""))
        self._query(round_number, messages.SHARES, arrived, {messages.ARRIVED: table}, self._add_shares)
        return compute_mean(self._sum.unmask(), self._models[round_number], count)

    def _query(
        self, round_number: int, step: str, nodes: Iterable[int], entries: Mapping[str, Any], handle: _ReplyHandler
    ) -> None:
        """Send a step of the protocol to workers, and pass each reply to `handle`."""
        config = {"server-round": round_number, messages.SESSION: self._session, **entries}
        kind, group, ttl_s = f"{MessageType.QUERY}.{step}", str(round_number), self._assigner.ttl_s
        queries = [
            Message(RecordDict({CONFIG: ConfigRecord(config)}), node, kind, group_id=group, ttl=ttl_s) for node in nodes
        ]
        for reply in self._grid.send_and_receive(queries, timeout=self._policy.timeout_s):
            if not self._has_failed(reply):
                self._accept(round_number, reply.metadata.src_node_id, handle, reply.content)

    # -- replies of workers

    def _has_failed(self, reply: Message) -> bool:
        """Whether a reply is an error. Its reason is kept, for the error message if too few workers are left."""
        if reason := flower.get_failure_reason(reply):
            self._failures.append(one_line(f"{self._assigner.worker_name(reply.metadata.src_node_id)}: {reason}"))
        return bool(reply.has_error())

    def _add_keys(self, node_id: int, records: RecordDict) -> None:
        self._sum.add_keys(node_id, Keys.from_bytes(_read_bytes(records, messages.KEYS)))

    def _add_letters(self, node_id: int, records: RecordDict) -> None:
        self._sum.add_letters(node_id, messages.unpack(_read_bytes(records, messages.LETTERS), messages.SEALED_BYTES))

    def _add_masked(self, node_id: int, records: RecordDict) -> None:
        arrays = [flower.to_numpy(record) for record in flower.array_records(records).values()]
        if [list(tensor) for tensor in arrays] != [[messages.MASKED]]:
            raise UpdateError(
                f"the reply must have only the array {messages.MASKED!r}, not {list(map(sorted, arrays))}"
            )
        self._sum.add_vector(node_id, arrays[0][messages.MASKED])

    def _add_shares(self, node_id: int, records: RecordDict) -> None:
        seeds, keys = _read_bytes(records, messages.SHARES), _read_bytes(records, messages.KEY_SHARES)
        self._sum.add_shares(node_id, Shares(messages.unpack(seeds, SHARE_BYTES), messages.unpack(keys, SHARE_BYTES)))

    def _accept(self, round_number: int, node_id: int, handle: _ReplyHandler, records: RecordDict) -> bool:
        """Pass a reply to `handle`. If the reply is invalid, the worker goes into quarantine.

        Returns:
            True if the reply is valid.
        """
        try:
            handle(node_id, records)
        except UpdateError as error:
            name, reason = self._assigner.worker_name(node_id), one_line(str(error))
            self._emit(monitor_pb2.ResultRejected(worker=name, round=round_number, reason=reason))
            self._quarantine.add(name, round_number, reason)
            self._failures.append(f"{name}: {reason}")
            return False
        return True


def _read_bytes(records: RecordDict, name: str) -> bytes:
    found = [record.get(name) for record in flower.config_records(records).values()]
    if len(found) != 1 or not isinstance(found[0], bytes):
        raise UpdateError(f"the reply needs exactly one configuration record, with the bytes {name!r}")
    return found[0]


def _read_metrics(records: RecordDict) -> dict[str, Any]:
    return {name: value for record in flower.metric_records(records).values() for name, value in record.items()}
