"""Tells the ServerApp a name for a node of Flower. Unlike the node's number, it is the same after each start."""

from __future__ import annotations

import hashlib
import os
import re
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from flwr.app import ConfigRecord, Context, Message, RecordDict

from neurofed.errors import ConfigError
from neurofed.transport.record_names import CONFIG, NODE_NAME
from worker.data.own_data import FOLDER_PREFIX
from worker.handlers.messages import read_config

_SPLIT_FOLDER: Final = re.compile(r"worker-[0-9]+")
"""The folders that `neurofed data split` writes. `neurofed simulate --data` names its clients after them."""


def report_name(message: Message, context: Context) -> Message:
    """Answer with this node's name in a run on the data that the task names."""
    name = choose_name(context.node_config, str(read_config(message).get("data", "")))
    return Message(RecordDict({CONFIG: ConfigRecord({NODE_NAME: name})}), reply_to=message)


def choose_name(node: Mapping[str, object], data: str) -> str:
    """A name from the node's partition, or else from its folder. Empty if it has neither: any node can replace it.

    Raises:
        ConfigError: if the node's `partition-id` is not a number from 0.
    """
    partition, folder = node.get("partition-id"), node.get(f"{FOLDER_PREFIX}{data}")
    if partition is not None:
        if type(partition) is not int or partition < 0:
            raise ConfigError(f"--node-config: expected a whole number from 0 as partition-id, got {partition!r}")
        return f"worker-{partition}"
    if folder is None:
        return ""
    path = Path(str(folder)).absolute()
    if _SPLIT_FOLDER.fullmatch(path.name):
        return path.name
    place = os.fsencode(f"{socket.gethostname()}:{path}")  # only its digest leaves the node
    return f"node-{hashlib.sha256(place).hexdigest()[:12]}"
