"""One of Flower's strategies in the round loop.

The strategy's messages choose the clients, and what their tasks have besides the run's configuration. It gets the
replies decoded, and under the module's names. So codecs, events and checkpoints are those of any run.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any, NoReturn

import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, Message, MessageType, MetricRecord, RecordDict
from flwr.proto.node_pb2 import NodeInfo
from flwr.serverapp import Grid
from flwr.serverapp.strategy import Strategy

from neurofed import flower, metrics
from neurofed.errors import ConfigError, RunFailedError
from neurofed.scoring.scores import Evaluation
from neurofed.transport.record_names import ARRAYS, CONFIG, LEARNING_RATE, MAY_OMIT, METRICS, PROXIMAL_MU
from neurofed.v1.monitor_pb2 import RunNoted
from server.aggregation.base import Array, Model, Rule
from server.rounds.collection import RoundResult
from server.rounds.evaluation import combine_scores
from server.rounds.grid import BaseGrid
from server.rounds.strategy import RuleStrategy
from server.strategy_objects.all_updates import AllUpdates
from server.strategy_objects.names import ModuleNames
from server.strategy_objects.parts import StrategyParts
from server.strategy_objects.randomness import StrategyRandomness
from workloads.task.round import find_client
from workloads.traits import describe_settings

_CLIENT = "partition-id"
"""The metric of each reply that has the client's index."""
_CLIPPING_NORM = "clipping_norm"
"""In a message of Flower's wrappers for privacy: the largest norm of the client's update."""
_NORM_BIT = "norm_bit"
"""In the reply: 1 if the update was clipped."""
_CONFIGURE_TRAIN, _AGGREGATE_TRAIN, _CONFIGURE_EVALUATE, _AGGREGATE_EVALUATE = range(4)
"""Each call of a round has its own random numbers."""


def require_clients(strategy: Strategy, available: int) -> None:
    """Raise `ConfigError` if the strategy would wait for more clients than a run plans."""
    for kind in (MessageType.TRAIN, MessageType.EVALUATE):
        wanted, waits = _find_minimum(strategy, kind)
        if wanted > available:
            raise ConfigError(f"strategy: {waits}, but the run has {available}: lower it")


def _find_minimum(strategy: Strategy, kind: str) -> tuple[int, str]:
    """How many clients the strategy waits for before training or evaluation, and a clause that says so."""
    minima = [
        (wanted, f"{type(part).__name__} waits for {name}={wanted} clients")
        for part in _unwrap(strategy)
        if getattr(part, f"fraction_{kind}", None) != 0  # it then sends nothing, and does not wait
        for name in ("min_available_nodes", f"min_{kind}_nodes")
        if (wanted := getattr(part, name, 0))
    ]
    return max(minima, default=(0, ""))


class FlowerStrategy(RuleStrategy):
    """Lets a strategy of `flwr.serverapp.strategy` choose the clients, aggregate, and evaluate."""

    def __init__(self, strategy: Strategy, parts: StrategyParts) -> None:
        rule = Rule(parts.run.strategy, AllUpdates, AllUpdates.add, self._aggregate, bounded=True)
        super().__init__(rule, parts.policy, parts.quarantine, parts.emit, parts.exchange)
        self._strategy, self._run, self._names = strategy, parts.run, ModuleNames(parts.task)
        self._title = type(strategy).__name__
        traits = describe_settings(parts.settings)
        self._lr = None if traits.has_own_optimizer else traits.lr
        # As in Flower, what a strategy writes into its configuration stays there for later rounds
        self._train_config = ConfigRecord({} if self._lr is None else {LEARNING_RATE: self._lr})
        self._evaluate_config = ConfigRecord()
        self._requests: dict[int, Message] = {}
        """The strategy's newest messages, by node."""
        self._requested_round = 0
        self._shown: Model = {}
        self._train_metrics: dict[str, float] = {}
        self._randomness = StrategyRandomness(_unwrap(strategy), parts)
        for text in self._list_notes():
            self._emit(RunNoted(text=text))

    def _list_notes(self) -> Iterator[str]:
        if type(self._strategy).start is not Strategy.start:
            yield f"{self._title}.start is not called, because NeuroFed runs the rounds"
        for part in _unwrap(self._strategy):
            if hasattr(part, "num_sampled_clients") and not self._run.equal_weights:
                yield (
                    f"{type(part).__name__} assumes that all clients have the same weight, so it protects a client "
                    "with more examples less: pass equal_weights=True"
                )
            for name in ("eta_l", "client_learning_rate"):
                if (assumed := getattr(part, name, self._lr)) != self._lr:
                    actual = "their own optimizer" if self._lr is None else f"lr={self._lr:g}"
                    yield f"Flower sends {name}={assumed:g} to no client: they train with {actual}"

    # -- training

    def _assign(self, grid: Grid, allowed_nodes: Container[int] | None = None) -> list[Message]:
        """The first call of a round asks the strategy. Later ones repeat tasks whose clients lacked the model."""
        round_number = self._content.round_number
        if self._requested_round != round_number:
            self._requested_round = round_number
            self._ask(MessageType.TRAIN, round_number, self._models[round_number], grid)
            if not self._requests:
                raise RunFailedError(f"{self._title} chose no client for round {round_number}: raise fraction_train")
            quorum = self._run.min_workers or min(len(self._requests) // 2 + 1, self._run.updates or self._run.workers)
            self._policy = replace(self._policy, quorum=quorum)
        nodes = [node for node in self._requests if allowed_nodes is None or node in allowed_nodes]
        return [self._apply_request(task, self._models[round_number]) for task in super()._assign(grid, set(nodes))]

    def _combine(self, round_number: int, replies: Iterable[Message]) -> RoundResult:
        self._train_metrics = {}  # a skipped round has none
        result = super()._combine(round_number, replies)
        return result._replace(means={**result.means, **self._train_metrics})

    def _aggregate(self, state: AllUpdates) -> Model:
        loss_key = getattr(list(_unwrap(self._strategy))[-1], "train_loss_key", metrics.TRAIN_LOSS)
        requests = {self._find_client(node): message.content for node, message in self._requests.items()}
        contents = {}
        for client, update in state.drain(self._find_client_of_worker):
            reported = metrics.complete_for_flower(update.metrics, loss_key) | {metrics.NUM_EXAMPLES: update.examples}
            trained = self._names.to_module(update.model)
            trained = {name: trained[name] for name in self._shown}  # Flower pairs tensors by their order
            if (norm := _read_config(requests[client]).get(_CLIPPING_NORM)) is not None:
                (sent,) = flower.array_records(requests[client]).values()
                reported[_NORM_BIT] = int(_clip_update(trained, flower.to_numpy(sent), norm))
            contents[client] = flower.copy_to_record(trained), reported
        round_number = self._content.round_number
        with self._randomness.seed_aggregation(round_number, _AGGREGATE_TRAIN):
            arrays, found = self._strategy.aggregate_train(round_number, self._create_replies(contents))
        self._train_metrics = _name_metrics(found)
        if arrays is None:
            self._emit(RunNoted(text=f"round {round_number}: {self._title} returned no model, so the old one stays"))
            return state.model
        return self._names.to_network(flower.to_numpy(arrays), state.model, f"{self._title}.aggregate_train")

    # -- evaluation

    @property
    def workers_evaluate(self) -> bool:
        """Always, because the strategy decides in each round."""
        return True

    def configure_evaluate(
        self, server_round: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid
    ) -> Iterable[Message]:
        """The tasks of the clients that the strategy chooses."""
        model = flower.to_numpy(self._policy.frozen.leave_out(server_round + 1, arrays, grid)[0])
        self._ask(MessageType.EVALUATE, server_round, model, grid)
        tasks = super().configure_evaluate(server_round, arrays, config, grid)
        return [self._apply_request(task, model) for task in tasks if task.metadata.dst_node_id in self._requests]

    def collect_scores(self, round_number: int, replies: Iterable[Message]) -> Evaluation:
        """The clients' mean scores, and what the strategy makes of them."""
        by_node = self._read_scores(round_number, replies)
        contents = {
            self._find_client(node): (None, {**scores, metrics.NUM_EXAMPLES: examples})
            for node, (examples, scores, _) in by_node.items()
        }
        with self._randomness.seed_call(round_number, _AGGREGATE_EVALUATE):
            found = self._strategy.aggregate_evaluate(round_number, self._create_replies(contents))
        means = combine_scores(by_node.values())
        return Evaluation({**means, **_name_metrics(found)}, means.scores)

    # -- the strategy's messages

    def _list_nodes(self, grid: Grid) -> list[NodeInfo]:
        """The clients that the strategy can choose from."""
        connected, partitions = self._assigner.assign_partitions(grid)
        available = {connected[name] for name in partitions}  # neither in standby nor in quarantine
        nodes = [node for node in grid.get_nodes() if node.node_id in available]
        return sorted(nodes, key=lambda node: self._find_client(node.node_id))  # real workers join in any order

    def _await_nodes(self, kind: str, round_number: int, grid: Grid) -> list[NodeInfo]:
        """Wait for the strategy's minimum of clients. Its own waiting has no time limit, and cannot be stopped."""
        wanted, waits = _find_minimum(self._strategy, kind)
        nodes, timeout_s = self._list_nodes(grid), self._run.join_timeout_s
        if len(nodes) < wanted and isinstance(grid, BaseGrid):
            self._emit(RunNoted(text=f"round {round_number}: {waits}, and has {len(nodes)}"))
            grid.await_nodes(lambda: len(self._list_nodes(grid)) >= wanted, timeout_s)
            nodes = self._list_nodes(grid)
        if len(nodes) < wanted:  # not a `NotEnoughWorkersError`, after which a run waits to be resumed
            raise RunFailedError(
                f"round {round_number}: {waits}, but only {len(nodes)} have come: lower it, or give real workers more "
                f"time than --join-timeout-s {timeout_s:g}"
            )
        return nodes

    def _ask(self, kind: str, round_number: int, model: Model, grid: Grid) -> None:
        """Get the strategy's messages for training or evaluation."""
        nodes = self._await_nodes(kind, round_number, grid)
        configure, config, call = self._strategy.configure_train, self._train_config, _CONFIGURE_TRAIN
        if kind == MessageType.EVALUATE:
            configure, config, call = self._strategy.configure_evaluate, self._evaluate_config, _CONFIGURE_EVALUATE
        self._shown = flower.to_numpy(shown := flower.copy_to_record(self._names.to_module(model)))
        with self._randomness.seed_call(round_number, call):
            messages = list(configure(round_number, shown, config, _NodeList(nodes)))
        self._requests, known = {}, {node.node_id for node in nodes}
        for message in messages:
            node, sent_kind = message.metadata.dst_node_id, message.metadata.message_type
            if node not in known or node in self._requests or sent_kind != kind:
                raise RunFailedError(
                    f"{self._title}.configure_{kind}: expected at most one message of the type {kind!r} for each node "
                    f"of the grid, got {sent_kind!r} for the node {node}"
                )
            self._requests[node] = message

    def _apply_request(self, task: Message, model: Model) -> Message:
        """Give a task the model and the configuration of the strategy's message. Nothing of them is dropped."""
        content = self._requests[task.metadata.dst_node_id].content
        source = f"{self._title}.configure_{task.metadata.message_type}"
        arrays = list(flower.array_records(content).values())
        if len(arrays) != 1 or flower.metric_records(content):
            raise RunFailedError(f"{source}: clients read one ArrayRecord and ConfigRecords, got {', '.join(content)}")
        config = flower.config_records(task.content)[CONFIG]
        if not _are_equal(sent := flower.to_numpy(arrays[0]), self._shown):
            if self._run.codec != "dense" or self._run.codec_settings:
                raise RunFailedError(f"{source} sends another model than the global one: leave out the codec")
            task.content[ARRAYS] = flower.to_record(self._names.to_network(sent, model, source))
            config.pop(MAY_OMIT, None)  # what an update leaves out is taken from the global model
        for key, value in _read_config(content).items():
            if key == "server-round" or (key, value) == (LEARNING_RATE, self._lr):  # the run's schedule holds
                continue
            if (
                key not in (LEARNING_RATE, PROXIMAL_MU, _CLIPPING_NORM)
                or task.metadata.message_type != MessageType.TRAIN
            ):
                raise RunFailedError(
                    f"{source} sends {key!r}, which no client reads: they read {LEARNING_RATE!r}, {PROXIMAL_MU!r} "
                    f"and {_CLIPPING_NORM!r} for training"
                )
            if key != _CLIPPING_NORM:  # `_aggregate` clips, after the codec
                config[key] = value
        return task

    def _create_replies(self, contents: Mapping[int, tuple[ArrayRecord | None, Mapping[str, Any]]]) -> list[Message]:
        """A reply to each of the strategy's messages, from arrays and metrics by client. The others get an error."""
        # Flower refuses replies whose metrics have different names
        common = set.intersection(*(set(reported) for _, reported in contents.values())) if contents else set()
        replies = []
        for client, request in sorted((self._find_client(node), message) for node, message in self._requests.items()):
            if client not in contents:
                replies.append(flower.reply_message(request, None, "the client has sent no result: see the run's log"))
                continue
            arrays, reported = contents[client]
            table = MetricRecord(
                {name: value for name, value in reported.items() if name in common} | {_CLIENT: client}
            )
            records = RecordDict({METRICS: table})
            if arrays is not None:
                records[next(iter(flower.array_records(request.content)))] = arrays
            replies.append(flower.reply_message(request, records))
        return replies

    def _find_client(self, node: int) -> int:
        return self._find_client_of_worker(self._assigner.worker_name(node))

    def _find_client_of_worker(self, worker: str) -> int:
        return find_client(self._assigner.partitions.by_worker[worker], self._run.workers)


class _NodeList(BaseGrid):
    """The grid that a strategy gets. It only lists the clients, because the round loop sends all messages."""

    def __init__(self, nodes: list[NodeInfo]) -> None:
        self._nodes = nodes

    def get_nodes(self) -> Iterable[NodeInfo]:
        return list(self._nodes)

    def send_and_receive(self, *_: Any, **__: Any) -> NoReturn:
        raise RunFailedError("a strategy cannot send messages itself: return them from configure_train")

    push_messages = pull_messages = send_and_receive


def _unwrap(strategy: Strategy) -> Iterator[Strategy]:
    """A strategy and those inside it, as in Flower's wrappers for differential privacy."""
    yield strategy
    if isinstance(inner := getattr(strategy, "strategy", None), Strategy):
        yield from _unwrap(inner)


def _read_config(content: RecordDict) -> dict[str, Any]:
    return {key: value for record in flower.config_records(content).values() for key, value in record.items()}


def _clip_update(trained: dict[str, Array], start: Model, max_norm: float) -> bool:
    """Shorten the change of a model in place, as Flower's clipping mods do. Returns whether it was too long."""
    changes = {name: x.astype(np.float64) - start[name] for name, x in trained.items()}
    norm = math.hypot(*(np.linalg.norm(change) for change in changes.values()))
    if norm <= max_norm:
        return False
    for name, change in changes.items():
        trained[name][...] = start[name] + change * (max_norm / norm)
    return True


def _are_equal(first: Model, second: Model) -> bool:
    return first.keys() == second.keys() and all(x.tobytes() == second[name].tobytes() for name, x in first.items())


def _name_metrics(record: MetricRecord | None) -> dict[str, float]:
    """A strategy's metrics as `strategy/NAME`, and the items of a list as `strategy/NAME/INDEX`."""
    flat: dict[str, float] = {}
    for name, value in (record or MetricRecord()).items():
        flat |= {f"{name}/{n}": item for n, item in enumerate(value)} if isinstance(value, list) else {name: value}
    hidden = _CLIENT, _NORM_BIT  # the adaptive wrappers release the share of clipped updates only with noise
    return {
        f"{metrics.STRATEGY}/{name}": float(x) for name, x in flat.items() if name not in hidden and math.isfinite(x)
    }
