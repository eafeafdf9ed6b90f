"""A Flower Grid that simulates its clients on this machine, with a simulated time.

A selected client can drop out by chance, leave when its online time ends, or miss the deadline. Its task takes the
modelled time of its chip and its link. Results are the same, bit for bit, as from a real client.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator

from flwr.app import Message, MetricRecord, RecordDict
from flwr.proto.node_pb2 import NodeInfo
from flwr.serverapp import Grid
from flwr.supercore.run import Run as FlowerRun

from neurofed import flower, metrics
from neurofed.errors import ConfigError, DataError, NotEnoughWorkersError
from neurofed.simulation.clock import Clock, Clocks
from neurofed.simulation.pool import Job, Workers
from neurofed.simulation.population import Client, Population
from neurofed.transport.record_names import EVALUATE, METRICS
from server.rounds.grid import round_of


class SimulatedGrid(Grid):
    """Simulates each client when it gets a task.

    Args:
        population: the clients.
        workers: does the tasks.
        clocks: saves the simulated time.
        clock: the time after the last saved round.
        needed: number of available clients to start a round.
        enough: number of updates that end a round, in the order of simulated time; 0 means all.
        deadline_s: how long a task may take, in simulated time.
    """

    def __init__(
        self,
        population: Population,
        workers: Workers,
        clocks: Clocks,
        clock: Clock,
        *,
        needed: int,
        enough: int = 0,
        deadline_s: float = math.inf,
    ) -> None:
        self._population, self._workers, self._clocks, self.clock = population, workers, clocks, clock
        self._needed, self._enough, self._deadline_s = needed, enough, deadline_s
        self._clients = {client.node_id: client for client in population.clients}

    # -- Flower's interface

    def set_run(self, run: FlowerRun) -> None:
        """Not used."""

    @property
    def run(self) -> FlowerRun:
        """Flower's record of the run, which does not exist here."""
        raise DataError("expected a Flower run record, got none in a simulation: use the event log")

    def create_message(
        self, content: RecordDict, message_type: str, dst_node_id: int, group_id: str, ttl: float | None = None
    ) -> Message:
        """A message to a client."""
        return Message(content, dst_node_id, message_type, ttl=ttl, group_id=group_id)

    def get_node_ids(self) -> Iterable[int]:
        """Numbers of the available clients."""
        return [node.node_id for node in self.get_nodes()]

    def get_nodes(self) -> Iterable[NodeInfo]:
        """The available clients."""
        return [NodeInfo(node_id=client.node_id, name=client.name) for client in self._there()]

    def push_messages(self, messages: Iterable[Message]) -> Iterable[str]:
        """Not possible, because simulated rounds do not overlap."""
        raise ConfigError("expected a call of send_and_receive, because simulated rounds do not overlap")

    def pull_messages(self, message_ids: Iterable[str]) -> Iterable[Message]:
        """Not possible, because simulated rounds do not overlap."""
        raise ConfigError("expected a call of send_and_receive, because simulated rounds do not overlap")

    def send_and_receive(self, messages: Iterable[Message], *, timeout: float | None = None) -> Iterable[Message]:
        """Simulate the clients. Iterate over the result to get their replies."""
        messages = list(messages)
        scores = all(message.metadata.message_type == EVALUATE for message in messages)
        return self._scored(messages) if scores else self._exchange(messages)

    # -- time

    def _there(self) -> list[Client]:
        population = self._population
        return list(population.clients) if population.always_there else population.present(self.clock.now_s)

    def gather(self) -> None:
        """Before a round, advance the time until enough clients are available.

        Raises:
            NotEnoughWorkersError: if no client will come.
        """
        clock, population = self.clock, self._population
        if population.always_there:
            return
        horizon_s = clock.now_s + (population.period_s or math.inf)
        there = population.present(clock.now_s)
        while len(there) < self._needed:
            next_s = population.next_arrival_s(clock.now_s)
            if next_s > horizon_s or next_s == math.inf:
                break
            clock.waited_s += next_s - clock.now_s
            clock.now_s = next_s
            there = population.present(next_s)
        if not there:
            raise NotEnoughWorkersError(
                f"expected {self._needed} clients after {clock.now_s:g} s of simulated time, but none are "
                "available, and none will come: change `online` or the trace in the population file"
            )

    def _scored(self, messages: list[Message]) -> Iterator[Message]:
        """Scores of a model. They take no simulated time. Clients that have dropped out of the round give none."""
        requests = {message.metadata.dst_node_id: message for message in messages}
        jobs = [
            Job(client, message.content, EVALUATE, round_of(message))
            for node_id, message in requests.items()
            if not self._population.drops_out(client := self._clients[node_id], round_of(message))
        ]
        for job, outcome in self._workers.each(jobs):
            request = requests[job.client.node_id]
            if isinstance(outcome, str):
                yield flower.reply_message(request, None, outcome)
            else:
                yield flower.reply_message(request, flower.unpack_metrics(outcome))

    def _exchange(self, messages: list[Message]) -> Iterator[Message]:
        """Replies: with `enough`, in the order of simulated time, else in the order of computation."""
        requests = {message.metadata.dst_node_id: message for message in messages}
        number, taken_s = round_of(messages[0]), 0.0
        replies = self._played(requests, number)
        try:
            for done_s, reply in sorted(replies, key=_by_time) if self._enough else replies:
                taken_s = max(taken_s, done_s)
                yield reply
        finally:
            self.clock.now_s += taken_s
            self._clocks.save(number, self.clock)

    def _played(self, requests: dict[int, Message], number: int) -> Iterator[tuple[float, Message]]:
        """Each reply with its simulated time. An error comes when the aggregator would notice it."""
        jobs = []
        for node_id, message in requests.items():
            client = self._clients[node_id]
            if self._population.drops_out(client, number):
                self.clock.dropped += 1
                yield 0.0, _gone(message, "dropped out")
            else:
                jobs.append(Job(client, message.content, message.metadata.message_type, number))
        for job, outcome in self._workers.each(jobs):
            request = requests[job.client.node_id]
            if isinstance(outcome, str):
                yield 0.0, flower.reply_message(request, None, outcome)
            else:
                yield self._timed(request, job.client, _with_link(flower.unpack_metrics(outcome), job.client))

    def _timed(self, request: Message, client: Client, records: RecordDict) -> tuple[float, Message]:
        """A result and its time, or the reason why it does not arrive."""
        numbers = flower.metric_records(records).get(METRICS, MetricRecord())
        moved_bytes = flower.size_bytes(request.content) + flower.size_bytes(records)
        took_s = _number(numbers, metrics.CHIP_S)
        if rate := _number(numbers, metrics.LINK_BYTES_PER_S):
            took_s += moved_bytes / rate
        stays_s = self._population.stays_s(client, self.clock.now_s)
        if took_s <= min(stays_s, self._deadline_s):
            return took_s, flower.reply_message(request, records)
        self.clock.lost_j += _number(numbers, metrics.ENERGY_J)
        if stays_s < self._deadline_s:
            self.clock.left += 1
            return stays_s, _gone(request, f"left after {stays_s:g} s, but the task takes {took_s:g} s")
        self.clock.late += 1
        reason = f"missed the deadline of {self._deadline_s:g} s: the task takes {took_s:g} s"
        return self._deadline_s, flower.reply_message(request, None, reason)


def _by_time(done: tuple[float, Message]) -> tuple[float, int]:
    return done[0], done[1].metadata.src_node_id


def _number(numbers: MetricRecord, name: str) -> float:
    value = numbers.get(name, 0.0)
    return float(value) if isinstance(value, int | float) and math.isfinite(value) else 0.0


def _with_link(records: RecordDict, client: Client) -> RecordDict:
    """The metrics of a client, with its own link instead of its chip's."""
    numbers = flower.metric_records(records).get(METRICS)
    if numbers is not None:
        if client.link_bytes_per_s:
            numbers[metrics.LINK_BYTES_PER_S] = client.link_bytes_per_s
        if client.link_pj_per_bit:
            numbers[metrics.LINK_PJ_PER_BIT] = client.link_pj_per_bit
    return records


def _gone(request: Message, reason: str) -> Message:
    return flower.reply_message(request, None, reason, flower.ERROR_NODE_UNAVAILABLE)
