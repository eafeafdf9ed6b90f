"""The end of a run with a round of sums: its model is that of round 0, unless training has made a better one."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from google.protobuf.message import Message as Payload

from neurofed.events.log import read_evaluation
from neurofed.scoring.best import beats_baseline, find_best_round
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.transport.record_names import CANDIDATE, IN_USE
from neurofed.transport.tensors import model_digest
from neurofed.v1.monitor_pb2 import ModelChosen, Snapshot
from server.rounds.checkpoint import CheckpointStore
from server.rounds.evaluation import GlobalModel, Scores, WorkerScores, combine_common_scores
from server.rounds.model_parts import ModelParts
from server.rounds.versions import load_versions, roll_back
from workloads.task import AnyTask


@dataclass(frozen=True, slots=True)
class HandOver:
    """Chooses the model of a run after its last round.

    Attributes:
        task: gives advice on the result.
        store: the checkpoints of the run.
        parts: divides stored models.
        read_snapshot: returns the run's state.
        score_at_workers: lets the workers score a model for a purpose, on the examples that they have now.
        emit: writes an event to the run's log.
    """

    task: AnyTask
    store: CheckpointStore
    parts: ModelParts
    read_snapshot: Callable[[], Snapshot]
    score_at_workers: Callable[[GlobalModel, str], Mapping[int, WorkerScores]]
    emit: Callable[[Payload], object]

    def choose_model(self) -> None:
        """Let the newest checkpoint have the chosen model. This can be repeated after a crash."""
        snapshot, stored = self.read_snapshot(), load_versions(self.store)
        has_choice = snapshot.HasField("baseline") or snapshot.hand_over_plan.skips_rounds
        if snapshot.HasField("hand_over") or not has_choice or 0 not in stored:
            return
        events, best = self.store.folder.parent / EVENTS_FILE, find_best_round(snapshot)
        trained = best if best and best in stored else max(stored)
        before: Scores = snapshot.initial_metrics
        after: Scores = read_evaluation(events, trained).metrics
        is_better = trained == best or not after  # a model without scores has not lost
        if trained and snapshot.examples_differ:
            models = [self.parts.divide(n, stored[n].model) for n in (0, trained)]
            again = combine_common_scores(*map(self.score_at_workers, models, (IN_USE, CANDIDATE)))
            if all(again):
                before, after = again
                is_better = beats_baseline(snapshot.baseline, before, after)
        chosen = trained if is_better else 0
        roll_back(self.store, chosen)
        self.emit(
            ModelChosen(
                model_round=chosen,
                confusion=read_evaluation(events, chosen).confusion,
                automatic=True,
                model_sha256=model_digest(self.parts.select_shared(stored[chosen].model)),
                trained_round=trained,
                before=dict(before),
                after=dict(after),
                advice=self.task.advise_after_run(before, after if chosen else before),
            )
        )
