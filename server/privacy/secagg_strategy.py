"""The strategy for secure aggregation. The aggregator learns only the sum of the updates of a round."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Mapping
from typing import Any

from flwr.app import Message, RecordDict
from flwr.serverapp import Grid

from neurofed import flower, metrics
from neurofed.secagg import fixed_point, messages
from neurofed.transport.record_names import CONFIG
from server.aggregation.base import Model, Update
from server.privacy.secagg import compute_mean
from server.privacy.secagg_session import SecAggSession
from server.rounds.assignments import compute_ttl_s
from server.rounds.collection import RoundResult, average_metrics
from server.rounds.quorum import create_quorum_error
from server.rounds.strategy import RuleStrategy

_PLAIN_MEAN_RULES = ("fedavg", "fedprox")
"""The rules whose result is the mean."""
_EXCHANGES = 3
"""Keys, letters and updates. The training tasks are made before the first exchange and sent with the last."""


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
        self._failures: list[str] = []
        self._large: list[str] = []
        self._session: SecAggSession

    def send(self, round_number: int, tasks: Iterable[Message], grid: Grid) -> Iterable[Message]:
        """Exchange keys and letters, then request masked updates. Returns an iterator over the replies."""
        by_node = {task.metadata.dst_node_id: task for task in tasks}
        model = self._models[round_number]
        self._large = fixed_point.find_large_tensors(model)
        size = fixed_point.count_vector_elements(model, self._large)
        self._failures = []
        self._session = SecAggSession(self.create_pool(grid), round_number, self._threshold, size, self._failures)
        entries = self._session.exchange_keys(by_node)
        layout = {messages.LARGE: "\0".join(self._large)} if self._large else {}
        for node_id, own_entries in entries.items():
            flower.config_records(by_node[node_id].content)[CONFIG].update({**own_entries, **layout})
        return grid.send_and_receive([by_node[node_id] for node_id in entries], timeout=self._policy.timeout_s)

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
            if self._session.add(reply):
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
            model = self._rule.finish(state)
            memory = self._rule.memory(state)
        means = average_metrics([{**worker_metrics, metrics.NUM_EXAMPLES: 1} for worker_metrics in reported])
        return RoundResult(model, memory, means, len(reported), examples)

    def _unmask(self, round_number: int, count: int) -> tuple[Model, int]:
        """Remove the masks from the sum. Returns the mean and the number of examples."""
        arrived = self._session.finish_vectors()
        if count < self._policy.quorum:
            problem = f"round {round_number} needs {self._policy.quorum} updates, but has {count}"
            raise create_quorum_error(problem, self._failures)
        return compute_mean(self._session.unmask(arrived), self._models[round_number], count, self._large)


def _read_metrics(records: RecordDict) -> dict[str, Any]:
    return {name: value for record in flower.metric_records(records).values() for name, value in record.items()}
