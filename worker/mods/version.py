"""Applies the version rule on Flower's engines, where no worker joins: each task and each reply states its version."""

from __future__ import annotations

from flwr.app import ConfigRecord, Context, Message
from flwr.clientapp.typing import ClientAppCallable

from neurofed import flower
from neurofed.errors import VersionMismatchError
from neurofed.transport.peer_version import UNSTATED_VERSION, describe_mismatch, is_compatible
from neurofed.transport.record_names import VERSION
from neurofed.version import __version__
from worker.task import assigns_partition

_RUN_OPTION = "join-timeout-s"
"""Every release of NeuroFed's ServerApp sends this entry with a task on data. A user's own ServerApp has no version."""


def check_version(message: Message, context: Context, call_next: ClientAppCallable) -> Message:
    """Refuse a task of another minor version, and state this node's version in the reply."""
    configs = list(flower.config_records(message.content).values())
    stated = [str(config.pop(VERSION)) for config in configs if VERSION in config]
    if not stated and any(assigns_partition(config) and _RUN_OPTION in config for config in configs):
        raise VersionMismatchError(describe_mismatch("this node", __version__, UNSTATED_VERSION))
    if stated and not is_compatible(stated[0]):
        raise VersionMismatchError(describe_mismatch("this node", __version__, stated[0][:40]))
    reply = call_next(message, context)
    if stated and reply.has_content():
        reply.content[VERSION] = ConfigRecord({VERSION: __version__})
    return reply
