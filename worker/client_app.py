"""The worker's Flower ClientApp. It answers `train` with the trained model and its metrics, and `evaluate` with scores.

The app runs in NeuroFed's own worker, which keeps the trainer between rounds, and on Flower's own runtimes.
"""

from __future__ import annotations

import dataclasses
import functools
import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Any

import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, Context, Message, MetricRecord, RecordDict, UserConfig
from flwr.clientapp import ClientApp
from torch import nn
from torch.optim import Optimizer

from neurofed import codecs, flower, metrics
from neurofed.codecs import Context as Encoding
from neurofed.codecs.base import Model, digest
from neurofed.errors import ConfigError, DataError, PrivateError
from neurofed.flower import LOCAL_RUN_NUMBER
from neurofed.options import spec
from neurofed.options.compatibility import is_masked
from neurofed.scoring.scores import Evaluation
from neurofed.transport.buffers import Rope
from neurofed.transport.record_names import (
    ARRAYS,
    CANDIDATE,
    CHANGE,
    CONTROL,
    EVALUATE,
    FROZEN_PIECE,
    HAND_OUT,
    IN_USE,
    LACKS,
    METRICS,
    NUMBERS,
    POLL_STEP,
    SUMS,
    UPDATE,
)
from neurofed.transport.tensors import Array
from neurofed.v1 import records_pb2
from neurofed.v1.control_pb2 import RunSpec
from worker.backbone_cost import add_backbone_cost, add_last_sums_cost, compute_refit_cost, compute_sums_cost
from worker.burst_scores import find_first_rounds, find_new_labels, score_groups, score_new_labels
from worker.comparison import pair_scores
from worker.continual.replay import ReplayMemory
from worker.disclosure import (
    CLASS_COUNTS,
    TRUSTS_AGGREGATOR,
    disclose_progress,
    disclose_scores,
    disclose_training,
    require_masked_sums,
    trusts_aggregator,
)
from worker.frozen_files_app import open_store, receive_piece
from worker.gradient_correction import ScaffoldCorrection, add_proximal_term
from worker.jobs import RunningTask
from worker.measured_step import is_described
from worker.module_names import ModuleState
from worker.own_data import FOLDER_PREFIX, OwnFolder, compute_data_metrics, hide_private_errors
from worker.privacy.app import PrivateTasks
from worker.privacy.budget import BUDGET, allow_plain_task
from worker.secagg_app import add_secagg_queries, mask_update, mask_vector, restore_worker
from worker.summed_examples import SumsSelection, store_obstacle
from worker.task import (
    RoundState,
    TaskConfig,
    assigns_partition,
    complete_flower_evaluation,
    is_private_hand_out,
    uses_private_data,
)
from worker.trainer import Arrays, LocalOptions, LocalResult, ProgressCallback, ReceivedModel, Trainer, run_key
from worker.update_codec import DownloadDecoder, UpdateEncoder, estimate_activity
from workloads import registry
from workloads.own_data import DecodeCache, OwnData
from workloads.pretrained import frozen
from workloads.pretrained.progress import FeatureCallback, watch_features
from workloads.training.constants import load_base, load_constants, omit_tensors

ModelCallback = Callable[[ReceivedModel], object]
_Config = Mapping[str, Any]


def ignore_model(_model: ReceivedModel) -> None:
    """For workers that only train."""


def build_app(
    report: ProgressCallback = lambda _done, _steps, _metrics: None,
    chip_name: str = spec.DEFAULT_CHIP,
    on_model: ModelCallback = ignore_model,
    report_features: FeatureCallback = lambda _position: None,
) -> ClientApp:
    """Create the ClientApp.

    Args:
        report: called after each training step.
        chip_name: the chip to emulate if the run does not name one.
        on_model: called with each global model, before the work on it.
        report_features: called while a task computes features.
    """
    app = ClientApp()
    trainers = _TrainerCache(chip_name)
    add_secagg_queries(app)
    app.query(FROZEN_PIECE)(receive_piece)

    @contextmanager
    def working_on(message: Message) -> Iterator[None]:
        def on_features(position: tuple[int, int] | None) -> None:
            (config,) = flower.config_records(message.content).values()
            report_features(position and disclose_progress(spec.from_run_config(config), *position))

        with _hide_errors_if_private(message), watch_features(on_features):
            yield

    private_tasks = PrivateTasks(trainers.get, working_on)
    private_tasks.add_to(app)

    def allow_exact_reply(message: Message, context: Context) -> None:
        """Every task that can read examples without noise must pass here. A hand-out reads none."""
        for config in flower.config_records(message.content).values():
            if not (message.metadata.message_type == EVALUATE and is_private_hand_out(config)):
                allow_plain_task(config, context.node_config)
                private_tasks.forget()

    @app.train()
    def train(message: Message, context: Context) -> Message:
        allow_exact_reply(message, context)
        with working_on(message):
            return _train(message, context, trainers, on_model, report)

    @app.evaluate()
    def evaluate(message: Message, context: Context) -> Message:
        allow_exact_reply(message, context)
        with working_on(message):
            return _evaluate(message, context, trainers, on_model)

    @app.query(SUMS)
    def add_up(message: Message, context: Context) -> Message:
        allow_exact_reply(message, context)
        (config,) = flower.config_records(message.content).values()
        require_masked_sums(
            restore_worker(context, config).threshold, config, trusts=trusts_aggregator(context.node_config)
        )
        with working_on(message):
            sums, cost = _compute_sums(message, config, context, trainers, report)
        return Message(RecordDict(mask_vector(context, config, sums.view(np.uint64), cost)), reply_to=message)

    return app


def _compute_sums(
    message: Message, config: _Config, context: Context, trainers: _TrainerCache, report: ProgressCallback
) -> tuple[Array, dict[str, float]]:
    """A step's sums, and the metrics that go with them."""
    task = TaskConfig.parse(config, context.node_config)
    trainer = trainers.get(config, context)
    own_data = None
    step = task.sums_step
    state = RoundState(context, message, task)
    if task.data:
        own_data = trainers.use_own_data(trainer, task, context, state, task.round_number)
        if own_data.only_chooses:  # a confidence that is calibrated on known people would be too high for others
            own_data.test = []
            trainer.use_own_data(own_data)
    method = trainer.task.sums()
    if own_data and method and (method.in_bursts or not method.before_training):
        trusts = trusts_aggregator(context.node_config)
        selection = SumsSelection(
            own_data,
            state.store,
            state.run_id,
            task.data,
            task.round_number,
            trusts=trusts,
            has_round_zero=method.before_training,
        )
        if step == POLL_STEP:
            return selection.answer_poll(replays=trainer.run.replay > 0, tells_waiting=task.polls_waiting_examples), {}
        trainer.use_own_data(selection.select())

    def on_progress(done: int, total: int, _metrics: Mapping[str, float]) -> None:
        report(*disclose_progress(trainer.run, done, total), {})

    tensors = {**load_base(config), **load_constants(config)}
    sums = trainer.compute_sums(
        tensors, step, task.partition, task.partitions, on_progress, only_trained_part=task.sums_only_trained_part
    )
    if task.separates_refit_cost:
        return sums, disclose_training(trainer.run, compute_refit_cost(trainer, task, state, own_data, tensors))
    return sums, disclose_training(trainer.run, compute_sums_cost(trainer, task, own_data))


def _evaluate(message: Message, context: Context, trainers: _TrainerCache, on_model: ModelCallback) -> Message:
    received, _, config = _read_inputs(message)
    task = TaskConfig.parse(config, context.node_config)
    trainer = trainers.get(config, context)
    state = RoundState(context, message, task)
    received = _fit_to_network(received, trainer) if _is_plain_flower(message, config) else received
    purpose = task.purpose
    if purpose:
        arrays = _complete_model(received, task, trainer.build_initial_shared)
    else:
        arrays = _ModelExchange(state, task).decode_model(received, trainer.build_initial_shared)
    if arrays is None:
        return _reply_lacks_model(message, task)
    arrays = {**load_constants(config), **arrays}
    personal = state.load(_PERSONAL) if trainer.initial_personal else {}
    if purpose != CANDIDATE:
        _pass_on_model(on_model, state, task, trainer, arrays, personal)
    if purpose == HAND_OUT:
        return Message(RecordDict({METRICS: MetricRecord({metrics.NUM_EXAMPLES: 0})}), reply_to=message)
    paired = {}
    if task.data:
        own_data = trainers.use_own_data(trainer, task, context, state, task.evaluated_round)
        held_out = 0 if own_data.only_chooses and task.compared_model is None else len(own_data.test)
        scores = trainer.evaluate(arrays, personal) if held_out else Evaluation({})
        if task.compared_model is not None and scores:
            paired = pair_scores(trainer.run, own_data, scores, task.compared_model, state)
            scores.update({metrics.KNOWN_GROUPS: 1.0} if own_data.only_chooses else {})
        if task.burst_round is not None and not is_masked(trainer.run):  # the groups' sizes would be revealed
            evaluate = partial(trainer.evaluate, arrays, personal)
            burst_round = task.burst_round
            round_number = task.evaluated_round
            ages = burst_round - find_first_rounds(own_data, state, task.data, round_number)
            scores.update(score_groups(trainer, own_data, ages, scores, evaluate))
            labels = find_new_labels(own_data, state, task.data, round_number)
            # Under --privacy, nothing about training examples may leave the worker in the clear
            if purpose == IN_USE and round_number == burst_round and trainer.run.privacy in ("", "none"):
                scores.update(score_new_labels(trainer, own_data, labels, evaluate))
    else:  # only Flower's strategies ask for this
        with trainer.task.use_test_partition(task.partition, task.partitions) as held_out:
            scores = trainer.evaluate(arrays, personal) if held_out else Evaluation({})
    confusion = scores.scores.confusion if scores.scores else None
    fits = confusion is not None and trainer.task.classes in ((), confusion.classes)  # a network can have more outputs
    by_class = fits and context.node_config.get(CLASS_COUNTS) is True
    table = disclose_scores(trainer.run, scores, held_out, by_class=by_class)
    if _is_from_flower(message):  # its strategies would average lists of counts
        table = {name: value for name, value in table.items() if not isinstance(value, list)}
    return Message(RecordDict({METRICS: MetricRecord({**table, **paired})}), reply_to=message)


def _train(
    message: Message,
    context: Context,
    trainers: _TrainerCache,
    on_model: ModelCallback,
    report: ProgressCallback,
) -> Message:
    received, control, config = _read_inputs(message)
    task = TaskConfig.parse(config, context.node_config)
    trainer = trainers.get(config, context)
    run = trainer.run
    state = RoundState(context, message, task)
    sent = received
    received = _fit_to_network(sent, trainer) if _is_plain_flower(message, config) else sent
    scaffold = None if control is None else ScaffoldCorrection(control, state.load(CONTROL))
    personal = state.load(_PERSONAL) if trainer.initial_personal else {}
    exchange = _ModelExchange(state, task)
    arrays = exchange.decode_model(received, trainer.build_initial_shared)
    if arrays is None:
        return _reply_lacks_model(message, task)
    own_data = trainers.use_own_data(trainer, task, context, state, task.round_number) if task.data else None
    if own_data is not None and not own_data.train:
        raise PrivateError("this worker has no training examples of the run's classes")
    constants = load_constants(config)
    _pass_on_model(on_model, state, task, trainer, {**constants, **arrays}, personal)

    def on_step(done: int, steps: int, task_metrics: Mapping[str, float]) -> None:
        report(done, steps, disclose_training(run, task_metrics))

    replay = _create_replay_memory(run, state, task)
    describes_step = is_described(task.round_number, run.rounds) and not _is_plain_flower(message, config)
    options = LocalOptions(task.work, personal, replay, describes_step=describes_step)
    model = {**constants, **arrays}
    prepare = partial(_prepare_optimizer, task, scaffold)
    result = trainer.train(model, task.partition, task.partitions, task.round_number, on_step, prepare, options)
    result = dataclasses.replace(result, arrays=omit_tensors(result.arrays, constants))
    add_backbone_cost(result.metrics, trainer, task, state, own_data)
    if not _is_plain_flower(message, config):  # Flower's strategies ask for no sums
        add_last_sums_cost(result.metrics, trainer, task)
    if replay:
        state.save(_REPLAY, replay.arrays)
    if own_data is not None:
        result.metrics.update(compute_data_metrics(own_data, state.store.folder))
    records: dict[str, ArrayRecord | MetricRecord | ConfigRecord]
    if task.masks_update:
        weight = 1 if run.equal_weights else int(result.metrics[metrics.NUM_EXAMPLES])
        records = mask_update(context, config, result.arrays, weight, disclose_training(run, result.metrics))
    elif _is_plain_flower(message, config):
        records = _reply_to_flower(result, sent, trainer)
    else:
        records = exchange.encode_update(result, arrays)
    if scaffold:
        change, own_control = scaffold.result()
        state.save(CONTROL, own_control)
        records[CONTROL] = flower.to_record(change)
    if result.personal:
        state.save(_PERSONAL, result.personal)
    return Message(RecordDict(records), reply_to=message)


def _prepare_optimizer(
    task: TaskConfig, scaffold: ScaffoldCorrection | None, network: nn.Module, optimizer: Optimizer
) -> None:
    if scaffold:
        scaffold.attach(network, optimizer)
    add_proximal_term(optimizer, task.mu)
    if task.lr is not None:
        _set_learning_rate(optimizer, task.lr)


def _reply_to_flower(
    result: LocalResult, sent: Arrays, trainer: Trainer
) -> dict[str, ArrayRecord | MetricRecord | ConfigRecord]:
    """The records for Flower's own ServerApp. The trained model has the names that it has sent."""
    module_state = ModuleState.find(sent, trainer.task)
    trained = module_state.to_module(result.arrays) if module_state else result.arrays
    return {ARRAYS: flower.copy_to_record(trained), METRICS: MetricRecord(metrics.complete_for_flower(result.metrics))}


def _set_learning_rate(optimizer: Optimizer, lr: float) -> None:
    """The first group of parameters gets `lr`. The others keep their ratios to it."""
    first = optimizer.param_groups[0]["lr"]
    for group in optimizer.param_groups:
        group["lr"] = lr * (group["lr"] / first if first else 1.0)


def _create_replay_memory(run: RunSpec, state: RoundState, task: TaskConfig) -> ReplayMemory | None:
    if not run.replay:
        return None
    key = (run.seed, task.partition, task.round_number)
    return ReplayMemory(run.replay, state.load(_REPLAY), key, replays=task.round_number > run.warm_up)


def _pass_on_model(
    on_model: ModelCallback, state: RoundState, task: TaskConfig, trainer: Trainer, arrays: Arrays, personal: Model
) -> None:
    """Pass the model of a task on for predictions, unless this worker has not trained its personal parts yet."""
    if personal or not trainer.initial_personal:
        on_model(ReceivedModel(state.run_id, task.model_round, task.record, trainer, {**arrays, **personal}))


def _hide_errors_if_private(message: Message) -> AbstractContextManager[None]:
    """Context manager that hides the text of errors if the task uses private data."""
    private = any(map(uses_private_data, flower.config_records(message.content).values()))
    return hide_private_errors() if private else nullcontext()


class _TrainerCache:
    """Keeps the trainers (one for each chip) and the decoded private data of a run between its rounds.

    Args:
        chip_name: the chip to emulate if the run does not name one.
    """

    def __init__(self, chip_name: str) -> None:
        self._chip_name = chip_name
        self._trainers: dict[tuple[str, str], Trainer] = {}
        self._folders: dict[tuple[str, str], OwnFolder] = {}
        self._decode_cache = DecodeCache()  # one cache for all folders: a simulation can have hundreds of them

    def get(self, config: _Config, context: Context) -> Trainer:
        """The trainer for a task. The first task of a run deletes the trainers and the data of the previous run."""
        key = run_key(config), str(context.node_config.get("chip", self._chip_name))
        open_store(context)
        if key not in self._trainers:
            frozen.list_digests(registry.resolve_settings(spec.from_run_config(config)))  # no task may name a path
            if all(run != key[0] for run, _ in self._trainers):
                self._trainers.clear()
                self._folders.clear()
                self._decode_cache = DecodeCache()
            self._trainers[key] = Trainer(config, key[1])
        return self._trainers[key]

    def use_own_data(
        self, trainer: Trainer, task: TaskConfig, context: Context, state: RoundState, round_number: int
    ) -> OwnData:
        """Let `trainer` use the run's private data, with the files that existed when the round first began."""
        name = task.data
        node = context.node_config
        key = name, str(node.get(f"{FOLDER_PREFIX}{name}"))
        if key not in self._folders:
            self._folders[key] = OwnFolder(name, node, self._decode_cache)
        initial = task.initial_model
        own_data = self._folders[key].load_round(
            trainer.layout,
            state.store,
            state.run_id,
            round_number,
            initial,
            holds_out=task.holds_out,
            needs_score=task.needs_score,
            rules=task.reading_rules,
        )
        trainer.use_own_data(own_data)
        if task.sums_obstacle is not None:
            store_obstacle(state.store, state.run_id, name, round_number, task.sums_obstacle)
        return own_data


def _complete_model(received: Arrays, task: TaskConfig, build_initial: Callable[[], Arrays]) -> Arrays | None:
    """Add the tensors that a task leaves out (`server.rounds.model_bases`). None if this worker's differ from them."""
    if task.completed_digest is None:
        return received
    base = load_base(task.record) or build_initial()
    model = {**omit_tensors(base, load_constants(task.record)), **received}
    return model if digest(model) == task.completed_digest else None


def _reply_lacks_model(message: Message, task: TaskConfig) -> Message:
    """The reply of a worker that received a change of a model, but does not have this model."""
    # The content is the round's number, so that the bytes differ between rounds
    lacks = {LACKS: np.frombuffer(task.round_number.to_bytes(8, "little"), np.uint8)}
    return Message(RecordDict({LACKS: flower.to_record(lacks)}), reply_to=message)


_PERSONAL, _REPLAY = "personal", "replay"
"""Names under which the worker stores the personal parts of its model, and its replay memory."""


class _ModelExchange:
    """Decodes the received model and encodes the update, with the codecs of the run.

    Args:
        state: stores the last model, and the part of the updates that was not sent.
        task: the task's settings.
    """

    def __init__(self, state: RoundState, task: TaskConfig) -> None:
        self._codecs, self._seed = _choose_codecs_and_seed(run_key(task.record))
        self._state = state
        self._round_number = task.round_number
        self._partition = task.partition
        self._task = task
        self._digest = task.model_digest
        self._constants = load_constants(task.record)

    def decode_model(self, received: Arrays, initial: Callable[[], Arrays]) -> Arrays | None:
        """The model to train. None if only a change was received, and the worker does not have its model."""
        if self._codecs.down is None:
            return received
        decoder = DownloadDecoder(
            self._codecs.down, self._state.with_all_rounds(), lambda: omit_tensors(initial(), self._constants)
        )
        if self._digest is None:
            model = _complete_model(received, self._task, initial)
            if model is not None:
                decoder.save(model)
            return model
        if list(received) != [CHANGE]:
            raise DataError(f"the task has {len(received)} tensors instead of an encoded {CHANGE!r}")
        return decoder.decode(received[CHANGE], self._round_number, self._digest)

    def encode_update(self, result: LocalResult, base: Arrays) -> dict[str, ArrayRecord | MetricRecord | ConfigRecord]:
        """The records of the reply: the trained model, encoded, and its metrics."""
        if self._codecs.plain:
            return {ARRAYS: flower.to_record(result.arrays), METRICS: MetricRecord(dict(result.metrics))}
        encoder = UpdateEncoder(self._codecs.up, self._codecs.feedback, self._state)
        key = (self._seed, self._round_number, self._partition)
        encoding = Encoding(key, estimate_activity(result.metrics, base), turn=self._round_number + self._partition)
        update = encoder.encode(result.arrays, base, self._round_number, encoding)
        return {UPDATE: flower.to_record({UPDATE: update}), NUMBERS: flower.pack_metrics(result.metrics)}


@functools.lru_cache(maxsize=4)
def _choose_codecs_and_seed(key: str) -> tuple[codecs.Codecs, int]:
    """The codecs and the seed of a run. Cached, because a simulation has thousands of clients."""
    run = spec.from_run_config(json.loads(key))
    return codecs.choose(run.codec, spec.settings_of(run, "codec"), run.workers), run.seed


def _read_inputs(message: Message) -> tuple[dict[str, Any], dict[str, Any] | None, Mapping[str, Any]]:
    """Read a message: the model, SCAFFOLD's control (None for other rules), and the configuration."""
    arrays = flower.array_records(message.content)
    configs = list(flower.config_records(message.content).values())
    control = arrays.pop(CONTROL, None)
    if len(arrays) != 1 or len(configs) != 1:
        raise DataError(f"the task has {len(arrays)} array and {len(configs)} configuration records, not one each")
    (model,) = arrays.values()
    config: Mapping[str, Any] = configs[0]
    if _is_from_flower(message) and message.metadata.message_type == EVALUATE:
        config = complete_flower_evaluation(config)
    return flower.to_numpy(model), None if control is None else flower.to_numpy(control), config


def _fit_to_network(received: Arrays, trainer: Trainer) -> Arrays:
    """A model in the network's names and types. Flower's strategies turn whole numbers and float32 into float64.

    Raises:
        ConfigError: if it is a model of another network.
    """
    if module_state := ModuleState.find(received, trainer.task):
        received = module_state.to_network()
    initial = trainer.build_initial_shared()
    run = trainer.run
    if differing := sorted((initial.keys() ^ received.keys()) - trainer.initial_personal.keys()):
        raise ConfigError(
            f"the model is not that of the workload {run.workload!r}, preset {run.preset!r}: only one has the tensor "
            f"{differing[0]!r}; name both in train_config and in evaluate_config, and send that model"
        )
    return {name: received[name].astype(like.dtype, copy=False) for name, like in initial.items()}


def _is_plain_flower(message: Message, config: _Config) -> bool:
    """Whether a task is from Flower's own ServerApp, and no codec encodes its model or its update."""
    chosen, _ = _choose_codecs_and_seed(run_key(config))
    return _is_from_flower(message) and chosen.plain and chosen.down is None


def _is_from_flower(message: Message) -> bool:
    """Whether one of Flower's strategies has sent a task in Flower's own ServerApp. Ours assigns the partitions."""
    return not any(map(assigns_partition, flower.config_records(message.content).values()))


def create_executor(
    chip_name: str,
    state_dir: Path,
    rest: Callable[[Callable[[], bool]], None] = lambda _wanted: None,
    data: Mapping[str, Path] = MappingProxyType({}),
    on_model: ModelCallback = ignore_model,
    *,
    class_counts: bool = False,
    privacy_budget: float | None = None,
    trust_aggregator: bool = False,
) -> Callable[[RunningTask], tuple[records_pb2.Content, Rope]]:
    """Create the function that does a worker's tasks.

    It calls the ClientApp in this process, one task at a time, and keeps the app between rounds.

    Args:
        chip_name: the chip to emulate if the run does not name one.
        state_dir: folder of the `worker.state.StateStore`. The app gets it in the node's configuration.
        rest: called between training steps and between batches of features; it may wait. Its argument is a function
            that returns False after the task was withdrawn.
        data: folders with private data, by the name of the data.
        on_model: called with each global model, before the work on it.
        class_counts: whether the aggregator gets the confusion matrix of the held-out examples.
        privacy_budget: the most epsilon that all runs together may spend on each data set; None for no limit.
        trust_aggregator: whether sums need no least number of workers or of changed examples.
    """
    current: list[RunningTask] = []
    node_state = RecordDict()  # has the secrets of secure aggregation between its messages

    def report(done: int, steps: int, task_metrics: Mapping[str, float]) -> None:
        running = current[0]
        running.report(done, steps, task_metrics)
        rest(lambda: not running.cancelled)

    def report_features(position: tuple[int, int] | None) -> None:
        running = current[0]
        running.report_features(position)
        rest(lambda: not running.cancelled)

    app = build_app(report, chip_name, on_model, report_features)
    folders = {f"{FOLDER_PREFIX}{name}": str(folder) for name, folder in data.items()}

    def execute(running: RunningTask) -> tuple[records_pb2.Content, Rope]:
        current[:] = [running]
        try:
            node_config: UserConfig = {"state-dir": str(state_dir), "run-id": running.task.run_id, **folders}
            node_config[CLASS_COUNTS] = class_counts
            node_config[TRUSTS_AGGREGATOR] = trust_aggregator
            if privacy_budget is not None:
                node_config[BUDGET] = privacy_budget
            context = Context(LOCAL_RUN_NUMBER, running.node_id, node_config, node_state, {})
            return flower.records_to_content(app(_create_message(running), context).content)
        finally:
            current.clear()  # else the received model stays in memory until the next task

    return execute


def _create_message(running: RunningTask) -> Message:
    task = running.task
    flower.set_identity(LOCAL_RUN_NUMBER, running.node_id)
    return flower.task_message(
        flower.content_to_records(task.content, running.blob),
        task_id=task.task_id,
        run_number=LOCAL_RUN_NUMBER,
        node_id=running.node_id,
        kind=task.kind,
        group=str(task.round),
    )


app = build_app()
