"""Answers a step of a head refit with the worker's feature statistics. `worker.mods.masking` masks them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flwr.app import Context, Message, MetricRecord, RecordDict

from neurofed import flower
from neurofed.transport.record_names import (
    METRICS,
    POLL_STEP,
    SUMS,
)
from neurofed.transport.tensors import Array
from worker.handlers.messages import read_config
from worker.handlers.trainers import Trainers
from worker.privacy.disclosure import (
    disclose_progress,
    disclose_training,
    trusts_aggregator,
)
from worker.sums.summed_examples import SumsSelection
from worker.task import (
    RoundState,
    TaskConfig,
)
from worker.trainer import ProgressCallback
from worker.training.backbone_cost import compute_refit_cost, compute_sums_cost
from workloads.training.constants import load_base, load_constants


def add_up(trainers: Trainers, report: ProgressCallback, message: Message, context: Context) -> Message:
    """The sums of the task's step, and their cost."""
    sums, cost = _compute_sums(message, read_config(message), context, trainers, report)
    return Message(
        RecordDict({SUMS: flower.to_record({SUMS: sums}), METRICS: MetricRecord(dict(cost))}), reply_to=message
    )


def _compute_sums(
    message: Message, config: Mapping[str, Any], context: Context, trainers: Trainers, report: ProgressCallback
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
            return selection.answer_poll(replays=trainer.run.replay > 0), {}
        trainer.use_own_data(selection.select())

    def on_progress(done: int, total: int, _metrics: Mapping[str, float]) -> None:
        report(*disclose_progress(trainer.run, done, total), {})

    tensors = {**load_base(config), **load_constants(config)}
    sums = trainer.compute_sums(
        tensors, step, task.partition, task.partitions, on_progress, only_trained_part=task.sums_only_trained_part
    )
    if task.asks_for_refit_cost:
        return sums, disclose_training(trainer.run, compute_refit_cost(trainer, task, state, own_data, tensors))
    return sums, disclose_training(trainer.run, compute_sums_cost(trainer, task, own_data))
