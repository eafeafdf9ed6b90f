"""An aggregation rule as a Flower `Strategy`: it makes the tasks of a round, and combines the updates.

Updates are added to the rule as they arrive, so the aggregator keeps at most one in memory.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, cast

import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, Message, MetricRecord
from flwr.serverapp import Grid
from flwr.serverapp.strategy import Strategy
from google.protobuf.message import Message as Payload

from neurofed import flower
from neurofed.events.summary import one_line
from neurofed.scoring.scores import Evaluation
from neurofed.transport import tensors
from neurofed.transport.record_names import CONTROL
from neurofed.v1 import monitor_pb2
from server.aggregation.base import NOTHING, Memory, Model, Rule
from server.fleet.quarantine import Quarantine
from server.rounds.admission import StepPlan
from server.rounds.assignments import AsyncGrid, TaskAssigner, TaskContent, compute_ttl_s, exchange_messages
from server.rounds.collection import RoundInputs, RoundResult, UpdateCollector
from server.rounds.evaluation import WorkerScores, combine_scores, read_scores
from server.rounds.frozen_layers import FrozenLayers
from server.rounds.model_bases import ModelBases
from server.rounds.model_exchange import ModelExchange
from server.rounds.rule_memory import roll_back_memory
from server.rounds.scheduling import FixedPartitions, GrowingPartitions
from server.rounds.selection import WorkerSelector
from server.rounds.worker_pool import WorkerPool
from workloads.training.constants import omit_tensors


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundPolicy:
    """Who takes part in a round, when it ends, and what it may change.

    Attributes:
        partitions: the number of partitions of the training data.
        quorum: the number of updates that a round needs.
        target_updates: the number of updates that completes a round. 0 means those of all workers with a task.
        max_staleness: how many rounds late an update can be, if rounds overlap.
        timeout_s: the time limit of a task.
        private_data: whether each worker has its own data. Then any number of workers can join, and they evaluate too.
        has_local_layers: whether only the workers have a whole model. Then they evaluate, also on shared data.
        fixed_workers: whether the computation depends on the number of workers. A run on private data then has
            `partitions` workers, and all others are in standby.
        equal_weights: whether all updates have the same weight, whatever their number of examples.
        scale_work: whether workers with slow chips do fewer training steps.
        selector: selects the workers of each round. None selects all.
        frozen: the tensors that no round after the warm-up changes.
        classes: the names of the model's outputs, to which the workers' counts by class refer.
        step_plan: the workers' numbers of steps, as far as the aggregator can derive them.
        may_skip_round: whether the round of this number is skipped if absent workers leave it too few updates.
    """

    partitions: int
    quorum: int
    target_updates: int = 0
    max_staleness: int = 0
    timeout_s: float = 3600.0
    private_data: bool = False
    has_local_layers: bool = False
    fixed_workers: bool = False
    equal_weights: bool = False
    scale_work: bool = False
    selector: WorkerSelector | None = None
    frozen: FrozenLayers = field(default_factory=FrozenLayers)
    classes: tuple[str, ...] = ()
    step_plan: StepPlan = field(default_factory=StepPlan)
    may_skip_round: Callable[[int], bool] = lambda _round_number: False


class _RollbackState(NamedTuple):
    """What the aggregation of a round changes, as it was before."""

    memory: Memory
    typical_distance: float
    state_rounds: dict[str, int]


class RuleStrategy(Strategy):
    """Makes the tasks of a round, and combines their results with one aggregation rule.

    Args:
        rule: the aggregation rule.
        policy: the options of the rounds.
        quarantine: the workers that get no more tasks.
        emit: writes an event to the run's log.
        exchange: encodes models and decodes updates. None sends them as they are.

    Attributes:
        memory: the rule's state from earlier rounds.
    """

    def __init__(
        self,
        rule: Rule[Any],
        policy: RoundPolicy,
        quarantine: Quarantine,
        emit: Callable[[Payload], object],
        exchange: ModelExchange | None = None,
    ) -> None:
        self._rule = rule
        self._policy = policy
        self._quarantine = quarantine
        self._emit = emit
        self._exchange = exchange = exchange or ModelExchange()
        open_to_all = policy.private_data and not policy.fixed_workers
        partitions = GrowingPartitions() if open_to_all else FixedPartitions(policy.partitions)
        assigner = TaskAssigner(
            partitions,
            quarantine,
            exchange,
            policy.selector,
            scale_work=policy.scale_work,
            note=lambda text: emit(monitor_pb2.RunNoted(text=text)),
        )
        self._assigner = assigner
        assigner.ttl_s = compute_ttl_s(policy.timeout_s)
        self._collector = UpdateCollector(rule, assigner, exchange, quarantine, emit, policy.equal_weights)
        self._models: dict[int, Model] = {}
        """The global models that workers train, by round. They may lack the frozen layers."""
        self._whole_model: Model = {}
        self._content = TaskContent(0, {}, {})
        self._standby: set[str] = set()
        self._rollback_state = _RollbackState(NOTHING, 0.0, {})
        self._memory_workers = partitions.count
        """The rule's memory is a mean over this many workers."""
        self.memory: Memory = NOTHING

    # -- state across a restart

    @property
    def state(self) -> dict[str, Any]:
        """The state for the checkpoint, such as the workers' partitions, speeds and quarantine. JSON-serialisable."""
        return {
            **self._assigner.state,
            "typical": self._collector.screen.typical_distance,
            "typical-steps": self._collector.screen.typical_steps,
            **({"inherited": inherited} if (inherited := self._collector.screen.inherited_distance) else {}),
            "quarantined": self._quarantine.reasons,
            "remembered-of": self._memory_workers,
            **({"wire": exchange} if (exchange := self._exchange.state) else {}),
        }

    @property
    def arrays(self) -> Memory:
        """The arrays for the checkpoint, besides the model: the rule's memory, and the model that workers have."""
        return {**self.memory, **self._exchange.arrays}

    def restore(self, state: Mapping[str, Any], arrays: Memory = NOTHING) -> None:
        """Load `state` and `arrays` from a checkpoint. What they lack starts anew."""
        self.memory = self._exchange.restore(state.get("wire", {}), arrays)
        self._assigner.restore(state)
        self._memory_workers = int(state.get("remembered-of", self._assigner.partitions.count))
        self._collector.screen.typical_distance = float(state.get("typical", 0.0))
        self._collector.screen.typical_steps = float(state.get("typical-steps", 0.0))
        self._collector.screen.inherited_distance = float(state.get("inherited", 0.0))
        self._quarantine.restore(state.get("quarantined", {}))

    def start_from(self, model: Model) -> None:
        """Continue with a model that the workers cannot compute themselves."""
        self._exchange.start_from(model)

    @property
    def bases(self) -> ModelBases | None:
        """See `ModelExchange.bases`."""
        return self._exchange.bases

    def name_worker(self, node_id: int) -> str:
        """The name of a node's worker."""
        return self._assigner.worker_name(node_id)

    def create_pool(self, grid: Grid) -> WorkerPool:
        """The workers, for a secure sum."""
        return WorkerPool(grid, self._assigner, self._quarantine, self._emit, self._policy.timeout_s)

    # -- training

    def summary(self) -> None:
        """Does nothing, because the event log has this information."""

    def configure_train(
        self, server_round: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid
    ) -> list[Message]:
        """Make the training tasks of a round: the global model, the configuration, and each worker's partition."""
        self._end_open_tasks(server_round, grid)
        self._assigner.begin_round()
        in_use = self._assigner.open_rounds
        self._models = {round_number: model for round_number, model in self._models.items() if round_number in in_use}
        self._whole_model = flower.to_numpy(arrays)
        arrays, entries = self._policy.frozen.leave_out(server_round, arrays, grid)
        self._models[server_round] = model = flower.to_numpy(arrays)
        self._collector.screen.left_out = omit_tensors(self._whole_model, model)
        self._exchange.begin_round(server_round, model, arrays)
        nodes, partitions = self._assigner.assign_partitions(grid)
        if self._policy.private_data:
            self._note_standby(name for name in nodes if name not in partitions and name not in self._quarantine)
        task_config = {**config, **entries, **self._rule.client}
        self._content = TaskContent(server_round, task_config, self._create_memory_records(model))
        tasks = self._assign(grid)
        workers = [self._assigner.worker_name(task.metadata.dst_node_id) for task in tasks]
        self._emit(monitor_pb2.RoundStarted(round=server_round, workers=workers))
        return tasks

    def send(self, round_number: int, tasks: Iterable[Message], grid: Grid) -> Iterable[Message]:
        """Send the training tasks of a round. Returns an iterator over the replies."""
        assigned = frozenset(self._assigner.assigned_nodes)
        return exchange_messages(grid, tasks, lambda: self._assign(grid, assigned), self._policy.timeout_s)

    def aggregate_train(self, server_round: int, replies: Iterable[Message]) -> tuple[ArrayRecord, MetricRecord]:
        """Combine the updates into the new global model.

        Raises:
            NotEnoughWorkersError: if there are fewer acceptable updates than the quorum.
        """
        typical_distance = self._collector.screen.typical_distance
        self._rollback_state = _RollbackState(self.memory, typical_distance, dict(self._assigner.state_rounds))
        result = self._combine(server_round, replies)
        if not result.updates:  # the few workers that have answered must forget the round too
            self.roll_back_round()
        previous = self._whole_model
        # Momentum, noise and error feedback would move frozen tensors, though no worker has changed them
        frozen = self._policy.frozen.list_names(server_round)
        model = {**previous, **omit_tensors(result.model, frozen)} if frozen else dict(result.model)
        model |= tensors.repair_variances(model, previous)
        self.memory = result.memory
        self._emit(
            monitor_pb2.RoundAggregated(
                round=server_round,
                updates=result.updates,
                examples=result.examples,
                model_sha256=tensors.model_digest(model),
                train_metrics=result.means,
            )
        )
        return flower.to_record(model), MetricRecord(dict(result.means))

    def roll_back_round(self) -> None:
        """Forget the round that was aggregated last. The workers forget it with their next task.

        Spent privacy and energy still count, and workers in quarantine stay there.
        """
        self.memory = roll_back_memory(self._rollback_state.memory, self.memory)
        self._collector.screen.typical_distance = self._rollback_state.typical_distance
        self._assigner.state_rounds = self._rollback_state.state_rounds

    def close(self, grid: Grid) -> None:
        """End the tasks that are still open after the last round. There are none unless rounds overlap."""

    def _end_open_tasks(self, round_number: int, grid: Grid) -> None:
        self._assigner.forget_open_tasks()

    def _assign(self, grid: Grid, allowed_nodes: Container[int] | None = None) -> list[Message]:
        return self._assigner.create_training_tasks(self._content, grid, allowed_nodes)

    def _count_target_updates(self) -> int:
        """The number of updates that completes this round."""
        assigned = len(self._assigner.assigned_nodes)
        return min(self._policy.target_updates or assigned, assigned)

    def _combine(self, round_number: int, replies: Iterable[Message]) -> RoundResult:
        target_updates = self._count_target_updates()
        # If workers get the rule's memory, it is a mean over all workers, not only over those with a task.
        max_updates = self._assigner.partitions.count if self._rule.sends_memory else target_updates
        quorum = self._policy.quorum
        records = self._content.extra_records
        current = RoundInputs(
            round_number,
            self._models,
            target_updates,
            max_updates,
            quorum,
            records,
            self.memory,
            self._policy.step_plan,
            self._policy.may_skip_round(round_number),
        )
        return self._collector.collect(current, replies)

    def _note_standby(self, workers: Iterable[str]) -> None:
        """Emit a note for each worker whose private data are not used, once for each worker."""
        for name in workers:
            if name not in self._standby:
                self._standby.add(name)
                text = f"{name} stands by, and its data are not used: this run has a fixed number of workers"
                self._emit(monitor_pb2.RunNoted(text=text))

    def _create_memory_records(self, model: Model) -> dict[str, ArrayRecord]:
        """The rule's memory as records for the workers, such as SCAFFOLD's control. Empty for most rules.

        The memory is a mean over all workers, and new workers start with zero. So it gets smaller when workers join.
        """
        rule = self._rule
        workers = self._assigner.partitions.count
        if rule.sends_memory and self._memory_workers < workers:
            fraction = self._memory_workers / workers
            self.memory = {name: np.asarray(array * fraction, array.dtype) for name, array in self.memory.items()}
            self._memory_workers = workers
        if not rule.sends_memory:
            return {}
        fits = self.memory.keys() == tensors.select_float_tensors(model).keys()  # not at first, or if layers freeze
        return {CONTROL: flower.to_record(self.memory if fits else rule.memory(rule.init(model, 1, self.memory)))}

    # -- evaluation at the workers

    @property
    def workers_evaluate(self) -> bool:
        """Whether the workers score each new model on their held-out examples."""
        return self._policy.private_data or self._policy.has_local_layers

    def configure_evaluate(
        self, server_round: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid
    ) -> Iterable[Message]:
        """Make the tasks to score a round's new model. They have the next round's model, so that it is sent once."""
        if not self.workers_evaluate:
            return []
        arrays, entries = self._policy.frozen.leave_out(server_round + 1, arrays, grid)
        model = flower.to_numpy(arrays)
        self._exchange.prepare_next_round(server_round + 1, model, arrays)
        content = TaskContent(server_round + 1, {**config, **entries}, self._create_memory_records(model))
        allowed_nodes = frozenset(self._assigner.assigned_nodes) if self._policy.selector and server_round else None
        return self._assigner.create_evaluation_tasks(content, grid, server_round, allowed_nodes)

    def aggregate_evaluate(self, server_round: int, replies: Iterable[Message]) -> MetricRecord:
        """The workers' mean scores."""
        return MetricRecord(dict(self.collect_scores(server_round, replies)))

    def collect_scores(self, round_number: int, replies: Iterable[Message]) -> Evaluation:
        """The workers' mean scores, with the sums of their counts."""
        return combine_scores(self._read_scores(round_number, replies).values())

    def score_at_workers(
        self, round_number: int, arrays: ArrayRecord, config: Mapping[str, Any], grid: Grid, *, is_foreign: bool = False
    ) -> dict[int, WorkerScores]:
        """The scores in the replies of `send_model`, by node."""
        return self._read_scores(
            round_number, self.send_model(round_number, arrays, config, grid, is_foreign=is_foreign)
        )

    def send_model(
        self, round_number: int, arrays: ArrayRecord, config: Mapping[str, Any], grid: Grid, *, is_foreign: bool = False
    ) -> Iterable[Message]:
        """Let the workers of the round evaluate a model, which is sent without a codec.

        A foreign model is another run's, so it has none of this run's frozen layers.
        """
        task_round = max(1, round_number)  # before the training, the workers have the files of round 1
        arrays, entries = (arrays, {}) if is_foreign else self._policy.frozen.leave_out(task_round, arrays, grid)
        content = TaskContent(task_round, {**config, **entries}, {}, arrays)
        nodes = frozenset(self._assigner.assigned_nodes) or None  # all, if this process has trained no round
        tasks = self._assigner.create_evaluation_tasks(content, grid, round_number, nodes)
        return grid.send_and_receive(tasks, timeout=self._policy.timeout_s)

    def _read_scores(self, round_number: int, replies: Iterable[Message]) -> dict[int, WorkerScores]:
        found = {}
        for reply in replies:
            if reply.has_error() or self._assigner.lacks_model(reply):
                continue
            node = reply.metadata.src_node_id
            try:
                for reported in flower.metric_records(reply.content).values():
                    if scores := read_scores(reported, self._policy.classes):
                        found[node] = scores
            except ValueError as error:
                text = f"round {round_number}: the scores of {self._assigner.worker_name(node)} are left out: {error}"
                self._emit(monitor_pb2.RunNoted(text=one_line(text)))
        return found


class BufferedStrategy(RuleStrategy):
    """Lets rounds overlap (FedBuff). Its grid must be a `AsyncGrid`.

    A round is complete after `enough` updates, and the other workers continue. Their updates count in a later round,
    with a smaller weight. When a worker has finished, it gets the newest model. It gets each model only once, because
    training it again would give the same bits.
    """

    @property
    def workers_evaluate(self) -> bool:
        """Never, because they train all the time."""
        return False

    def send(self, round_number: int, tasks: Iterable[Message], grid: Grid) -> Iterable[Message]:
        """Send the tasks, and another one whenever a worker is free. Returns an iterator over all replies."""
        return self._assigner.stream_replies(grid, tasks, lambda: self._assign(grid))

    def close(self, grid: Grid) -> None:
        """Withdraw the tasks that are still open."""
        self._assigner.withdraw_all(cast(AsyncGrid, grid))

    def _end_open_tasks(self, round_number: int, grid: Grid) -> None:
        self._assigner.ttl_s = self._policy.timeout_s  # nobody else watches the time of a task
        self._assigner.withdraw_stale(round_number, self._policy.max_staleness, cast(AsyncGrid, grid))

    def _count_target_updates(self) -> int:
        return self._policy.target_updates
