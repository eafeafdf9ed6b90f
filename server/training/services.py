"""What the ServerApp needs from its process."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from google.protobuf.message import Message as Payload

from neurofed.v1 import monitor_pb2
from server.models.deployments import RunModel
from server.rounds.checkpoint import CheckpointStore
from server.rounds.evaluation import BackgroundThread
from server.rounds.stages import Stage, StageContext
from server.rounds.strategy import RuleStrategy

if TYPE_CHECKING:
    from server.strategy_objects.parts import StrategyParts


@dataclass(frozen=True, slots=True)
class AppServices:
    """The services that the app needs from its process.

    Attributes:
        emit: writes an event to the run's log.
        checkpoints: the checkpoints of the run.
        between_rounds: called after each checkpoint except the last. It raises an error if the run must stop or pause.
        test_folder: the aggregator's test data in a run on private data. With None, only the workers evaluate.
        worker_examples: the number of examples of each worker in a run on private data, by worker name.
        evaluated_round: the newest round whose model was evaluated before a restart; -1 if there is none.
        evaluation_thread: evaluates during the next round. Wait for it before the run pauses.
        begun_unix_s: when the run was submitted. It distinguishes the run from an earlier one with the same name.
        read_snapshot: returns the run's state, with its last rounds.
        pinned: the settings whose frozen files the run's log has recorded.
        create_strategy: makes the strategy of an object in the user's script. None takes the rule that the run names.
        may_skip_round: as in `RoundPolicy`.
        only_finishes: whether the run has been stopped, and only gives its newest model the last sums.
        find_rival: given a round of this run, returns the deployed model of another run that its model would replace.
        name_deployed: returns the deployed model of the run's data as `RUN@ROUND`; empty if there is none.
        extra_stages: make further stages of the rounds. They come before those of the run's plan.
    """

    emit: Callable[[Payload], object]
    checkpoints: CheckpointStore
    between_rounds: Callable[[], None] = lambda: None
    test_folder: Path | None = None
    worker_examples: Mapping[str, int] = field(default_factory=dict)
    begun_unix_s: float = 0.0
    evaluated_round: int = -1
    evaluation_thread: BackgroundThread = field(default_factory=BackgroundThread)
    read_snapshot: Callable[[], monitor_pb2.Snapshot] = monitor_pb2.Snapshot
    pinned: frozenset[str] = frozenset()
    create_strategy: Callable[[StrategyParts], RuleStrategy] | None = None
    may_skip_round: Callable[[int], bool] = lambda _round_number: False
    only_finishes: bool = False
    find_rival: Callable[[int], RunModel | None] = lambda _model_round: None
    name_deployed: Callable[[], str] = str
    extra_stages: Sequence[Callable[[StageContext], Stage]] = ()

    @property
    def folder(self) -> Path:
        """The folder of the run."""
        return self.checkpoints.folder.parent

    def emit_notes(self, notes: Iterable[str]) -> None:
        """Write each text to the run's log."""
        for text in notes:
            self.emit(monitor_pb2.RunNoted(text=text))


def format_run_path(path: Path) -> str:
    """The path of a checkpoint within the run's folder."""
    return f"{path.parent.name}/{path.name}"
