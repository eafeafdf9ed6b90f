"""Lets the strategies of Flower's own ServerApp drive the worker. They know nothing of NeuroFed's tasks."""

from __future__ import annotations

from flwr.app import Context, Message, MetricRecord
from flwr.clientapp.typing import ClientAppCallable

from neurofed import flower, metrics
from neurofed.errors import ConfigError
from neurofed.transport.record_names import ARRAYS, EVALUATE, METRICS
from worker.handlers.messages import read_inputs, read_update, replace_inputs
from worker.handlers.trainers import Trainers
from worker.mods.codec import has_codec
from worker.task import (
    OMITS_STEP,
    TaskConfig,
    assigns_partition,
    complete_flower_evaluation,
)
from worker.trainer import Arrays, Trainer
from worker.training.module_names import ModuleState


def adapt_plain_flower(trainers: Trainers, message: Message, context: Context, call_next: ClientAppCallable) -> Message:
    """Translate a task and its reply. A task of our own aggregator, which assigns the partitions, passes unchanged."""
    if any(map(assigns_partition, flower.config_records(message.content).values())):
        return call_next(message, context)
    sent, _, config = read_inputs(message)
    is_evaluation = message.metadata.message_type == EVALUATE
    if is_evaluation:
        config = complete_flower_evaluation(config)
    TaskConfig.parse(config, context.node_config)  # a wrong setting is refused before a trainer is built
    trainer = trainers.get(config, context)
    model = sent
    if not has_codec(config):
        model = _fit_to_network(sent, trainer)
        config = {**config, OMITS_STEP: True}

    reply = call_next(replace_inputs(message, model, config), context)

    if is_evaluation:
        return _omit_lists(reply)
    if not has_codec(config) and (update := read_update(reply)):
        trained, values = update
        module_state = ModuleState.find(sent, trainer.task)
        reply.content[ARRAYS] = flower.copy_to_record(module_state.to_module(trained) if module_state else trained)
        reply.content[METRICS] = MetricRecord(metrics.complete_for_flower(values))
    return reply


def _omit_lists(reply: Message) -> Message:
    """Flower's strategies would average lists of counts."""
    for name, table in flower.metric_records(reply.content).items():
        reply.content[name] = MetricRecord({key: value for key, value in table.items() if not isinstance(value, list)})
    return reply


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
