"""Compares the classes that a worker's Datasets name with those of other sites, if the run only counts its classes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flwr.app import ConfigRecord, Context, Message, RecordDict

from neurofed.errors import DataError, PrivateError
from neurofed.options import spec
from neurofed.transport.record_names import CLASS_DIGEST, CLASS_LISTS, WITHHELD
from worker.data.own_data import OwnFolder
from worker.handlers.messages import read_config
from worker.privacy.disclosure import tells_classes
from workloads import registry
from workloads.own_data import OwnData

_ADVICE = "pass the names of all classes as classes=, in the order of the outputs"


def report_class_list(message: Message, context: Context) -> Message:
    """Reply with the digest of the class names, as far as the worker's owner allows it."""
    run = spec.from_run_config(read_config(message))
    layout = registry.find_layout(registry.read_settings(run))
    if not (layout and layout.loader):
        raise DataError(f"the workload {run.workload!r} has no load= on this worker: install the aggregator's package")
    digest = OwnFolder(run.data, context.node_config).load_whole(layout.loader).class_digest
    lists = ConfigRecord()
    if digest:
        lists[digest if tells_classes(context.node_config) else WITHHELD] = True
    return Message(RecordDict({CLASS_LISTS: lists}), reply_to=message)


def require_agreed_classes(own_data: OwnData, config: Mapping[str, Any], node: Mapping[str, Any]) -> None:
    """Raise `PrivateError` if a class number may mean another class than in the run, as after a late join."""
    if not own_data.class_digest:
        return
    # Even an answer to "is it this list?" would let the aggregator try out names
    if not (tells_classes(node) and CLASS_DIGEST in config):
        raise PrivateError(f"this worker's class names cannot be compared with those of other sites: {_ADVICE}")
    if own_data.class_digest != config[CLASS_DIGEST]:
        raise PrivateError(f"this worker's classes differ from those with which the run began: {_ADVICE}")
