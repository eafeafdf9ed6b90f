"""Answers `train` with the trained model and its metrics."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from flwr.app import Context, Message, MetricRecord, RecordDict
from torch import nn
from torch.optim import Optimizer

from neurofed import codecs, flower, metrics
from neurofed.errors import PrivateError
from neurofed.options import spec
from neurofed.transport.record_names import (
    ARRAYS,
    CONTROL,
    METRICS,
)
from neurofed.v1.control_pb2 import RunSpec
from worker.continual.replay import ReplayMemory
from worker.data.own_data import compute_data_metrics
from worker.handlers.messages import read_inputs
from worker.handlers.trainers import PERSONAL, ModelCallback, Trainers, pass_on_model
from worker.privacy.disclosure import (
    disclose_training,
)
from worker.task import (
    RoundState,
    TaskConfig,
)
from worker.trainer import LocalOptions, ProgressCallback, Trainer
from worker.training.backbone_cost import add_backbone_cost
from worker.training.gradient_correction import ScaffoldCorrection, add_proximal_term
from worker.training.measured_step import is_described
from worker.training.missing_state import lacks_state
from worker.training.update_codec import UPDATE_STATE
from workloads.rules import ChecksReplay
from workloads.training.constants import load_constants, omit_tensors

_REPLAY = "replay"
"""The name under which the worker stores its replay memory."""
_USER_STATE = "user-state"
"""Likewise, the state of a user's `train`."""


def train(
    trainers: Trainers, on_model: ModelCallback, report: ProgressCallback, message: Message, context: Context
) -> Message:
    """Train the task's model on the worker's `CoreGroup`."""
    arrays, control, config = read_inputs(message)
    task = TaskConfig.parse(config, context.node_config)
    trainer = trainers.get(config, context)
    run = trainer.run
    state = RoundState(context, message, task)
    scaffold = None if control is None else ScaffoldCorrection(control, state.load(CONTROL))
    personal = state.load(PERSONAL) if trainer.initial_personal else {}
    own_data = trainers.use_own_data(trainer, task, context, state, task.round_number) if task.data else None
    if own_data is not None and not own_data.train:
        raise PrivateError("this worker has no training examples of the run's classes")
    if own_data is not None and run.replay and isinstance(trainer.task, ChecksReplay):
        trainer.task.check_replay()
    constants = load_constants(config)
    model = {**constants, **arrays}
    pass_on_model(on_model, state, task, trainer, model, personal)

    def on_step(done: int, steps: int, task_metrics: Mapping[str, float]) -> None:
        report(done, steps, disclose_training(run, task_metrics))

    replay = _create_replay_memory(run, state, task)
    describes_step = is_described(task.round_number, run.rounds) and task.wants_step_description
    user_state = state.load(_USER_STATE) if trainer.keeps_state else {}
    options = LocalOptions(
        task.work,
        personal,
        replay,
        describes_step=describes_step,
        state=user_state,
        planned_workers=task.planned_workers,
    )
    prepare = partial(_prepare_optimizer, task, scaffold)
    result = trainer.train(model, task.partition, task.partitions, task.round_number, on_step, prepare, options)

    if lacks_state(state, task, _list_saved_states(trainer, has_control=scaffold is not None)):
        result.metrics[metrics.MISSING_STATES] = 1
    add_backbone_cost(result.metrics, trainer, task, state, own_data)
    if own_data is not None:
        result.metrics.update(compute_data_metrics(own_data, state.store.folder))
    trained = flower.to_record(omit_tensors(result.arrays, constants))
    records = RecordDict({ARRAYS: trained, METRICS: MetricRecord(dict(result.metrics))})
    if replay:
        state.save(_REPLAY, replay.arrays)
    if scaffold:
        change, own_control = scaffold.result()
        state.save(CONTROL, own_control)
        records[CONTROL] = flower.to_record(change)
    if trainer.keeps_state:
        state.save(_USER_STATE, result.state or {})
    if result.personal:
        state.save(PERSONAL, result.personal)
    return Message(records, reply_to=message)


def _list_saved_states(trainer: Trainer, *, has_control: bool) -> list[str]:
    """The states that each training task of the run saves."""
    run = trainer.run
    chosen = codecs.choose(run.codec, spec.settings_of(run, "codec"), run.workers)
    is_saved = {
        CONTROL: has_control,
        PERSONAL: bool(trainer.initial_personal),
        UPDATE_STATE: not chosen.plain and bool(chosen.feedback),
        _REPLAY: bool(run.replay),
        _USER_STATE: trainer.keeps_state,
    }
    return [name for name in is_saved if is_saved[name]]


def _prepare_optimizer(
    task: TaskConfig, scaffold: ScaffoldCorrection | None, network: nn.Module, optimizer: Optimizer
) -> None:
    if scaffold:
        scaffold.attach(network, optimizer)
    add_proximal_term(optimizer, task.mu)
    if task.lr is not None:
        _set_learning_rate(optimizer, task.lr)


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
