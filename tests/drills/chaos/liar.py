"""A malicious worker that lies in one of ten ways. It uses the client of honest workers, with changes."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from types import MappingProxyType
from typing import Any

import numpy as np
from support.testbed.crowd import create_heartbeat

from neurofed.transport import tensors
from neurofed.transport.buffers import Checksum
from neurofed.v1 import fleet_pb2, records_pb2
from worker.link.fleet_client import FleetClient, WorkerIdentity
from worker.link.jobs import FinishedTask, RunningTask

LATE_S = 6.0
"""Delay of the worker that answers too late, in seconds."""

Model = dict[str, tensors.Array]
Answer = tuple[records_pb2.Content, bytes]
_EXAMPLES = 3


def _pack_answer(arrays: Mapping[str, tensors.Array], examples: int = _EXAMPLES) -> Answer:
    """Header and bytes that an honest worker would send with these arrays."""
    content, blob = records_pb2.Content(array_order=["arrays"]), tensors.pack(arrays)
    content.arrays["arrays"].CopyFrom(tensors.build_manifest(arrays))
    content.metrics["metrics"].values["num-examples"].integer = examples
    content.blob.size_bytes, content.blob.xxh3_128 = len(blob), Checksum(blob).digest()
    return content, blob


def _fake_training(model: Model, by: float = 1e-3) -> Model:
    return {name: (array + by).astype(array.dtype) for name, array in model.items()}


def _answer_honestly(model: Model) -> Answer:
    return _pack_answer(_fake_training(model))


def _answer_not_finite(model: Model) -> Answer:
    arrays = _fake_training(model)
    next(iter(arrays.values())).flat[0] = np.nan
    return _pack_answer(arrays)


def _answer_oversized(model: Model) -> Answer:
    content, blob = _answer_honestly(model)
    content.arrays["more"].tensors.add(name="more", dtype=records_pb2.ELEMENT_TYPE_UINT8, shape=[1 << 30])
    content.array_order.append("more")
    content.blob.size_bytes += 1 << 30
    return content, blob


def _answer_damaged(model: Model) -> Answer:
    content, blob = _answer_honestly(model)
    return content, bytes([blob[0] ^ 1]) + blob[1:]


def _answer_late(model: Model) -> Answer:
    time.sleep(LATE_S)
    return _answer_honestly(model)


HONEST, LATE, DUPLICATED, REPLAYED = "honest", "late", "duplicated", "replayed"
_ANSWERS: Mapping[str, Callable[[Model], Answer]] = MappingProxyType(
    {
        HONEST: _answer_honestly,
        "not finite": _answer_not_finite,
        "far away": lambda model: _pack_answer(_fake_training(model, by=50.0)),
        "impossible weight": lambda model: _pack_answer(_fake_training(model), examples=1 << 40),
        "another shape": lambda model: _pack_answer(
            {name: array.reshape(1, *array.shape) for name, array in model.items()}
        ),
        "tensor missing": lambda model: _pack_answer(dict(list(_fake_training(model).items())[1:])),
        "oversized": _answer_oversized,
        "damaged": _answer_damaged,
        REPLAYED: _answer_honestly,
        DUPLICATED: _answer_honestly,
        LATE: _answer_late,
    }
)
KINDS = tuple(kind for kind in _ANSWERS if kind != HONEST)
"""The ten kinds of malicious workers."""


class _MaliciousClient(FleetClient):
    """A client that lies. A kind of lie that is not in an answer changes the frames before and after it."""

    def __init__(self, address: str, name: str, kind: str) -> None:
        self._kind, self._asked = kind, False
        identity, execute = WorkerIdentity(name, "none", 1, ()), partial(_execute, _ANSWERS[kind])
        super().__init__(address, identity, execute, heartbeat=create_heartbeat)

    def _offer(self, finished: FinishedTask) -> None:
        if self._kind == REPLAYED:
            result = type(finished.result)()
            result.CopyFrom(finished.result)
            result.task_id = f"an-earlier-{result.task_id}"
            finished = replace(finished, result=result)
        super()._offer(finished)
        if self._kind == DUPLICATED:
            super()._offer(finished)

    def _withdraw(self, stream: Any, task_id: str) -> None:
        if self._kind != LATE:  # the late worker ignores that its task was withdrawn
            super()._withdraw(stream, task_id)

    def _accept_task(self, stream: Any, task: fleet_pb2.Task) -> None:
        if self._kind != LATE or not self._asked:  # the late worker also ignores new tasks
            super()._accept_task(stream, task)
        self._asked = True


def _execute(answer: Callable[[Model], Answer], running: RunningTask) -> Answer:
    (manifest,) = running.task.content.arrays.values()
    return answer(tensors.unpack(manifest, bytes(running.blob)))


def main() -> None:
    """Take part until killed: `PYTHONPATH=tests python -m drills.chaos.liar HOST:PORT NAME KIND`."""
    address, name, kind = sys.argv[1:]
    asyncio.run(_MaliciousClient(address, name, kind).serve())


if __name__ == "__main__":
    main()
