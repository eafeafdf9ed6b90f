"""Gives the model in use to workers that answer predictions, while no run trains.

Rounds do not bring them the last model of a run, a model that the user went back to, or one that they have missed.
"""

from __future__ import annotations

import logging
import secrets

from flwr.app import ConfigRecord, RecordDict

from neurofed import flower
from neurofed.errors import NeuroFedError
from neurofed.transport.record_names import ARRAYS, CONFIG, EVALUATE, HAND_OUT, MODEL_ROUND, PURPOSE, STATE_ROUND
from neurofed.v1.fleet_pb2 import Task
from neurofed.v1.monitor_pb2 import Snapshot
from server.fleet.service import FleetService
from server.fleet.workers import Assignment, SharedBlob, Worker
from server.rounds.checkpoint import Checkpoint, CheckpointStore
from server.rounds.lineage import Lineage

_LOG = logging.getLogger(__name__)


class ModelDistributor:
    """Sends each worker's process the model once, and does not wait for it."""

    def __init__(self, fleet: FleetService) -> None:
        self._fleet = fleet
        self._sent: dict[str, tuple[str, str]] = {}
        """By worker: its session, and the task."""

    def withdraw(self) -> None:
        """Withdraw the tasks that are still open, because a run will train or has another model."""
        for _, task_id in self._sent.values():
            self._fleet.cancel(task_id)
        self._sent.clear()

    def distribute(self, snapshot: Snapshot, store: CheckpointStore) -> None:
        """Send the model of a run to the workers that have not got it. As in a round, they need the run's data."""
        quarantined, data = {view.name for view in snapshot.workers if view.quarantined}, snapshot.spec.data
        lacking = [
            worker
            for worker in self._fleet.workers()
            if worker.serves and worker.connected and not worker.assignment and worker.name not in quarantined
            if (not data or data in worker.data) and self._sent.get(worker.name, ("",))[0] != worker.session
        ]
        for worker in lacking:
            self._sent[worker.name] = worker.session, f"{snapshot.run_id}/{HAND_OUT}/{secrets.token_hex(8)}"
        try:
            if lacking and (checkpoint := store.newest()):
                self._send(snapshot, checkpoint, lacking)
        except NeuroFedError as error:
            _LOG.warning("cannot hand out the model of run %s: %s", snapshot.run_id, error)

    def _send(self, snapshot: Snapshot, checkpoint: Checkpoint, workers: list[Worker]) -> None:
        model, round_number = flower.to_record(checkpoint.model), checkpoint.round_number
        partitions, shared_blob = checkpoint.state.get("parts", {}), None
        common = Lineage.read(snapshot.spec, checkpoint).task_config(snapshot.spec, snapshot.started_unix_s)
        state_rounds = checkpoint.state.get("state-rounds", {})
        for worker in workers:
            config = {
                **common,
                PURPOSE: HAND_OUT,
                MODEL_ROUND: checkpoint.model_round,
                STATE_ROUND: state_rounds.get(worker.name, round_number),
                "server-round": round_number + 1,
                "partition-id": partitions.get(worker.name, 0),
                "num-partitions": snapshot.spec.workers,
            }
            content, blob = flower.records_to_content(RecordDict({ARRAYS: model, CONFIG: ConfigRecord(config)}))
            shared_blob = shared_blob or SharedBlob(blob)
            task_id = self._sent[worker.name][1]
            task = Task(task_id=task_id, run_id=snapshot.run_id, kind=EVALUATE, content=content)
            self._fleet.assign(worker.node_id, Assignment(task, shared_blob, lambda _outcome: None))
