"""Combines the updates of a round into the new global model. Each update is decoded, checked and added on arrival.

An update is late if the worker started from the global model of an earlier round (FedBuff, Nguyen et al. 2022). The
worker's change of that model is scaled down by its age, and added to the current global model. So every aggregation
rule can use it. An update that is not late stays the same, bit for bit.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Generator, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import numpy as np
from flwr.app import Message
from google.protobuf.message import Message as Payload

from neurofed import flower, metrics
from neurofed.errors import NotEnoughWorkersError, UpdateError
from neurofed.events.summary import one_line
from neurofed.transport.tensors import is_floating
from neurofed.v1 import monitor_pb2
from server.aggregation.base import Array, Memory, Model, Rule, Update
from server.aggregation.tree import is_sum
from server.fleet.quarantine import Quarantine
from server.own_data import ImbalanceMonitor
from server.rounds.admission import NormScreen, StepPlan
from server.rounds.assignments import TaskAssigner
from server.rounds.model_exchange import ModelExchange, read_update
from server.rounds.quorum import create_quorum_error

_AVERAGED_METRICS = (metrics.LOSS, metrics.ACCURACY, metrics.SPIKE_RATE, metrics.GRADIENT_DENSITY, metrics.STEP)


@dataclass(frozen=True, slots=True)
class RoundInputs:
    """What the collector needs to know about a round.

    Attributes:
        round_number: the round's number.
        models: the global models from which updates may start, by round.
        target_updates: the number of updates that completes the round.
        max_updates: the largest number of updates that can arrive.
        quorum: the smallest number of updates, see `TaskAssigner.count_needed_updates`.
        extra_records: the names of the array records that each reply has besides the model.
        memory: the rule's state from earlier rounds.
        step_plan: limits the numbers of steps that workers report.
        may_skip: whether the model stays as it is, without an error, if absent workers leave too few updates.
    """

    round_number: int
    models: Mapping[int, Model]
    target_updates: int
    max_updates: int
    quorum: int
    extra_records: Collection[str]
    memory: Memory
    step_plan: StepPlan
    may_skip: bool = False


class RoundResult(NamedTuple):
    """The result of a round.

    Attributes:
        model: the new global model.
        memory: the rule's state for the next round.
        means: the means of the workers' metrics, and the rule's own metrics.
        updates: the number of updates in the model; 0 if the round is skipped.
        examples: their total number of examples.
    """

    model: Model
    memory: Memory
    means: dict[str, float]
    updates: int
    examples: int


class UpdateCollector:
    """Combines the replies of a round into the new global model. It keeps at most one update in memory.

    A worker that sends an unacceptable update goes into quarantine.

    Args:
        rule: the aggregation rule.
        assigner: the tasks of the round.
        exchange: decodes updates.
        quarantine: the workers that get no more tasks.
        emit: writes an event to the run's log.
        equal_weights: whether all updates have the same weight.

    Attributes:
        screen: refuses updates that are too far from the global model.
    """

    def __init__(
        self,
        rule: Rule[Any],
        assigner: TaskAssigner,
        exchange: ModelExchange,
        quarantine: Quarantine,
        emit: Callable[[Payload], object],
        equal_weights: bool,
    ) -> None:
        self._rule = rule
        self._assigner = assigner
        self._exchange = exchange
        self._quarantine = quarantine
        self._emit = emit
        self._equal_weights = equal_weights
        self._imbalance = ImbalanceMonitor()
        self.screen = NormScreen()

    def collect(self, current: RoundInputs, replies: Iterable[Message]) -> RoundResult:
        """Add updates in the order of their arrival until there are enough.

        Raises:
            NotEnoughWorkersError: if fewer updates than the quorum could be added.
        """
        round_number = current.round_number
        total = _RoundTotal(self._rule.init(current.models[round_number], current.max_updates, current.memory))
        for reply in replies:
            node_id = reply.metadata.src_node_id
            worker = self._assigner.worker_name(node_id)
            start_round = self._assigner.close_task(node_id)
            if reply.has_error():
                total.record_failure(worker, flower.get_failure_reason(reply))
                total.absent += reply.error.code in (flower.ERROR_NODE_UNAVAILABLE, flower.ERROR_LATE)
            elif not self._assigner.lacks_model(reply):
                try:
                    self._add(total, current, worker, round_number if start_round is None else start_round, reply)
                except UpdateError as error:
                    self._refuse(total, round_number, worker, one_line(str(error)))
            if total.count >= current.target_updates:
                break
        if isinstance(replies, Generator):
            replies.close()  # the other replies are not needed
        try:
            return self._finish(total, current)
        except NotEnoughWorkersError:
            if not (current.may_skip and total.absent):
                raise
        return self._skip(total, current)

    def _skip(self, total: _RoundTotal, current: RoundInputs) -> RoundResult:
        selected = len(self._assigner.assigned_nodes)
        text = f"round {current.round_number} is skipped: {total.count} of {selected} updates have arrived"
        if total.count >= self._assigner.count_needed_updates(current.quorum):
            text += f", too few for {self._rule.name}"
        elif total.count:
            text += "; --min-workers 1 would use them"
        self._emit(monitor_pb2.RunNoted(text=text))
        return RoundResult(current.models[current.round_number], current.memory, {}, 0, 0)

    def _add(self, total: _RoundTotal, current: RoundInputs, worker: str, start_round: int, reply: Message) -> None:
        """Decode an update, check it, and add it to the total.

        Args:
            total: the updates so far.
            current: the round.
            worker: the worker's name.
            start_round: the round of the global model from which the worker started.
            reply: the worker's reply.

        Raises:
            UpdateError: if the update is unacceptable.
        """
        start = current.models[start_round]
        staleness = current.round_number - start_round
        update, worker_metrics = read_update(reply.content, current.extra_records)
        update = self._exchange.decode_update(update, start, start_round, current.target_updates)
        # The sum of a relay keeps its number of examples: its workers already have equal weights.
        if self._equal_weights and update.examples > 0 and not is_sum(update.model):
            update = replace(update, examples=1)
        partition = None if is_sum(update.model) else self._assigner.partitions.by_worker.get(worker)
        steps = current.step_plan.count_steps(worker_metrics, partition)
        distance = 0.0
        if not self._rule.bounded:
            distance = self.screen.check_distance(start, self._rule.seen(update, start), steps)
        model = rebase_update(update.model, start, current.models[current.round_number], staleness)
        update = _fit_update(replace(update, model=model), start, current.models[current.round_number])
        update = replace(update, worker=worker, round_number=current.round_number, metrics=worker_metrics)
        total.state = self._rule.add(total.state, update)
        total.record_update(worker_metrics, distance, steps, staleness)
        self._exchange.record_model(worker, start_round)
        self._imbalance.record_update(worker, update.examples, worker_metrics)
        self._assigner.record_update(current.round_number, worker, worker_metrics, start_round)

    def _refuse(self, total: _RoundTotal, round_number: int, worker: str, reason: str) -> None:
        total.record_failure(worker, reason)
        self._emit(monitor_pb2.ResultRejected(worker=worker, round=round_number, reason=reason))
        self._quarantine.add(worker, round_number, reason)

    def _finish(self, total: _RoundTotal, current: RoundInputs) -> RoundResult:
        quorum = self._assigner.count_needed_updates(current.quorum)
        if total.count < quorum:
            problem = f"round {current.round_number} needs {quorum} updates, but has {total.count}"
            raise create_quorum_error(problem, total.failures)
        self.screen.record_distances(total.distances, total.steps)
        model = self._rule.finish(total.state)
        means = {**average_metrics(total.reported), **self._rule.numbers(total.state)}
        if any(total.staleness):
            means[metrics.STALENESS] = sum(total.staleness) / total.count
        for text in self._imbalance.pop_notes():
            self._emit(monitor_pb2.RunNoted(text=text))
        examples = sum(int(worker_metrics[metrics.NUM_EXAMPLES]) for worker_metrics in total.reported)
        return RoundResult(model, self._rule.memory(total.state), means, total.count, examples)


@dataclass(slots=True)
class _RoundTotal:
    """The updates of a round so far.

    Attributes:
        state: the state of the aggregation rule.
        reported: the numbers that workers have reported with their updates.
        distances: how far each update is from the global model.
        steps: the number of steps of each update.
        staleness: how many rounds late each update is.
        failures: why workers sent no acceptable update, a line for each.
        absent: the number of workers that were lost or too slow.
    """

    state: Any
    reported: list[Mapping[str, Any]] = field(default_factory=list)
    distances: list[float] = field(default_factory=list)
    steps: list[int] = field(default_factory=list)
    staleness: list[int] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    absent: int = 0

    @property
    def count(self) -> int:
        """The number of updates so far."""
        return len(self.reported)

    def record_update(self, worker_metrics: Mapping[str, Any], distance: float, steps: int, staleness: int) -> None:
        """Record an update that was added."""
        self.reported.append(worker_metrics)
        self.distances.append(distance)
        self.steps.append(steps)
        self.staleness.append(staleness)

    def record_failure(self, worker: str, reason: str) -> None:
        """Record why a worker sent no acceptable update. The reason is empty for a worker that is lost."""
        if reason:
            self.failures.append(one_line(f"{worker}: {reason}"))


def average_metrics(reported: list[Mapping[str, Any]]) -> dict[str, float]:
    """The means of metrics such as the loss, weighted by examples. They do not depend on the order of arrival."""
    means = {}
    for name in sorted({key for one in reported for key in one if key.partition("/")[0] in _AVERAGED_METRICS}):
        pairs = sorted((float(n[name]), int(n[metrics.NUM_EXAMPLES])) for n in reported if _is_finite(n.get(name)))
        if pairs:
            means[name] = sum(value * weight for value, weight in pairs) / sum(weight for _, weight in pairs)
    return means


def _is_finite(value: object) -> bool:
    return isinstance(value, int | float) and math.isfinite(value)


def compute_staleness_weight(staleness: int) -> float:
    """The weight of an update that is `staleness` rounds late: 1 / sqrt(1 + staleness)."""
    return 1.0 / math.sqrt(1.0 + staleness)


def rebase_update(update: Model, base: Model, model: Model, staleness: int) -> Model:
    """Convert an update that started from `base` into one that starts from `model`.

    Args:
        update: the worker's model. Tensors with wrong shapes or types are not changed. The aggregation rule refuses
            them.
        base: the global model from which the worker started.
        model: the current global model.
        staleness: the number of rounds between `base` and `model`.

    Returns:
        `model + weight * (update - base)` for the averaged tensors, computed in float64 and rounded once.
    """
    if staleness == 0:
        return update
    weight = compute_staleness_weight(staleness)
    return {name: _rebase_tensor(array, base, model, name, weight) for name, array in update.items()}


def _fit_update(update: Update, base: Model, model: Model) -> Update:
    """Give a late update the tensors of `model`. Only one of the two rounds may have left out the frozen layers."""
    if base.keys() == model.keys():
        return update

    def fit(arrays: Model, missing: Model) -> Model:
        return {**{name: array for name, array in arrays.items() if name in model or name not in base}, **missing}

    added = {name: array for name, array in model.items() if name not in base}
    zeros = {name: np.zeros_like(array) for name, array in added.items() if update.extra and is_floating(array)}
    whole = fit(update.model, added)
    ordered = {**{name: whole[name] for name in model if name in whole}, **whole}
    return replace(update, model=ordered, extra=fit(update.extra, zeros))


def _rebase_tensor(array: Array, base: Model, model: Model, name: str, factor: float) -> Array:
    current = model.get(name)
    if current is None or not is_floating(current) or (array.shape, array.dtype) != (current.shape, current.dtype):
        return array
    with np.errstate(all="ignore"):  # the aggregation rule refuses NaN and infinity
        step = (array.astype(np.float64) - base[name]) * factor
        return (current + step).astype(current.dtype)
