"""Runs an aggregation rule as a Flower `Strategy`, on any Flower `Grid`. A resumed run continues at any round.

Updates are added to the rule as they arrive, so the aggregator keeps at most one in memory.

Rounds can overlap (FedBuff). A round is then complete after a given number of updates, and the other workers continue.
Their updates count in a later round, with a smaller weight. When a worker has finished, it gets the newest model. It
gets each model only once, because training it again would give the same bits.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from typing import Any, cast

import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, Message, MetricRecord
from flwr.serverapp import Grid
from flwr.serverapp.strategy import Result, Strategy
from google.protobuf.message import Message as Payload

from neurofed import flower
from neurofed.errors import ConfigError
from neurofed.transport.record_names import CONTROL, MODEL_ROUND
from neurofed.v1 import monitor_pb2
from server.aggregation.base import NOTHING, Memory, Model, Rule
from server.fleet.quarantine import Quarantine
from server.privacy.central import rolled_back
from server.rounds import evaluation
from server.rounds.assignments import Mailbox, Order, Orders, lifetime_s, replies
from server.rounds.beside import Beside
from server.rounds.checkpoint import MODEL_OF, TESTED
from server.rounds.collection import Collector, Round
from server.rounds.model_exchange import Wire
from server.rounds.parts import Members, Parts
from server.rounds.selection import Selector
from server.standing.trials import Trials

Evaluate = Callable[[int, ArrayRecord], MetricRecord | None]
AfterRound = Callable[[int, Model, Mapping[str, Any]], None]


class RuleStrategy(Strategy):
    """Runs rounds with one aggregation rule.

    Args:
        rule: the aggregation rule.
        partitions: the number of parts of the training data.
        own_data: whether the run is on private data. The data set then has no parts, any number of workers can join,
            and workers also evaluate the model.
        fixed: whether the computation depends on the number of workers. A run on private data then has `partitions`
            workers, and all others are in standby.
        equal_weights: whether all updates have the same weight, whatever their number of examples.
        quorum: the number of updates that a round needs.
        enough: the number of updates that completes a round. 0 means the updates of all workers with a task.
        max_staleness: how many rounds late an update can be if rounds overlap. None means that rounds do not overlap.
        scale_work: whether workers with slow chips do fewer training steps.
        selector: selects the workers of each round. None selects all.
        wire: encodes models and decodes updates.
        gate: decides whether a new model is used. None uses every model.
        trials: get the workers' scores for the drift, and for the gate if the aggregator has no tests.
        quarantine: the workers that get no more tasks.
        emit: writes an event to the run's log.
        after_round: called before the next round starts, to save a checkpoint. Its arguments are the round, the
            model and this strategy's state.

    Attributes:
        memory: the rule's state from earlier rounds. A resumed run restores it from its checkpoint.
    """

    def __init__(
        self,
        rule: Rule[Any],
        *,
        partitions: int,
        own_data: bool = False,
        fixed: bool = False,
        equal_weights: bool = False,
        quorum: int,
        enough: int = 0,
        max_staleness: int | None = None,
        scale_work: bool = False,
        selector: Selector | None = None,
        wire: Wire | None = None,
        gate: evaluation.Gate | None = None,
        trials: Trials | None = None,
        quarantine: Quarantine,
        emit: Callable[[Payload], object],
        after_round: AfterRound,
    ) -> None:
        self._quorum, self._enough = quorum, enough
        self._max_staleness = max_staleness
        self._selector, self._wire = selector, wire or Wire()
        self._rule, self._quarantine = rule, quarantine
        parts = Members() if own_data and not fixed else Parts(partitions)
        self._orders = Orders(parts, quarantine, self._wire, selector, scale_work=scale_work)
        self._own_data, self._idle = own_data, set[str]()
        self._remembered_of = parts.count
        """The rule's memory is a mean over this many workers."""
        self._collector = Collector(rule, self._orders, self._wire, quarantine, emit, equal_weights=equal_weights)
        self._emit, self._after_round = emit, after_round
        self._gate, self._trials = gate, trials
        self._model_of: int | None = None
        """The round that made the model in use, if it is not the last one."""
        self._models: dict[int, Model] = {}
        self._beside: dict[str, ArrayRecord] = {}
        self.memory: Memory = NOTHING

    # -- state across a restart

    @property
    def state(self) -> dict[str, Any]:
        """The state for the checkpoint, such as the workers' parts, speeds and quarantine. JSON-serialisable."""
        return {
            **self._orders.state,
            "typical": self._collector.screen.typical,
            **({"inherited": least} if (least := self._collector.screen.inherited) else {}),
            "quarantined": self._quarantine.reasons,
            "remembered-of": self._remembered_of,
            **({"wire": wire} if (wire := self._wire.state) else {}),
            **({TESTED: self._gate.state} if self._gate and self._gate.round else {}),
            **({MODEL_OF: self._model_of} if self._model_of is not None else {}),
        }

    @property
    def kept(self) -> Memory:
        """The arrays for the checkpoint, besides the model: the rule's memory, and the model that workers have."""
        return {**self.memory, **self._wire.arrays}

    def restore(self, state: Mapping[str, Any], kept: Memory = NOTHING) -> None:
        """Load `state` and `kept` from a checkpoint."""
        self.memory = self._wire.restore(state.get("wire", {}), kept)
        self._orders.restore(state)
        self._remembered_of = int(state.get("remembered-of", self._orders.parts.count))
        self._model_of = state.get(MODEL_OF)
        if self._gate and TESTED in state:
            self._gate.restore(state[TESTED])
        self._collector.screen.typical = float(state.get("typical", 0.0))
        self._collector.screen.inherited = float(state.get("inherited", 0.0))
        self._quarantine.restore(state.get("quarantined", {}))

    def start_from(self, model: Model, state: Mapping[str, Any]) -> None:
        """Begin with the weights of another run, whose `state` this is. Call this before `start`."""
        self._wire.start_from(model)
        self._collector.screen.inherited = float(state.get("typical", 0.0))

    # -- Flower's interface

    def summary(self) -> None:
        """Does nothing, because the event log has this information."""

    def configure_train(
        self, server_round: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid
    ) -> Iterable[Message]:
        """Make the training tasks of a round: the global model, the run's configuration, and each worker's part.

        If rounds overlap, workers that still train on an older model get no task, unless that model is too old.
        """
        if self._max_staleness is None:
            self._orders.forget()
        else:
            self._orders.drop_stale(server_round, self._max_staleness, cast(Mailbox, grid))
        self._orders.begin()
        in_use = self._orders.in_use
        self._models = {number: model for number, model in self._models.items() if number in in_use}
        self._models[server_round] = flower.to_numpy(arrays)
        self._wire.begin(server_round, self._models[server_round], arrays)
        nodes, parts = self._orders.present(grid)
        if self._own_data:
            self._note_idle(name for name in nodes if name not in parts and name not in self._quarantine)
        self._beside = self._memory_to_send(self._models[server_round])
        messages = self._ask(server_round, config, grid)
        chosen = [self._orders.name(message.metadata.dst_node_id) for message in messages]
        self._emit(monitor_pb2.RoundStarted(round=server_round, workers=chosen))
        if self._trials:
            self._trials.begin(self._orders, self._order(server_round, config), grid, arrays)
        return messages

    def _note_idle(self, workers: Iterable[str]) -> None:
        """Emit a note for each worker whose private data are not used, once for each worker."""
        for name in workers:
            if name not in self._idle:
                self._idle.add(name)
                text = f"{name} stands by, and its data are not used: this run has a fixed number of workers"
                self._emit(monitor_pb2.RunNoted(text=text))

    def _memory_to_send(self, model: Model) -> dict[str, ArrayRecord]:
        """The rule's memory as records for the workers, such as SCAFFOLD's control. Empty for most rules.

        The memory is a mean over all workers, and new workers start with zero. So it gets smaller when workers join.
        """
        rule, workers = self._rule, self._orders.parts.count
        if rule.sends_memory and self._remembered_of < workers:
            share = self._remembered_of / workers
            self.memory = {name: np.asarray(array * share, array.dtype) for name, array in self.memory.items()}
            self._remembered_of = workers
        return {CONTROL: flower.to_record(self.memory or rule.memory(rule.init(model, 1)))} if rule.sends_memory else {}

    def _ask(self, number: int, config: ConfigRecord, grid: Grid, among: Container[int] | None = None) -> list[Message]:
        """Make the training tasks with `Orders.ask`."""
        return self._orders.ask(self._order(number, config), grid, among)

    def _order(self, number: int, config: ConfigRecord) -> Order:
        made = {} if self._model_of is None else {MODEL_ROUND: self._model_of}
        return Order(number, {**config, **self._rule.client, **made}, self._beside)

    def aggregate_train(
        self, server_round: int, replies: Iterable[Message]
    ) -> tuple[ArrayRecord | None, MetricRecord | None]:
        """Combine the updates into the new global model.

        Raises:
            NotEnoughWorkersError: if there are fewer acceptable updates than the quorum.
        """
        asked = len(self._orders.asked)
        enough = min(self._enough or asked, asked) if self._max_staleness is None else self._enough
        # If workers get the rule's memory, it is a mean over all workers, not only over those with a task.
        most = self._orders.parts.count if self._rule.sends_memory else enough
        current = Round(server_round, self._models, enough, most, self._quorum, self._beside, self.memory)
        model, means, self.memory = self._collector.collect(current, replies)
        return flower.to_record(model), MetricRecord(dict(means))

    def configure_evaluate(
        self, server_round: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid
    ) -> Iterable[Message]:
        """Returns no messages. `start` evaluates the model."""
        return []

    def aggregate_evaluate(self, server_round: int, replies: Iterable[Message]) -> MetricRecord | None:
        """Returns None, because `configure_evaluate` sends no messages."""
        return None

    def start(
        self,
        grid: Grid,
        initial_arrays: ArrayRecord,
        num_rounds: int = 3,
        timeout: float = 3600,
        train_config: ConfigRecord | None = None,
        evaluate_config: ConfigRecord | None = None,
        evaluate_fn: Evaluate | None = None,
        first_round: int = 1,
        evaluated: int = -1,
        beside: Beside | None = None,
    ) -> Result:
        """Run the rounds from `first_round` to `num_rounds`. Flower's own `Strategy.start` always begins at round 1.

        The aggregator evaluates a model `beside` the next round. Only if the workers evaluate it too, that round waits.
        `evaluated` is the newest round whose model was evaluated before a restart, or -1.

        Raises:
            ConfigError: if rounds overlap, but the grid does not support it.
        """
        if self._max_staleness is not None and not isinstance(grid, Mailbox):
            raise ConfigError("buffer: expected NeuroFed's own aggregator: on Flower's engines rounds do not overlap")
        result, config = Result(), train_config or ConfigRecord()
        arrays = initial_arrays
        del initial_arrays  # else the first model stays in memory
        try:
            with beside or Beside() as thread:
                if evaluated < first_round - 1 and evaluate_fn:
                    thread.start(self._evaluation(first_round - 1, arrays, evaluate_fn, result))
                for number in range(first_round, num_rounds + 1):
                    began_s, before = time.monotonic(), (arrays, self.memory) if self._gate else None
                    replies = self._exchange(number, arrays, config, grid, timeout)
                    new, train_metrics = self.aggregate_train(number, replies)
                    arrays = new if new is not None else arrays
                    result.arrays = arrays
                    if train_metrics is not None:
                        result.train_metrics_clientapp[number] = train_metrics
                    own = evaluate_fn(number, arrays) if before and evaluate_fn else None
                    worse = self._worse(self._order(number, config), grid, arrays, own)
                    self._decide(number, worse, began_s)
                    if before and worse:
                        arrays, self.memory = before[0], rolled_back(before[1], self.memory)
                        result.arrays = arrays
                        result.evaluate_metrics_serverapp[number] = worse
                    elif self._own_data and self._max_staleness is None:
                        self._evaluate_everywhere(number, arrays, config, grid, evaluate_fn, began_s, result, own)
                    elif evaluate_fn:
                        wall_s = time.monotonic() - began_s
                        thread.start(self._evaluation(number, arrays, evaluate_fn, result, wall_s))
                    self._after_round(number, flower.to_numpy(arrays), self.state)
        finally:
            if isinstance(grid, Mailbox):
                self._orders.drop_all(grid)
        return result

    def _worse(self, order: Order, grid: Grid, arrays: ArrayRecord, own: MetricRecord | None) -> MetricRecord | None:
        """The scores of a round's model if the gate refuses it. `own` are those at the aggregator, if it has tests."""
        if self._gate and own:
            return None if self._gate.accepts(order.round_number, own) else own
        if self._gate and self._trials:
            found = self._trials.candidate(self._orders, order, grid, arrays)
            if not self._gate.tolerates(self._trials.in_use, found):
                return MetricRecord(dict(evaluation.combined(found.values())))
        return None

    def _decide(self, number: int, worse: MetricRecord | None, began_s: float) -> None:
        """Record which model is in use after a round. The log gets the scores of a refused one, and the reason."""
        if not worse:
            self._model_of = None
            return
        self._model_of = number - 1 if self._model_of is None else self._model_of
        self._emit(evaluated_event(number, worse, time.monotonic() - began_s, 0.0))
        text = f"round {number}: its model is worse, so the run continues from that of round {self._model_of}"
        self._emit(monitor_pb2.RunNoted(text=text))

    def _evaluation(
        self, number: int, arrays: ArrayRecord, evaluate_fn: Evaluate, result: Result, wall_s: float = 0.0
    ) -> Callable[[], None]:
        """The evaluation of a model at the aggregator, as work for `Beside`."""

        def evaluate() -> None:
            began_s = time.monotonic()
            scores = evaluate_fn(number, arrays)
            if scores is not None:
                result.evaluate_metrics_serverapp[number] = scores
                took_s = time.monotonic() - began_s
                self._emit(evaluated_event(number, scores, wall_s if number else took_s, took_s))

        return evaluate

    def _evaluate_everywhere(
        self,
        number: int,
        arrays: ArrayRecord,
        config: ConfigRecord,
        grid: Grid,
        evaluate_fn: Evaluate | None,
        began_s: float,
        result: Result,
        own: MetricRecord | None = None,
    ) -> None:
        """Evaluate a round's model at the workers, each on its own held-out examples, and here if there are tests.

        `own` are the scores here, if they are known already.
        """
        evaluating_s = time.monotonic()
        limit_s = max(evaluation.LEAST_S, evaluating_s - began_s)
        found = self._scores_of_workers(number, arrays, config, grid, limit_s)
        own = own or (evaluate_fn(number, arrays) if evaluate_fn else None)
        scores = MetricRecord({**evaluation.combined(found), **(own or {})})
        result.evaluate_metrics_serverapp[number] = scores
        now_s = time.monotonic()
        self._emit(evaluated_event(number, scores, now_s - began_s, now_s - evaluating_s))

    def _scores_of_workers(
        self, number: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid, limit_s: float
    ) -> Iterator[evaluation.Table]:
        """Let the workers evaluate a round's model. Returns an iterator over their scores."""
        model = flower.to_numpy(arrays)
        self._wire.look_ahead(number + 1, model, arrays)  # so that workers get the model only once
        order = Order(number + 1, dict(config), self._memory_to_send(model))
        among = frozenset(self._orders.asked) if self._selector else None
        replies = grid.send_and_receive(self._orders.ask_for_scores(order, grid, number, among), timeout=limit_s)
        answers = (reply.content for reply in replies if not reply.has_error() and not self._orders.lacks_model(reply))
        reported = ({k: v for table in flower.metric_records(a).values() for k, v in table.items()} for a in answers)
        return evaluation.tables(reported)

    def _exchange(
        self, number: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid, timeout_s: float
    ) -> Iterable[Message]:
        """Send the training tasks of a round. Returns an iterator over the replies."""
        overlaps = self._max_staleness is not None
        self._orders.ttl_s = timeout_s if overlaps else lifetime_s(timeout_s)
        messages = self.configure_train(number, arrays, config, grid)
        if overlaps:
            return self._orders.keep_busy(grid, messages, lambda: self._ask(number, config, grid))
        asked = frozenset(self._orders.asked)
        return replies(grid, messages, lambda: self._ask(number, config, grid, asked), timeout_s)


def evaluated_event(
    round_number: int, scores: MetricRecord, wall_s: float, evaluation_s: float
) -> monitor_pb2.ModelEvaluated:
    """The event with the scores of a model."""
    numbers = {k: float(v) for k, v in scores.items() if isinstance(v, int | float)}
    return monitor_pb2.ModelEvaluated(round=round_number, metrics=numbers, wall_s=wall_s, evaluation_s=evaluation_s)
