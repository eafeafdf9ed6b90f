"""Keeps a client's state in Flower's `Context`, which travels with each task.

Flower's simulation engine gives a task to any free machine of a Ray cluster, so a file would not follow its client.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import numpy as np
from flwr.app import Array, ArrayRecord, Context, RecordDict

from neurofed import flower
from worker.state import State

_RAW: Final = "neurofed.raw"
"""The format of the arrays: their bytes, as in memory. Flower's own format has no bfloat16."""


def can_change_machine(context: Context) -> bool:
    """Whether a node is like those of Flower's simulation engine: it has a partition, and names no state folder."""
    return "partition-id" in context.node_config and "state-dir" not in context.node_config


class ContextStore:
    """Loads and saves like `StateStore`, in the records of a `Context`.

    No run on Flower's engines is resumed. So a state needs only two rounds: the newest, and the one that it follows.
    """

    def __init__(self, records: RecordDict) -> None:
        self._records = records

    def load(self, run_id: str, name: str, before_round: int) -> State | None:
        """The newest state of a round before `before_round`; None if there is none."""
        saved = self._find_keys(run_id, name)
        newest = max((number for number in saved if number < before_round), default=None)
        if newest is None:
            return None
        return State(newest, _unpack(flower.array_records(self._records)[saved[newest]]))

    def save(self, run_id: str, name: str, state: State, follows: int) -> None:
        """Store the arrays of a state. Of the other rounds, only the newest up to `follows` stays."""
        saved = self._find_keys(run_id, name)
        kept = max((number for number in saved if number <= follows and number != state.round_number), default=None)
        for number, key in saved.items():
            if number != kept:
                del self._records[key]
        self._records[f"{_format_prefix(run_id, name)}{state.round_number}"] = _pack(state.arrays)

    def _find_keys(self, run_id: str, name: str) -> dict[int, str]:
        """The names of a state's records, by round."""
        prefix = _format_prefix(run_id, name)
        return {int(key.removeprefix(prefix)): key for key in self._records if key.startswith(prefix)}


def _format_prefix(run_id: str, name: str) -> str:
    return f"neurofed/{run_id}/{name}/round-"


def _pack(arrays: Mapping[str, Any]) -> ArrayRecord:
    return ArrayRecord({name: Array(x.dtype.name, x.shape, _RAW, x.tobytes()) for name, x in arrays.items()})


def _unpack(record: ArrayRecord) -> dict[str, Any]:
    """Writable copies, as from a file."""
    return {name: np.frombuffer(x.data, x.dtype).reshape(x.shape).copy() for name, x in record.items()}
