"""A relay's part in deploying models. To the upper aggregator, a relay is one worker that predicts.

So that aggregator alone decides: it marks the tasks whose model must not answer, and sends the deployed model in a
hand-out. The relay passes both on, and stores no model. Its heartbeat asks for the models again when a worker joins.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Hashable
from typing import Final

from flwr.app import ConfigRecord

from neurofed import flower
from neurofed.errors import DataError, StoppedError
from neurofed.options.own_data import MAX_OFFERS
from neurofed.transport.buffers import Buffer
from neurofed.transport.record_names import BEGUN, CONFIG, MODEL_ROUND
from neurofed.v1.fleet_pb2 import BoardModel, RelayedServing, Task
from server.fleet.hand_outs import HandOuts
from server.fleet.service import FleetService
from server.fleet.workers import SharedBlob, Worker

_POLL_S: Final = 0.2


class RelayedModels:
    """The deployed models of a relay's workers.

    Args:
        fleet: the relay's workers.
        workers: how many it expects.
    """

    def __init__(self, fleet: FleetService, workers: int) -> None:
        self._fleet, self._workers = fleet, workers
        self._hand_outs = HandOuts(fleet)

    def describe_serving(self) -> RelayedServing:
        """What the workers want, for the heartbeat. An absent worker still predicts, so it counts."""
        served = [worker.served_data for worker in self._fleet.roster()]
        names = sorted({name for of_worker in served for name in of_worker or ()})
        sessions = " ".join(worker.serving_sessions for worker in self._list_serving())
        return RelayedServing(
            data=names,
            sessions=hashlib.sha256(sessions.encode()).hexdigest(),
            is_complete=len(served) >= self._workers and None not in served,
        )

    def list_models(self) -> list[BoardModel]:
        """The models with which the connected workers predict, each once."""
        held = (model for worker in self._list_serving() for model in worker.entry().models)
        models = sorted({(model.data, model.run_id, model.round) for model in held})[:MAX_OFFERS]
        return [BoardModel(data=data, run_id=run_id, round=number) for data, run_id, number in models]

    def allow_predictions(self, data: str, worker: Worker) -> bool:
        """Always True for a task of a run, because the upper aggregator has already marked a forbidden model."""
        self._hand_outs.forget(worker, data)
        return True

    def pass_on(self, task: Task, blob: Buffer, wanted: Callable[[], bool], on_progress: Callable[[], None]) -> None:
        """Give a hand-out to the workers that lack its model, and wait until they have it.

        Raises:
            DataError: if a worker cannot use the model.
            StoppedError: if the hand-out is no longer `wanted`.
        """
        config = flower.config_records(flower.content_to_records(task.content, blob)).get(CONFIG, ConfigRecord())
        data, model = str(config.get("data", "")), (task.run_id, config.get(BEGUN), config.get(MODEL_ROUND))
        hand_outs, shared_blob, reported_s = self._hand_outs, SharedBlob(blob), 0.0
        while waiting := self._list_waiting(data, model):
            if not wanted():
                raise StoppedError("the hand-out was withdrawn")
            hand_outs.ended.clear()
            for worker in filter(hand_outs.is_idle, waiting):
                if hand_outs.lacks(worker, data, model):
                    hand_outs.settle(worker, data, model)
                    if not self._fleet.quarantine.excludes(worker.name, task.run_id):
                        hand_outs.send(worker, data, task, shared_blob)
            moved_s = max((one.times.moved_s for one in map(hand_outs.find_open, waiting) if one), default=0.0)
            if moved_s > reported_s:  # without progress, the upper aggregator's rounds stop waiting
                reported_s = moved_s
                on_progress()
            hand_outs.ended.wait(_POLL_S)
        failed = [worker for worker in hand_outs.list_receivers(data) if data in worker.model_problems]
        if failed:
            raise DataError("; ".join(f"its worker {one.name} {one.model_problems[data]}" for one in failed))

    def _list_waiting(self, data: str, model: Hashable) -> list[Worker]:
        hand_outs = self._hand_outs
        return [w for w in hand_outs.list_receivers(data) if hand_outs.find_open(w) or hand_outs.lacks(w, data, model)]

    def _list_serving(self) -> list[Worker]:
        return [worker for worker in self._fleet.workers() if worker.serves and worker.connected]
