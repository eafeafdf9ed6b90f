"""Asks the workers for the digests of the class names in their Datasets."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from flwr.app import ConfigRecord, Message, RecordDict

from neurofed import flower
from neurofed.errors import UpdateError
from neurofed.transport.record_names import CLASS_LISTS, CLASS_LISTS_QUERY, CONFIG, WITHHELD
from server.rounds.worker_pool import WorkerPool

_ANSWER: Final = re.compile(f"[0-9a-f]{{64}}|{WITHHELD}")


def collect_class_lists(pool: WorkerPool, config: Mapping[str, Any]) -> dict[str, set[str]]:
    """The digests of each worker that has answered: none if its Datasets name no classes, and a relay's of all.

    A worker that fails is left out. Its first training task fails in the same way.
    """
    nodes, partitions = pool.assigner.assign_partitions(pool.grid)
    records = RecordDict({CONFIG: ConfigRecord(dict(config))})
    tasks = [
        Message(records, nodes[name], CLASS_LISTS_QUERY, group_id="0", ttl=pool.assigner.ttl_s) for name in partitions
    ]
    answers: dict[str, set[str]] = {}

    def add(node_id: int, reply: RecordDict) -> None:
        digests = flower.config_records(reply).get(CLASS_LISTS)
        if digests is None or not all(map(_ANSWER.fullmatch, digests)):
            raise UpdateError(f"expected a record {CLASS_LISTS!r} with SHA-256 digests")
        answers[pool.assigner.worker_name(node_id)] = set(digests)

    for reply in pool.grid.send_and_receive(tasks, timeout=pool.timeout_s) if tasks else ():
        pool.accept(0, reply, add, [])
    return answers
