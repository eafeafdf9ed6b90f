"""The strategy of `--privacy dp-examples`: each round is a noisy, secure sum of the head's gradients.

Round 1 begins with some sums of statistics. Workers get only the head, and the spiking model is made from it here.

A sum is recorded as spent before it is requested, and spends a fraction of what is left. So after a round that had to
be repeated, the later rounds have a little more noise, and the run keeps its epsilon.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, Message, MessageType, RecordDict
from flwr.serverapp import Grid
from google.protobuf.message import Message as Payload

from neurofed import flower, metrics
from neurofed.errors import ConfigError
from neurofed.privacy.discrete_gaussian import MAX_SIGMA
from neurofed.privacy.guarantee import SENSITIVITY, Guarantee, compute_spent_epsilon
from neurofed.privacy.spending import SpendingRecord
from neurofed.storage.run_folder import SPENDING_FILE
from neurofed.transport.record_names import (
    ARRAYS,
    BACKBONE_PASSES,
    CONFIG,
    GRADIENTS,
    NOISE,
    NOISY_SUM,
    PREPARE,
    SUMS_STEP,
)
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import RoundStarted, RunNoted
from server.aggregation import rule
from server.aggregation.base import NOTHING, Memory
from server.fleet.quarantine import Quarantine
from server.privacy.secagg_session import SecAggSession
from server.rounds.collection import RoundResult
from server.rounds.grid import FleetGrid
from server.rounds.quorum import create_quorum_error
from server.rounds.strategy import RoundPolicy, RuleStrategy
from server.rounds.worker_pool import WorkerPool
from workloads.pretrained.private.head import NoisyTotal, PrivateHead
from workloads.pretrained.private.sums import MAX_GROUP, Query
from workloads.task import AnyTask
from workloads.task.private_head import require_private_head
from workloads.training.parameters import load_state, state_arrays

_RUN = "run"
_RESERVE = 1e-9
"""This part of the allowance is never spent, so that rounding cannot make a worker refuse the last sum."""


class _SpentError(Exception):
    """Too little privacy is left for a sum."""


class PrivateStrategy(RuleStrategy):
    """Trains the head of a frozen backbone with differential privacy for examples.

    Args:
        run: the options of the run.
        task: has the private head.
        rounds: the number of rounds of the whole run.
        folder: the folder of the run.
        policy: the options of the rounds.
        quarantine: the workers that get no more tasks.
        emit: writes an event to the run's log.
    """

    def __init__(
        self,
        run: RunSpec,
        task: AnyTask,
        rounds: int,
        folder: Path,
        policy: RoundPolicy,
        quarantine: Quarantine,
        emit: Callable[[Payload], object],
    ) -> None:
        super().__init__(rule("fedavg"), policy, quarantine, emit)
        self._guarantee = Guarantee.from_run(run)
        self._method = require_private_head(task.private_head())
        self._rounds = rounds
        self._record = SpendingRecord(folder / SPENDING_FILE)
        self._network = task.build_model()
        self._has_groups = False
        self._prepared: set[int] = set()
        self._refusals: dict[int, str] = {}
        self._partitions: dict[int, int] = {}
        """By node, for the workers of this round."""
        self._config: Mapping[str, Any] = {}
        self._updates = 0
        self._pool: WorkerPool

    @property
    def state(self) -> dict[str, Any]:
        """See `RuleStrategy`. It also has the unit of the guarantee."""
        return {**super().state, metrics.GROUPS: self._has_groups}

    def restore(self, state: Mapping[str, Any], arrays: Memory = NOTHING) -> None:
        super().restore(state, arrays)
        self._has_groups = bool(state.get(metrics.GROUPS))

    @property
    def workers_evaluate(self) -> bool:
        """Never, because a score would spend privacy."""
        return False

    def configure_train(
        self, server_round: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid
    ) -> list[Message]:
        """Choose the workers of a round. Its tasks depend on each other, so `aggregate_train` sends them."""
        self._whole_model = flower.to_numpy(arrays)
        self._pool = self.create_pool(grid)
        self._config = {**config, "server-round": server_round, "num-partitions": self._assigner.partitions.count}
        nodes, partitions = self._assigner.assign_partitions(grid)
        self._note_standby(name for name in nodes if name not in partitions and name not in self._quarantine)
        off_duty = grid.list_off_duty() if isinstance(grid, FleetGrid) else set()
        names = [name for name in partitions if name not in off_duty and nodes[name] not in self._refusals]
        self._partitions = {nodes[name]: partitions[name] for name in names}
        self._emit(RoundStarted(round=server_round, workers=names))
        return []

    def _combine(self, round_number: int, replies: Iterable[Message]) -> RoundResult:
        self._prepare_workers(round_number)
        load_state(self._network, self._whole_model)
        head = PrivateHead.from_arrays(self.memory) if self.memory else None
        try:
            head = head or self._method.start(self._network, partial(self._release, round_number, {}))
            release = partial(self._release, round_number, self._estimate_work(head, round_number))
            head.descend(release, self._rounds - round_number + 1, self._rounds)
        except _SpentError:
            if head is None or not self.memory:
                raise ConfigError(
                    f"too little of epsilon {self._guarantee.epsilon:g} is left for a sum: start a new run, with a "
                    "higher privacy.epsilon or fewer --rounds"
                ) from None
            self._updates = 0
            self._emit(RunNoted(text=f"round {round_number} keeps the model: its first attempt has spent its privacy"))
        self._method.load(self._network, head)
        delta = self._guarantee.delta
        spent = self._record.read().get(_RUN, 0.0)
        means = {metrics.EPSILON: compute_spent_epsilon(spent, delta), metrics.DELTA: delta}
        means[metrics.GROUPS] = float(self._has_groups)
        return RoundResult(state_arrays(self._network), head.arrays, means, self._updates, 0)

    def _prepare_workers(self, round_number: int) -> None:
        """Let new workers check their budgets and compute their features. Those that refuse are not asked again."""

        def accept(node: int, records: RecordDict) -> None:
            self._prepared.add(node)
            self._has_groups |= any(record.get(metrics.GROUPS) for record in flower.metric_records(records).values())

        new: dict[int, Mapping[str, Any]] = {node: {} for node in self._partitions if node not in self._prepared}
        for reply in self._send(round_number, f"{MessageType.QUERY}.{PREPARE}", new, {}):
            failures: list[str] = []
            self._pool.accept(round_number, reply, accept, failures)
            if failures and reply.has_error() and reply.error.code in (flower.ERROR_CLIENT_APP, flower.ERROR_LATE):
                self._refusals[reply.metadata.src_node_id] = failures[0]
        self._partitions = {node: number for node, number in self._partitions.items() if node in self._prepared}
        self._require_workers(round_number, len(self._partitions), list(self._refusals.values()))
        if round_number == 1:
            described = self._guarantee.describe(groups=self._has_groups)
            for part in ("meaning", "condition"):
                self._emit(RunNoted(text=described[part]))

    def _require_workers(self, round_number: int, count: int, failures: list[str]) -> None:
        if count < (needed := max(self._guarantee.threshold, self._policy.quorum)):
            problem = f"round {round_number} needs {needed} workers, but has {count}, so its sum stays secret"
            raise create_quorum_error(problem, failures, "lower --workers in a new run")

    def _estimate_work(self, head: PrivateHead, round_number: int) -> dict[str, Any]:
        """A worker's share of the noisy number of examples, for its cost."""
        units = head.units / len(self._partitions)
        size = float(head.unit_size) if self._has_groups else 1.0
        passes = round(units * size) if round_number == 1 else 0
        return {GRADIENTS: float(units * min(size, MAX_GROUP)), BACKBONE_PASSES: passes}

    def _release(self, round_number: int, entries: Mapping[str, Any], query: Query, share: float) -> NoisyTotal:
        """One secure sum, which spends a share of the privacy that is left."""
        guarantee = self._guarantee
        failures = list(self._refusals.values())
        left = guarantee.allowance * (1 - _RESERVE) - self._record.read().get(_RUN, 0.0)
        if left <= 0 or (sigma := guarantee.choose_sigma(left * share)) > MAX_SIGMA:
            raise _SpentError
        session = SecAggSession(self._pool, round_number, guarantee.threshold, int(np.prod(query.shape)), failures)
        letters = session.exchange_keys(self._partitions)
        with self._record.update() as spent:
            spent[_RUN] = spent.get(_RUN, 0.0) + guarantee.compute_spending(sigma)
        configs = {node: {**own, **entries, SUMS_STEP: str(query.step), NOISE: sigma} for node, own in letters.items()}
        arrays = {ARRAYS: flower.to_record(query.arrays)}
        replies = self._send(round_number, f"{MessageType.TRAIN}.{NOISY_SUM}", configs, arrays)
        self._updates = sum(map(session.add, replies))
        self._require_workers(round_number, self._updates, failures)
        total = session.unmask(session.finish_vectors()).view(np.int64).reshape(query.shape)
        return NoisyTotal(total / SENSITIVITY, sigma * self._updates**0.5 / SENSITIVITY)

    def _send(
        self, round_number: int, kind: str, configs: Mapping[int, Mapping[str, Any]], arrays: Mapping[str, ArrayRecord]
    ) -> Iterable[Message]:
        """Send a task to each node of `configs`, with its own entries."""
        tasks = []
        for node, own in configs.items():
            config = ConfigRecord({**self._config, **own, "partition-id": self._partitions[node]})
            records = RecordDict({**arrays, CONFIG: config})
            tasks.append(Message(records, node, kind, group_id=str(round_number), ttl=self._assigner.ttl_s))
        return self._pool.grid.send_and_receive(tasks, timeout=self._pool.timeout_s) if tasks else ()
