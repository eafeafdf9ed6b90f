"""Makes the tasks of a round, and keeps track of the tasks without a reply.

Rounds can overlap. A worker that still trains on an older model then gets no new task, unless that model is too old.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Protocol, cast, runtime_checkable

from flwr.app import DEFAULT_TTL, ArrayRecord, ConfigRecord, Message, MessageType, RecordDict
from flwr.serverapp import Grid

from neurofed.metrics import MISSING_STATES
from neurofed.transport.record_names import ARRAYS, CONFIG, EVALUATED, FIRST_UPDATE, STATE_ROUND
from server.fleet.quarantine import Quarantine
from server.rounds.grid import BaseGrid, FleetGrid
from server.rounds.model_exchange import ModelExchange
from server.rounds.partition_ranges import RELAY_SIZES_KEY, PartitionRanges, RelaySizes, number_partitions
from server.rounds.scheduling import EpochTimeScaler, FixedPartitions, GrowingPartitions, StepTimeScaler
from server.rounds.selection import WorkerSelector


@runtime_checkable
class AsyncGrid(Protocol):
    """The additional methods of a grid that supports overlapping rounds."""

    def receive(self) -> Message | None:
        """Wait for the next reply to any message. Returns None if all messages have replies."""

    def withdraw(self, task_ids: Iterable[str], reason: str) -> None:
        """Withdraw tasks. They get no reply."""


@dataclass(slots=True)
class _OpenTask:
    """A task without a reply.

    Attributes:
        round_number: the round of the model that the worker trains.
        task_id: the name of the task. It is empty unless rounds overlap.
    """

    round_number: int
    task_id: str = ""


@dataclass(frozen=True, slots=True)
class TaskContent:
    """The content that all tasks of a round have in common, besides the model.

    Attributes:
        round_number: the round.
        config: the run's configuration, with the aggregation rule's settings for workers.
        extra_records: more array records, such as SCAFFOLD's control.
        model: a model that is sent as it is, in place of the round's.
    """

    round_number: int
    config: Mapping[str, Any]
    extra_records: Mapping[str, ArrayRecord]
    model: ArrayRecord | None = None


class TaskAssigner:
    """Makes tasks for workers, and keeps track of the open ones.

    Args:
        partitions: assigns partitions to workers.
        quarantine: the workers that get no tasks.
        exchange: encodes models.
        selector: selects the workers of each round. None selects all.
        scale_work: whether workers with slow chips do fewer training steps.
        note: writes a line to the run's log.

    Attributes:
        partitions: assigns partitions to workers.
        assigned_nodes: the nodes that have got a task in this round.
        state_rounds: for each worker, the last round whose update is part of the model. Its next task starts from its
            state after that round. So an update that was lost, withdrawn or refused leaves no trace on the worker.
        ttl_s: the time to live of a message. After it, a reply is too late.
    """

    def __init__(
        self,
        partitions: FixedPartitions | GrowingPartitions,
        quarantine: Quarantine,
        exchange: ModelExchange,
        selector: WorkerSelector | None,
        *,
        scale_work: bool,
        note: Callable[[str], object] = lambda _text: None,
    ) -> None:
        self.partitions = partitions
        self.assigned_nodes = set[int]()
        self.state_rounds: dict[str, int] = {}
        self._first_updates: dict[str, int] = {}
        """For each worker, the first round whose update is part of the model. From then on, it must have a state."""
        self._note = note
        self.ttl_s = float(DEFAULT_TTL)
        self._quarantine = quarantine
        self._exchange = exchange
        self._can_omit_tensors = False
        self._selector = selector
        self._scale_work = scale_work
        self._work_scaler = EpochTimeScaler() if isinstance(partitions, GrowingPartitions) else StepTimeScaler()
        self._relay_sizes = RelaySizes()
        self._names: dict[int, str] = {}
        self._open_tasks: dict[int, _OpenTask] = {}

    @property
    def state(self) -> dict[str, Any]:
        """The state for the checkpoint: the workers' partitions and speeds, and the state of the selector."""
        return {
            "parts": self.partitions.by_worker,
            "state-rounds": dict(self.state_rounds),
            "first-updates": dict(self._first_updates),
            "speeds": self._work_scaler.step_s,
            "selection": self._selector.state if self._selector else {},
            **({RELAY_SIZES_KEY: dict(sizes)} if (sizes := self._relay_sizes.by_name) else {}),
        }

    def restore(self, state: Mapping[str, Any]) -> None:
        """Load the state from a checkpoint."""
        self.partitions.by_worker = {str(name): int(partition) for name, partition in state.get("parts", {}).items()}
        self.state_rounds = {str(name): int(last) for name, last in state.get("state-rounds", {}).items()}
        self._first_updates = {str(name): int(first) for name, first in state.get("first-updates", {}).items()}
        self._work_scaler.step_s = {str(name): float(step_s) for name, step_s in state.get("speeds", {}).items()}
        self._relay_sizes.by_name = {str(name): int(size) for name, size in state.get(RELAY_SIZES_KEY, {}).items()}
        if self._selector:
            self._selector.restore(state.get("selection", {}))

    def worker_name(self, node_id: int) -> str:
        """The worker name of a node."""
        return self._names.get(node_id, f"node-{node_id}")

    def begin_round(self) -> None:
        """Start a round, in which no worker has a task yet."""
        self.assigned_nodes.clear()

    def assign_partitions(self, grid: Grid) -> tuple[dict[str, int], dict[str, int]]:
        """Find the connected workers, and assign partitions.

        Returns:
            The node of each connected worker, and the partition of each worker that can train. Both are by worker name.
        """
        nodes = {node.name or f"node-{node.node_id}": node.node_id for node in grid.get_nodes()}
        self._names.update({node_id: name for name, node_id in nodes.items()})
        self._can_omit_tensors = isinstance(grid, BaseGrid) and grid.can_omit_tensors()
        return nodes, self.partitions.assign(name for name in nodes if name not in self._quarantine)

    def find_ranges(self, grid: Grid, config: Mapping[str, Any], round_number: int) -> PartitionRanges:
        """Turn the results of `assign_partitions` into the numbers that tasks state. With relays, they differ."""
        self._relay_sizes.ask(grid, config, round_number, self.ttl_s)
        return number_partitions(self.partitions, self._relay_sizes.by_name, config)

    def create_evaluation_tasks(
        self, content: TaskContent, grid: Grid, round_number: int, allowed_nodes: Container[int] | None
    ) -> list[Message]:
        """Make a task for each worker to evaluate a model on its held-out examples.

        Args:
            content: the content of the tasks. It is that of the next round, so that the model is not sent again then.
            grid: the grid of the workers.
            round_number: the round whose result is the model.
            allowed_nodes: the nodes that can get a task. None means all.
        """
        nodes, partitions = self.assign_partitions(grid)
        ranges = self.find_ranges(grid, content.config, content.round_number)
        messages = []
        for name, partition in partitions.items():
            if allowed_nodes is None or nodes[name] in allowed_nodes:
                config = {**ranges.describe(partition), EVALUATED: max(1, round_number)}  # round 0 has the files of 1
                messages.append(self._create_message(content, name, nodes[name], config, round_number))
        return messages

    def create_training_tasks(
        self, content: TaskContent, grid: Grid, allowed_nodes: Container[int] | None = None
    ) -> list[Message]:
        """Make a training task for each worker that has a partition, is idle, and has got no task in this round.

        Args:
            content: the content of the tasks.
            grid: the grid of the workers.
            allowed_nodes: the nodes that can get a task. None means all.
        """
        nodes, partitions = self.assign_partitions(grid)
        ranges = self.find_ranges(grid, content.config, content.round_number)
        if isinstance(grid, FleetGrid) and (off_duty := grid.list_off_duty()):
            partitions = {name: partition for name, partition in partitions.items() if name not in off_duty}
        if self._selector:
            chosen = self._selector.choose(content.round_number, partitions)
            partitions = {name: partition for name, partition in partitions.items() if name in chosen}
        work = self._work_scaler.compute_fractions(partitions) if self._scale_work else {}
        messages = []
        for name, partition in partitions.items():
            if (node_id := nodes[name]) in self._open_tasks or node_id in self.assigned_nodes:
                continue
            if allowed_nodes is not None and node_id not in allowed_nodes:
                continue
            worker_config: dict[str, Any] = ranges.describe(partition) | ({"work": work[name]} if name in work else {})
            if name not in self.state_rounds:
                self._first_updates.pop(name, None)
            previous_round = content.round_number - 1  # a relay has no checkpoint, and may be asked to repeat a round
            self.state_rounds[name] = min(self.state_rounds.get(name, previous_round), previous_round)
            if self._first_updates.get(name, 0) > self.state_rounds[name]:  # that update was undone
                del self._first_updates[name]
            if name in self._first_updates or FIRST_UPDATE in content.config:  # a relay gets one with its own task
                worker_config[FIRST_UPDATE] = self._first_updates.get(name, 0)
            messages.append(self._create_message(content, name, node_id, worker_config))
            self._open_tasks[node_id] = _OpenTask(content.round_number)
            self.assigned_nodes.add(node_id)
        return messages

    def _create_message(
        self, content: TaskContent, name: str, node_id: int, extra: Mapping[str, Any], evaluated: int | None = None
    ) -> Message:
        """A training task, or one to score the model of the round `evaluated`."""
        round_number = content.round_number
        model, codec = self._exchange.encode_for(name) if content.model is None else ({ARRAYS: content.model}, {})
        if self._can_omit_tensors and ARRAYS in model:
            model, codec = self._exchange.omit_known(name, model[ARRAYS])
        config = {**content.config, **codec, "server-round": round_number}
        if self.state_rounds.get(name, round_number - 1) != round_number - 1 or STATE_ROUND in config:
            known = self.state_rounds.get(name, round_number)
            config[STATE_ROUND] = min(known, config.get(STATE_ROUND, known))  # a relay gets one with its own task
        records = RecordDict({**model, **content.extra_records, CONFIG: ConfigRecord({**config, **extra})})
        kind, group = (MessageType.TRAIN, round_number) if evaluated is None else (MessageType.EVALUATE, evaluated)
        return Message(records, node_id, kind, group_id=str(group), ttl=self.ttl_s)

    # -- open tasks

    @property
    def open_rounds(self) -> frozenset[int]:
        """The rounds whose models are still being trained."""
        return frozenset(task.round_number for task in self._open_tasks.values())

    def close_task(self, node_id: int) -> int | None:
        """Record that a node has replied.

        Returns:
            The round of the model that the node has trained, or None if the node had no open task.
        """
        task = self._open_tasks.pop(node_id, None)
        return task.round_number if task else None

    def lacks_model(self, reply: Message) -> bool:
        """Whether a worker replies that it needs the whole model. It can then get another task in this round."""
        node_id = reply.metadata.src_node_id
        lacks = self._exchange.lacks_model(self.worker_name(node_id), reply.content)
        if lacks:
            self.assigned_nodes.discard(node_id)
        return lacks

    def count_needed_updates(self, quorum: int) -> int:
        """The number of updates that this round needs.

        It is `quorum` at most. If a selector chooses the workers, updates from just over half of them are enough, but
        not fewer than the selector's `min_workers`.
        """
        if not self._selector:
            return quorum
        return min(quorum, max(self._selector.min_workers, len(self.assigned_nodes) // 2 + 1))

    def forget_open_tasks(self) -> None:
        """Forget all open tasks."""
        self._open_tasks.clear()

    def withdraw_stale(self, round_number: int, limit: int, grid: AsyncGrid) -> None:
        """Withdraw the tasks whose updates would be more than `limit` rounds late in this round."""
        for node_id, task in list(self._open_tasks.items()):
            if (staleness := round_number - task.round_number) > limit:
                grid.withdraw([task.task_id], f"the update would be {staleness} rounds late; the limit is {limit}")
                del self._open_tasks[node_id]

    def withdraw_all(self, grid: AsyncGrid) -> None:
        """Withdraw all open tasks, because the run ends."""
        grid.withdraw([task.task_id for task in self._open_tasks.values()], "not needed any more: the rounds end")

    def record_update(self, round_number: int, name: str, metrics: Mapping[str, Any], start_round: int) -> None:
        """Record an accepted update: the metrics that came with it, and the round of its task."""
        self.state_rounds[name] = start_round
        self._first_updates.setdefault(name, start_round)
        if metrics.get(MISSING_STATES):
            self._note(
                f"round {round_number}: the state of {name} in this run is missing or damaged, so the result can "
                "differ from that of an undisturbed run: its log names what is lost; keep a worker's --state-dir"
            )
        if self._scale_work:
            self._work_scaler.record_time(name, metrics)
        if self._selector:
            self._selector.record_update(round_number, name, metrics)

    def stream_replies(
        self, grid: Grid, messages: Iterable[Message], create_more: Callable[[], Iterable[Message]]
    ) -> Iterator[Message]:
        """Send messages and yield the replies, also those to earlier rounds. Used if rounds overlap.

        After each reply, `create_more` makes new tasks for the workers that have replied or joined.
        """
        while True:
            messages = list(messages)
            for message, task_id in zip(messages, grid.push_messages(messages), strict=True):
                self._open_tasks[message.metadata.dst_node_id].task_id = task_id
            if (reply := cast(AsyncGrid, grid).receive()) is None:
                return
            yield reply
            messages = create_more()


def compute_ttl_s(timeout_s: float, exchanges: int = 1) -> float:
    """The time to live of messages whose sender has its own timeout.

    It must be longer than the timeout, which can be longer than Flower's default of 12 hours. The default is added as a
    reserve, because Flower's engines compare the clocks of different machines.

    Args:
        timeout_s: the sender's timeout for one exchange of messages and replies.
        exchanges: the number of exchanges in a row. The messages must live until the end of the last one.
    """
    return DEFAULT_TTL + exchanges * timeout_s


def exchange_messages(
    grid: Grid, messages: Iterable[Message], create_more: Callable[[], Iterable[Message]], timeout_s: float
) -> Iterator[Message]:
    """Send messages and yield the replies. Repeat it with the messages from `create_more`, until there are none."""
    while messages:
        yield from grid.send_and_receive(messages, timeout=timeout_s)
        messages = create_more()
