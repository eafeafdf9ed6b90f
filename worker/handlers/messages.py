"""Reads and rewrites the records of a task."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any, NamedTuple

from flwr.app import ArrayRecord, ConfigRecord, Message, RecordDict

from neurofed import flower
from neurofed.errors import DataError
from neurofed.transport.record_names import (
    ARRAYS,
    CONFIG,
    CONTROL,
    METRICS,
)
from worker.trainer import Arrays


class TaskInputs(NamedTuple):
    """The model of a task, SCAFFOLD's control (None for other rules), and the configuration."""

    model: Arrays
    control: Arrays | None
    config: Mapping[str, Any]


def read_config(message: Message) -> Mapping[str, Any]:
    """The configuration of a task. Raises `DataError` unless it has exactly one."""
    configs = list(flower.config_records(message.content).values())
    if len(configs) != 1:
        raise DataError(f"the task has {len(configs)} configuration records, not one")
    return configs[0]


def read_inputs(message: Message) -> TaskInputs:
    """Read a task with a model. Raises `DataError` unless it has one model and one configuration."""
    arrays = flower.array_records(message.content)
    configs = list(flower.config_records(message.content).values())
    control = arrays.pop(CONTROL, None)
    if len(arrays) != 1 or len(configs) != 1:
        raise DataError(f"the task has {len(arrays)} array and {len(configs)} configuration records, not one each")
    (model,) = arrays.values()
    return TaskInputs(flower.to_numpy(model), None if control is None else flower.to_numpy(control), configs[0])


def replace_inputs(message: Message, model: Arrays, config: Mapping[str, Any] | None = None) -> Message:
    """The task with another model and configuration. No array is copied. A simulation still needs the original."""
    changed = copy.copy(message)
    record = ConfigRecord(dict(config or read_config(message)))
    changed.content = RecordDict({ARRAYS: flower.to_record(model), **select_control(message), CONFIG: record})
    return changed


def select_control(message: Message) -> dict[str, ArrayRecord]:
    """SCAFFOLD's record of a task or a reply, if it has one."""
    return {name: record for name, record in flower.array_records(message.content).items() if name == CONTROL}


def read_update(reply: Message) -> tuple[Arrays, dict[str, Any]] | None:
    """The trained model and the metrics of a reply. None if it has no plain model."""
    model = flower.array_records(reply.content).get(ARRAYS)
    return None if model is None else (flower.to_numpy(model), dict(flower.metric_records(reply.content)[METRICS]))
