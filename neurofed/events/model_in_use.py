"""The part of `neurofed.events.fold` about the model in use: which one it is, and how its scores drift."""

from __future__ import annotations

from neurofed.transport.record_names import IN_USE
from neurofed.v1.monitor_pb2 import CheckpointWritten, ModelChosen, ScoresReceived, Snapshot, WorkerView


def apply_checkpoint(snapshot: Snapshot, event: CheckpointWritten) -> None:
    """A round has ended. Its model is in use, unless it was refused."""
    if event.HasField("model_round"):
        snapshot.models_refused += 1
        return
    snapshot.model_round, snapshot.model_since_unix_s = event.round, snapshot.updated_unix_s
    if snapshot.HasField("burst") and snapshot.rounds:
        scores = {part.name: part.scores for part in snapshot.rounds[-1].workers}
        for worker in snapshot.workers:
            worker.scores.clear()
            worker.scores.update(scores.get(worker.name, {}))


def apply_rollback(snapshot: Snapshot, event: ModelChosen) -> None:
    """A user has gone back to another model. The workers' scores are not of that one."""
    snapshot.model_round, snapshot.model_since_unix_s = event.model_round, snapshot.updated_unix_s
    for worker in snapshot.workers:
        worker.scores.clear()
        worker.drift.clear()


def update_drift(snapshot: Snapshot, worker: WorkerView, event: ScoresReceived) -> None:
    """A worker has scored a model. At the start of a burst, the change for the model in use is the drift."""
    if event.purpose == IN_USE and event.round == snapshot.burst.round:
        worker.drift.clear()
        worker.drift.update(
            {name: n - worker.scores[name] for name, n in event.metrics.items() if name in worker.scores}
        )
