"""Makes the tasks of a round, and keeps track of the tasks without a reply.

Rounds can overlap. A worker that still trains on an older model then gets no new task, unless that model is too old.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Protocol, cast, runtime_checkable

from flwr.app import DEFAULT_TTL, ArrayRecord, ConfigRecord, Message, MessageType, RecordDict
from flwr.serverapp import Grid

from neurofed.transport.record_names import ARRAYS, CONFIG, EVALUATED, STATE_ROUND
from server.fleet.quarantine import Quarantine
from server.rounds.grid import FleetGrid
from server.rounds.model_exchange import Wire
from server.rounds.parts import Members, Parts
from server.rounds.selection import Selector
from server.rounds.speeds import PassTimes, Speeds


@runtime_checkable
class Mailbox(Protocol):
    """The additional methods of a grid that supports overlapping rounds."""

    def receive(self) -> Message | None:
        """Wait for the next reply to any message. Returns None if all messages have replies."""

    def withdraw(self, task_ids: Iterable[str], reason: str) -> None:
        """Withdraw tasks. They get no reply."""


@dataclass(slots=True)
class _Flight:
    """A task without a reply.

    Attributes:
        round_number: the round of the model that the worker trains.
        task_id: the name of the task. It is empty unless rounds overlap.
    """

    round_number: int
    task_id: str = ""


@dataclass(frozen=True, slots=True)
class Order:
    """The content that all tasks of a round have in common, besides the model.

    Attributes:
        round_number: the round.
        config: the run's configuration, with the aggregation rule's settings for workers.
        beside: more array records, such as SCAFFOLD's control.
        model: a model that is sent as it is, in place of the round's.
    """

    round_number: int
    config: Mapping[str, Any]
    beside: Mapping[str, ArrayRecord]
    model: ArrayRecord | None = None


class Orders:
    """Makes tasks for workers, and keeps track of the open ones.

    Args:
        parts: assigns parts of the data to workers.
        quarantine: the workers that get no tasks.
        wire: encodes models.
        selector: selects the workers of each round. None selects all.
        scale_work: whether workers with slow chips do fewer training steps.

    Attributes:
        parts: assigns parts of the data to workers.
        asked: the nodes that have got a task in this round.
        state_rounds: for each worker, the last round whose update is part of the model. Its next task starts from its
            state after that round. So an update that was lost, withdrawn or refused leaves no trace on the worker.
        ttl_s: the time to live of a message. After it, a reply is too late.
    """

    def __init__(
        self, parts: Parts | Members, quarantine: Quarantine, wire: Wire, selector: Selector | None, *, scale_work: bool
    ) -> None:
        self.parts, self.asked = parts, set[int]()
        self.state_rounds: dict[str, int] = {}
        self.ttl_s = float(DEFAULT_TTL)
        self._quarantine, self._wire, self._selector = quarantine, wire, selector
        self._scale_work, self._speeds = scale_work, PassTimes() if isinstance(parts, Members) else Speeds()
        self._names: dict[int, str] = {}
        self._flights: dict[int, _Flight] = {}

    @property
    def state(self) -> dict[str, Any]:
        """The state for the checkpoint: the workers' parts and speeds, and the state of the selector."""
        return {
            "parts": self.parts.holders,
            "state-rounds": dict(self.state_rounds),
            "speeds": self._speeds.step_s,
            "selection": self._selector.state if self._selector else {},
        }

    def restore(self, state: Mapping[str, Any]) -> None:
        """Load the state from a checkpoint."""
        self.parts.holders = {str(name): int(part) for name, part in state.get("parts", {}).items()}
        self.state_rounds = {str(name): int(last) for name, last in state.get("state-rounds", {}).items()}
        self._speeds.step_s = {str(name): float(step_s) for name, step_s in state.get("speeds", {}).items()}
        if self._selector:
            self._selector.restore(state.get("selection", {}))

    def name(self, node_id: int) -> str:
        """The worker name of a node."""
        return self._names.get(node_id, f"node-{node_id}")

    def begin(self) -> None:
        """Start a round, in which no worker has a task yet."""
        self.asked.clear()

    def present(self, grid: Grid) -> tuple[dict[str, int], dict[str, int]]:
        """Find the connected workers, and assign parts of the data.

        Returns:
            The node of each connected worker, and the part of each worker that can train. Both are by worker name.
        """
        nodes = {node.name or f"node-{node.node_id}": node.node_id for node in grid.get_nodes()}
        self._names.update({node_id: name for name, node_id in nodes.items()})
        return nodes, self.parts.give(name for name in nodes if name not in self._quarantine)

    def ask_for_scores(self, order: Order, grid: Grid, number: int, among: Container[int] | None) -> list[Message]:
        """Make a task for each worker to evaluate a model on its held-out examples.

        Args:
            order: the content of the tasks. It is that of the next round, so that the model is not sent again then.
            grid: the grid of the workers.
            number: the round whose result is the model.
            among: the nodes that can get a task. None means all.
        """
        nodes, parts = self.present(grid)
        messages = []
        for name, part in parts.items():
            if among is None or nodes[name] in among:
                own = {"partition-id": part, EVALUATED: number}
                messages.append(self._message(order, name, nodes[name], own, MessageType.EVALUATE, number))
        return messages

    def ask(self, order: Order, grid: Grid, among: Container[int] | None = None) -> list[Message]:
        """Make a training task for each worker that has a part, is idle, and has got no task in this round.

        Args:
            order: the content of the tasks.
            grid: the grid of the workers.
            among: the nodes that can get a task. None means all.
        """
        nodes, parts = self.present(grid)
        if isinstance(grid, FleetGrid) and (off_duty := grid.off_duty()):
            parts = {name: part for name, part in parts.items() if name not in off_duty}
        if self._selector:
            chosen = self._selector.choose(order.round_number, parts)
            parts = {name: part for name, part in parts.items() if name in chosen}
        work = self._speeds.work(parts) if self._scale_work else {}
        messages = []
        for name, part in parts.items():
            if (node_id := nodes[name]) in self._flights or node_id in self.asked:
                continue
            if among is not None and node_id not in among:
                continue
            own: dict[str, Any] = {"partition-id": part} | ({"work": work[name]} if name in work else {})
            before = order.round_number - 1  # a relay has no checkpoint, and may be asked to repeat a round
            self.state_rounds[name] = min(self.state_rounds.get(name, before), before)
            messages.append(self._message(order, name, node_id, own))
            self._flights[node_id] = _Flight(order.round_number)
            self.asked.add(node_id)
        return messages

    def _message(
        self,
        order: Order,
        name: str,
        node_id: int,
        own: Mapping[str, Any],
        kind: str = MessageType.TRAIN,
        group: int | None = None,
    ) -> Message:
        sent, facts = self._wire.sent_to(name) if order.model is None else ({ARRAYS: order.model}, {})
        entries = {**order.config, **facts, "server-round": order.round_number, "num-partitions": self.parts.count}
        if self.state_rounds.get(name, order.round_number - 1) != order.round_number - 1 or STATE_ROUND in entries:
            known = self.state_rounds.get(name, order.round_number)
            entries[STATE_ROUND] = min(known, entries.get(STATE_ROUND, known))  # a relay gets one with its own task
        records = RecordDict({**sent, **order.beside, CONFIG: ConfigRecord({**entries, **own})})
        group_id = str(order.round_number if group is None else group)
        return Message(records, node_id, kind, group_id=group_id, ttl=self.ttl_s)

    # -- open tasks

    @property
    def in_use(self) -> frozenset[int]:
        """The rounds whose models are still being trained."""
        return frozenset(flight.round_number for flight in self._flights.values())

    def landed(self, node_id: int) -> int | None:
        """Record that a node has replied.

        Returns:
            The round of the model that the node has trained, or None if the node had no open task.
        """
        flight = self._flights.pop(node_id, None)
        return flight.round_number if flight else None

    def lacks_model(self, reply: Message) -> bool:
        """Whether a worker replies that it needs the whole model. It can then get another task in this round."""
        node_id = reply.metadata.src_node_id
        lacks = self._wire.lacks(self.name(node_id), reply.content)
        if lacks:
            self.asked.discard(node_id)
        return lacks

    def needed(self, quorum: int) -> int:
        """The number of updates that this round needs.

        It is `quorum` at most. If a selector chooses the workers, updates from just over half of them are enough, but
        not fewer than the selector's `least`.
        """
        if not self._selector:
            return quorum
        return min(quorum, max(self._selector.least, len(self.asked) // 2 + 1))

    def forget(self) -> None:
        """Forget all open tasks."""
        self._flights.clear()

    def drop_stale(self, number: int, limit: int, grid: Mailbox) -> None:
        """Withdraw the tasks whose updates would be more than `limit` rounds late in round `number`."""
        for node_id, flight in list(self._flights.items()):
            if (late := number - flight.round_number) > limit:
                grid.withdraw([flight.task_id], f"expected an update at most {limit} rounds late, it is {late} by now")
                del self._flights[node_id]

    def drop_all(self, grid: Mailbox) -> None:
        """Withdraw all open tasks, because the run ends."""
        grid.withdraw([flight.task_id for flight in self._flights.values()], "not needed any more: the rounds end")

    def learn(self, number: int, name: str, numbers: Mapping[str, Any], start_round: int) -> None:
        """Record an accepted update: the metrics that came with it, and the round of its task."""
        self.state_rounds[name] = start_round
        if self._scale_work:
            self._speeds.learn(name, numbers)
        if self._selector:
            self._selector.learn(number, name, numbers)

    def keep_busy(
        self, grid: Grid, messages: Iterable[Message], more: Callable[[], Iterable[Message]]
    ) -> Iterator[Message]:
        """Send messages and yield the replies, also those to earlier rounds. Used if rounds overlap.

        After each reply, the messages from `more` are sent. So workers that have replied or joined get a new task.
        """
        while True:
            messages = list(messages)
            for message, task_id in zip(messages, grid.push_messages(messages), strict=True):
                self._flights[message.metadata.dst_node_id].task_id = task_id
            if (reply := cast(Mailbox, grid).receive()) is None:
                return
            yield reply
            messages = more()


def lifetime_s(timeout_s: float, exchanges: int = 1) -> float:
    """The time to live of messages whose sender has its own timeout.

    It must be longer than the timeout, which can be longer than Flower's default of 12 hours. The default is added as a
    reserve, because Flower's engines compare the clocks of different machines.

    Args:
        timeout_s: the sender's timeout for one exchange of messages and replies.
        exchanges: the number of exchanges in a row. The messages must live until the end of the last one.
    """
    return DEFAULT_TTL + exchanges * timeout_s


def replies(
    grid: Grid, messages: Iterable[Message], more: Callable[[], Iterable[Message]], timeout_s: float
) -> Iterator[Message]:
    """Send messages and yield the replies. Then repeat it with the messages from `more`, until there are none."""
    while messages:
        yield from grid.send_and_receive(messages, timeout=timeout_s)
        messages = more()
