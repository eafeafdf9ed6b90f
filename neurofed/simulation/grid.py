"""A Flower Grid that simulates its clients on this machine, with a simulated time.

A selected client can drop out by chance, leave when its online time ends, or miss the deadline. Its task takes the
modelled time of its chip and its link. Results are the same, bit for bit, as from a real client.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator

from flwr.app import Message, MessageType, MetricRecord, RecordDict
from flwr.proto.node_pb2 import NodeInfo

from neurofed import flower, metrics
from neurofed.errors import ConfigError, NotEnoughWorkersError
from neurofed.simulation.clock import ClockStore, SimulatedClock
from neurofed.simulation.pool import ClientTask, TaskExecutor
from neurofed.simulation.population import Client, Population
from neurofed.transport.record_names import METRICS
from server.rounds.grid import BaseGrid, read_round


class SimulatedGrid(BaseGrid):
    """Simulates each client when it gets a task.

    Args:
        population: the clients.
        executor: does the tasks.
        clock_store: saves the simulated time.
        clock: the time after the last saved round.
        min_clients: number of available clients to start a round.
        target_updates: number of updates that end a round, in the order of simulated time; 0 means all.
        deadline_s: how long a task may take, in simulated time.
        is_resumed: whether the run has a checkpoint. Clients that its last round has lost can then return.
    """

    def __init__(
        self,
        population: Population,
        executor: TaskExecutor,
        clock_store: ClockStore,
        clock: SimulatedClock,
        *,
        min_clients: int,
        target_updates: int = 0,
        deadline_s: float = math.inf,
        is_resumed: bool = False,
    ) -> None:
        self._population, self._executor, self._clock_store, self.clock = population, executor, clock_store, clock
        self._min_clients, self._target_updates, self._deadline_s = min_clients, target_updates, deadline_s
        self._clients = {client.node_id: client for client in population.clients}
        self._round_number = None if is_resumed else 0
        """The round whose dropouts are away. The messages of sums do not name it."""

    def can_omit_tensors(self) -> bool:
        """Always, because the clients are of this version."""
        return True

    # -- Flower's interface

    def get_nodes(self) -> Iterable[NodeInfo]:
        """The available clients."""
        return [NodeInfo(node_id=client.node_id, name=client.name) for client in self._list_available()]

    def push_messages(self, messages: Iterable[Message]) -> Iterable[str]:
        """Not possible, because simulated rounds do not overlap."""
        raise ConfigError("simulated rounds do not overlap: use send_and_receive")

    def pull_messages(
        self, reply_to_message_ids: Iterable[str] | None = None, *, message_ids: Iterable[str] | None = None
    ) -> Iterable[Message]:
        """Not possible, because simulated rounds do not overlap."""
        raise ConfigError("simulated rounds do not overlap: use send_and_receive")

    def send_and_receive(self, messages: Iterable[Message], *, timeout: float | None = None) -> Iterable[Message]:
        """Simulate the clients. Iterate over the result to get their replies."""
        messages = list(messages)
        trains = any(message.metadata.message_type == MessageType.TRAIN for message in messages)
        return self._train(messages) if trains else self._answer_at_once(messages)

    # -- time

    def _list_available(self) -> list[Client]:
        population = self._population
        return list(population.clients) if population.always_available else population.list_available(self.clock.now_s)

    def await_clients(self) -> None:
        """Before a round, advance the time until enough clients are available.

        Raises:
            NotEnoughWorkersError: if no client will come.
        """
        if self._population.always_available:
            return
        self.await_nodes(lambda: len(self._list_available()) >= self._min_clients, math.inf)
        if not self._list_available():
            raise NotEnoughWorkersError(
                f"no client is available after {self.clock.now_s:g} s of simulated time, and none will come: "
                "change `online` or the trace in the population file"
            )

    def await_nodes(self, is_enough: Callable[[], bool], timeout_s: float) -> None:
        """Advance the time from one arrival to the next. Only the period limits that, because nobody really waits."""
        clock, population = self.clock, self._population
        horizon_s = clock.now_s + (population.period_s or math.inf)
        while not is_enough() and not population.always_available:
            next_s = population.find_next_arrival_s(clock.now_s)
            if next_s > horizon_s or next_s == math.inf:
                break
            clock.waited_s += next_s - clock.now_s
            clock.now_s = next_s

    def await_return(self, names: Collection[str], timeout_s: float) -> None:
        """Advance the time until all these clients are available, if that happens in time. Dropouts stay away."""
        population = self._population
        clients = [client for client in population.clients if client.name in names]
        if self._round_number is None:  # the user resumes a run when its clients are back
            timeout_s = math.inf
        at_s = self.clock.now_s
        horizon_s = at_s + min(timeout_s, population.period_s or math.inf)
        while not all(population.compute_stay_s(client, at_s) for client in clients):
            at_s = max(population.find_next_arrival_s(at_s), math.nextafter(at_s, math.inf))
            if at_s > horizon_s or at_s == math.inf:
                return
        self.clock.waited_s += at_s - self.clock.now_s
        self.clock.now_s = at_s

    def _has_dropped_out(self, client: Client, message: Message) -> bool:
        round_number = read_round(message) or self._round_number
        return round_number is not None and self._population.drops_out(client, round_number)

    def _answer_at_once(self, messages: list[Message]) -> Iterator[Message]:
        """Scores and sums. They take no simulated time. Clients that have dropped out of the round give none."""
        requests = {message.metadata.dst_node_id: message for message in messages}
        tasks = [
            ClientTask(client, message.content, message.metadata.message_type, read_round(message))
            for node_id, message in requests.items()
            if not self._has_dropped_out(client := self._clients[node_id], message)
        ]
        for task, outcome in self._executor.run_tasks(tasks):
            request = requests[task.client.node_id]
            if isinstance(outcome, str):
                yield flower.reply_message(request, None, outcome)
            else:
                yield flower.reply_message(request, flower.unpack_metrics(outcome))

    def _train(self, messages: list[Message]) -> Iterator[Message]:
        """Replies: with `enough`, in the order of simulated time, else in the order of computation."""
        requests = {message.metadata.dst_node_id: message for message in messages}
        round_number, taken_s = read_round(messages[0]), 0.0
        self._round_number = round_number
        replies = self._simulate_tasks(requests, round_number)
        try:
            if self._target_updates:
                replies = iter(sorted(replies, key=lambda done: (done[0], done[1].metadata.src_node_id)))
            for done_s, reply in replies:
                taken_s = max(taken_s, done_s)
                yield reply
        finally:
            self.clock.now_s += taken_s
            self._clock_store.save(round_number, self.clock)

    def _simulate_tasks(self, requests: dict[int, Message], round_number: int) -> Iterator[tuple[float, Message]]:
        """Each reply with its simulated time. An error comes when the aggregator would notice it."""
        tasks = []
        for node_id, message in requests.items():
            client = self._clients[node_id]
            if self._population.drops_out(client, round_number):
                self.clock.dropped += 1
                yield 0.0, _reply_unavailable(message, "dropped out")
            else:
                tasks.append(ClientTask(client, message.content, message.metadata.message_type, round_number))
        for task, outcome in self._executor.run_tasks(tasks):
            request = requests[task.client.node_id]
            if isinstance(outcome, str):
                yield 0.0, flower.reply_message(request, None, outcome)
            else:
                records = _apply_client_link(flower.unpack_metrics(outcome), task.client)
                yield self._time_reply(request, task.client, records)

    def _time_reply(self, request: Message, client: Client, records: RecordDict) -> tuple[float, Message]:
        """A result and its time, or the reason why it does not arrive."""
        task_metrics = flower.metric_records(records).get(METRICS, MetricRecord())
        moved_bytes = flower.size_bytes(request.content) + flower.size_bytes(records)
        took_s = _read_metric(task_metrics, metrics.CHIP_S)
        if rate := _read_metric(task_metrics, metrics.LINK_BYTES_PER_S):
            took_s += moved_bytes / rate
        stays_s = self._population.compute_stay_s(client, self.clock.now_s)
        if took_s <= min(stays_s, self._deadline_s):
            return took_s, flower.reply_message(request, records)
        self.clock.lost_j += _read_metric(task_metrics, metrics.ENERGY_J)
        if stays_s < self._deadline_s:
            self.clock.left += 1
            return stays_s, _reply_unavailable(request, f"left after {stays_s:g} s, but the task takes {took_s:g} s")
        self.clock.late += 1
        reason = f"missed the deadline of {self._deadline_s:g} s: the task takes {took_s:g} s"
        return self._deadline_s, flower.reply_message(request, None, reason, flower.ERROR_LATE)


def _read_metric(task_metrics: MetricRecord, name: str) -> float:
    value = task_metrics.get(name, 0.0)
    return float(value) if isinstance(value, int | float) and math.isfinite(value) else 0.0


def _apply_client_link(records: RecordDict, client: Client) -> RecordDict:
    """The metrics of a client, with its own link instead of its chip's."""
    task_metrics = flower.metric_records(records).get(METRICS)
    if task_metrics is not None:
        if client.link_bytes_per_s:
            task_metrics[metrics.LINK_BYTES_PER_S] = client.link_bytes_per_s
        if client.link_pj_per_bit:
            task_metrics[metrics.LINK_PJ_PER_BIT] = client.link_pj_per_bit
    return records


def _reply_unavailable(request: Message, reason: str) -> Message:
    return flower.reply_message(request, None, reason, flower.ERROR_NODE_UNAVAILABLE)
