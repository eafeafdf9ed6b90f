"""A round, and the stages that can take part in it. A plain run has no stage.

A *cycle* is a series of rounds after which the run decides on a model. A continual run has a cycle for each burst. Any
other run is one cycle.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Literal

from flwr.app import ArrayRecord
from google.protobuf.message import Message as Payload

from neurofed.options.plan import RunPlan
from neurofed.options.standing import find_burst_start, is_standing
from neurofed.v1.control_pb2 import RunSpec
from server.rounds.checkpoint import Checkpoint
from server.rounds.evaluation import GlobalModel, NodeScores, Scores
from server.rounds.model_parts import ModelParts

if TYPE_CHECKING:
    from server.rounds.scoring import Scorer

Refusal = Literal["", "worse", "unfinished"]
"""Why a run refuses the model of a round; empty if it does not."""


class Round:
    """One round. Its `model` begins as the run's model, and the stages and the training replace it in turn.

    Attributes:
        number: the round, from 1.
        begins_cycle: whether it is the first round of a cycle.
        ends_cycle: whether it is the last one.
        ends_run: whether no round follows.
        config: entries that the stages add to the training tasks.
        previous: the run's model before this round.
        start: the model that the workers train.
        trained: the aggregate of their updates; None before that, and if an earlier process has trained the round.
        fallback: the model that the run keeps if it refuses `model`.
        fallback_scores: the workers' scores of it; None if they were not asked.
        refusal: why the run refuses `model`.
        refused_scores: the scores that have led to the refusal.
        is_undone: whether `model` is the start of the cycle again.
        history: all models that `model` has been.
    """

    def __init__(self, run: RunSpec, plan: RunPlan, number: int, previous: GlobalModel) -> None:
        self.number = number
        self.began_s = time.monotonic()
        self.begins_cycle = number == (find_burst_start(run, number) if is_standing(run) else 1)
        self.ends_cycle = plan.ends_training(run, number)
        self.ends_run = number >= plan.rounds
        self.config: dict[str, Any] = {}
        self.previous = self.start = self.fallback = previous
        self.trained: GlobalModel | None = None
        self.fallback_scores: NodeScores | None = None
        self.refusal: Refusal = ""
        self.refused_scores: Scores = {}
        self.is_undone = False
        self.history = [previous]

    @property
    def model(self) -> GlobalModel:
        """The newest model of the round."""
        return self.history[-1]

    @model.setter
    def model(self, model: GlobalModel) -> None:
        self.history.append(model)

    @property
    def kept(self) -> GlobalModel:
        """The run's model after this round."""
        return self.fallback if self.refusal else self.model

    @property
    def elapsed_s(self) -> float:
        """The time since the round began."""
        return time.monotonic() - self.began_s

    def set_trained(self, arrays: ArrayRecord) -> None:
        """Continue with the aggregate of the workers' updates."""
        self.model = self.trained = replace(self.start, round_number=self.number, arrays=arrays, is_finished=True)

    def make_last(self) -> None:
        """End the run after this round. Call it in `Stage.before_training`, so that all stages know it in time."""
        self.ends_cycle = self.ends_run = True


@dataclass(frozen=True, slots=True)
class StageContext:
    """What all stages of a run can use.

    Attributes:
        run: the options of the run.
        plan: its course.
        scorer: scores models.
        parts: divides whole models.
        emit: writes an event to the run's log.
        awaits_refit: whether a trained model is unfinished until its head is refitted.
    """

    run: RunSpec
    plan: RunPlan
    scorer: Scorer
    parts: ModelParts
    emit: Callable[[Payload], object]
    awaits_refit: bool = False

    def is_usable(self, model: GlobalModel) -> bool:
        """Whether users may get this model."""
        return model.is_finished and (model.round_number > 0 or self.plan.has_trained_start)

    def judges_only_finished(self, round_number: int) -> bool:
        """A run from random weights has no finished model to compare with, until its first cycle has ended."""
        follows_cycle = is_standing(self.run) and find_burst_start(self.run, round_number) > 1
        return self.awaits_refit and (self.plan.has_trained_start or follows_cycle)


class Stage:
    """A feature of the rounds. The loop calls these methods in this order, each for all stages. None is required."""

    @property
    def state(self) -> Mapping[str, Any]:
        """The stage's entries in a checkpoint's state. JSON-serialisable."""
        return {}

    def start_at(self, checkpoint: Checkpoint) -> None:
        """The run begins, or continues after this checkpoint."""

    def after_first_scores(self, model: GlobalModel, workers: Scores) -> None:
        """The workers have scored round 0, because it is a trained model."""

    def before_training(self, current: Round) -> None:
        """A round begins. The stage may replace the model that the workers will train."""

    def after_selection(self, current: Round) -> None:
        """The round's workers are selected, and have no task yet."""

    def after_training(self, current: Round) -> None:
        """The updates are aggregated. The stage may replace the model, or refuse it."""

    def after_decision(self, current: Round) -> None:
        """`current.kept` is decided. Its checkpoint follows."""

    def after_last_round(self, round_number: int) -> None:
        """The last round has its checkpoint and its scores, and its model is finished."""

    def finish_at_stop(self, model: GlobalModel) -> GlobalModel:
        """A user has stopped the run while this model was unfinished. The stage may return a finished one."""
        return model
