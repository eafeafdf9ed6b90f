"""The strategy for secure aggregation. The aggregator learns only the sum of the updates.

Before the training of a round, workers exchange keys and letters through the aggregator. After the training, they send
shares, so that the aggregator can remove the masks from the sum. `server.privacy.secagg` describes the steps.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from functools import partial
from typing import Any

from flwr.app import ArrayRecord, ConfigRecord, Message, MessageType, MetricRecord, RecordDict
from flwr.serverapp import Grid

from neurofed import flower, metrics
from neurofed.errors import UpdateError
from neurofed.events.summary import one_line
from neurofed.secagg import fixed, messages
from neurofed.secagg.messages import Keys, Shares
from neurofed.secagg.shamir import SHARE_BYTES
from neurofed.transport import tensors
from neurofed.transport.record_names import CONFIG
from neurofed.v1 import monitor_pb2
from server.aggregation.base import Model, Rule, Update
from server.privacy import Masked, Protection
from server.privacy.secagg import MaskedSum, mean_of, threshold_for
from server.rounds.assignments import lifetime_s
from server.rounds.collection import too_few, weighted_means
from server.rounds.strategy import RuleStrategy

_EXACT = ("fedavg", "fedprox")
"""The rules whose result is the mean."""
_EXCHANGES = 3
"""Keys, letters and updates. The training tasks are made before the first exchange and sent with the last."""


def strategy_for(chosen: Protection, workers: int) -> Callable[..., RuleStrategy]:
    """The class of a run's strategy, or a function with the same arguments.

    Args:
        chosen: the run's privacy.
        workers: the number of workers of the run.

    Raises:
        ConfigError: if secure aggregation is not possible with this number of workers or this threshold.
    """
    if isinstance(chosen, Masked):
        return partial(MaskedStrategy, threshold=threshold_for(workers, chosen.threshold))
    return RuleStrategy


class MaskedStrategy(RuleStrategy):
    """Runs rounds in which the aggregator sees only the sum of the updates.

    Args:
        rule: an aggregation rule that needs only the mean. It gets the mean as the update of a single worker.
        threshold: the result of `server.privacy.secagg.threshold_for`.
        rest: as for `RuleStrategy`. Rounds cannot overlap.
    """

    def __init__(self, rule: Rule[Any], *, threshold: int, **rest: Any) -> None:
        super().__init__(rule, **rest)
        self._threshold = threshold
        self._sum = MaskedSum(threshold, b"", 1)
        self._failures: list[str] = []
        self._ask_all: Callable[[str, Mapping[int, Mapping[str, Any]]], Iterator[tuple[int, RecordDict]]]

    def _exchange(
        self, number: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid, timeout_s: float
    ) -> Iterable[Message]:
        """Exchange keys and letters, then request masked updates. Returns an iterator over the replies."""
        self._orders.ttl_s = ttl_s = lifetime_s(timeout_s, _EXCHANGES)
        tasks = {task.metadata.dst_node_id: task for task in self.configure_train(number, arrays, config, grid)}
        session = number.to_bytes(8) + secrets.token_bytes(16)
        self._failures = []
        self._sum = MaskedSum(
            self._threshold, session, fixed.count_vector_elements(self._models[number]), self._failures
        )

        def ask_all(what: str, entries: Mapping[int, Mapping[str, Any]]) -> Iterator[tuple[int, RecordDict]]:
            kind = f"{MessageType.QUERY}.{what}"
            common: dict[str, Any] = {"server-round": number, messages.SESSION: session}
            queries = [
                Message(
                    RecordDict({CONFIG: ConfigRecord({**common, **own})}),
                    node_id,
                    kind,
                    group_id=str(number),
                    ttl=ttl_s,
                )
                for node_id, own in entries.items()
            ]
            for reply in grid.send_and_receive(queries, timeout=timeout_s):
                if not self._has_failed(reply):
                    yield reply.metadata.src_node_id, reply.content

        self._ask_all = ask_all
        for node_id, records in ask_all(messages.KEYS, {n: {messages.THRESHOLD: self._threshold} for n in tasks}):
            self._accept(number, node_id, self._admit, records)
        roster = self._sum.roster()
        table = messages.pack({node_id: keys.to_bytes() for node_id, keys in roster.items()})
        for node_id, records in ask_all(messages.LETTERS, {n: {messages.ROSTER: table} for n in roster}):
            self._accept(number, node_id, self._relay, records)
        letters = self._sum.letters()
        for node_id, own in letters.items():
            task_config = flower.config_records(tasks[node_id].content)[CONFIG]
            task_config[messages.SESSION], task_config[messages.LETTERS] = session, messages.pack(own)
        return grid.send_and_receive([tasks[node_id] for node_id in letters], timeout=timeout_s)

    def aggregate_train(
        self, server_round: int, replies: Iterable[Message]
    ) -> tuple[ArrayRecord | None, MetricRecord | None]:
        """Add masked updates until there are enough, then remove the masks from the sum.

        Raises:
            NotEnoughWorkersError: if fewer workers than the quorum or the threshold have finished all steps.
            UpdateError: if a worker has sent wrong shares, or the sum is not a sum of valid models.
        """
        reported: list[Mapping[str, Any]] = []
        for reply in replies:
            self._orders.landed(reply.metadata.src_node_id)
            if not self._has_failed(reply):
                node_id, records = reply.metadata.src_node_id, reply.content
                if self._accept(server_round, node_id, self._add_masked, records):
                    reported.append(_numbers_of(records))
                    self._orders.learn(server_round, self._orders.name(node_id), reported[-1])
            if self._enough and len(reported) >= self._enough:
                break
        if isinstance(replies, Generator):
            replies.close()  # the other replies are not needed
        model, examples = self._unmasked(server_round, len(reported))
        means = weighted_means([{**numbers, metrics.NUM_EXAMPLES: 1} for numbers in reported])
        self._emit(
            monitor_pb2.RoundAggregated(
                round=server_round,
                updates=len(reported),
                examples=examples,
                model_sha256=tensors.model_digest(model),
                train_metrics=means,
            )
        )
        return flower.to_record(model), MetricRecord(dict(means))

    def _unmasked(self, number: int, count: int) -> tuple[Model, int]:
        """Remove the masks from the sum. Returns the new global model and the number of examples."""
        arrived = self._sum.arrived()
        if count < self._quorum:
            missing = f"round {number}: expected updates of at least {self._quorum} workers, got {count}"
            raise too_few(missing, self._failures)
        table = messages.pack(dict.fromkeys(arrived, b""))
        for node_id, records in self._ask_all(messages.SHARES, {n: {messages.ARRIVED: table} for n in arrived}):
            self._accept(number, node_id, self._open, records)
        mean, examples = mean_of(self._sum.total(), self._models[number], count)
        if self._rule.name in _EXACT:
            return mean, examples
        state = self._rule.add(self._rule.init(self._models[number], 1, self.memory), Update(mean, 1))
        model = self._rule.finish(state)
        self.memory = self._rule.memory(state)
        return model, examples

    # -- replies of workers

    def _has_failed(self, reply: Message) -> bool:
        """Whether a reply is an error. Its reason is kept, for the error message if too few workers are left."""
        if reason := flower.get_failure_reason(reply):
            self._failures.append(one_line(f"{self._orders.name(reply.metadata.src_node_id)}: {reason}"))
        return bool(reply.has_error())

    def _admit(self, node_id: int, records: RecordDict) -> None:
        self._sum.admit(node_id, Keys.from_bytes(_bytes(records, messages.KEYS)))

    def _relay(self, node_id: int, records: RecordDict) -> None:
        self._sum.relay(node_id, messages.unpack(_bytes(records, messages.LETTERS), messages.SEALED_BYTES))

    def _add_masked(self, node_id: int, records: RecordDict) -> None:
        arrays = [flower.to_numpy(record) for record in flower.array_records(records).values()]
        if [list(tensor) for tensor in arrays] != [[messages.MASKED]]:
            raise UpdateError(f"expected one array {messages.MASKED!r}, got {[sorted(tensor) for tensor in arrays]}")
        self._sum.add(node_id, arrays[0][messages.MASKED])

    def _open(self, node_id: int, records: RecordDict) -> None:
        seeds, keys = _bytes(records, messages.SHARES), _bytes(records, messages.KEY_SHARES)
        self._sum.open(node_id, Shares(messages.unpack(seeds, SHARE_BYTES), messages.unpack(keys, SHARE_BYTES)))

    def _accept(self, number: int, node_id: int, step: Callable[[int, RecordDict], None], records: RecordDict) -> bool:
        """Pass a reply to `step`. If the reply is invalid, the worker goes into quarantine.

        Returns:
            True if the reply is valid.
        """
        try:
            step(node_id, records)
        except UpdateError as error:
            name, reason = self._orders.name(node_id), one_line(str(error))
            self._emit(monitor_pb2.ResultRejected(worker=name, round=number, reason=reason))
            self._quarantine.add(name, number, reason)
            self._failures.append(f"{name}: {reason}")
            return False
        return True


def _bytes(records: RecordDict, name: str) -> bytes:
    found = [record.get(name) for record in flower.config_records(records).values()]
    if len(found) != 1 or not isinstance(found[0], bytes):
        raise UpdateError(f"expected one configuration record with bytes {name!r}")
    return found[0]


def _numbers_of(records: RecordDict) -> dict[str, Any]:
    return {name: value for record in flower.metric_records(records).values() for name, value in record.items()}
