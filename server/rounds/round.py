"""One round, and the models that it goes through.

A *cycle* is a series of rounds after which the run decides on a model. A continual run has many training cycles. Any
other run is one cycle.
"""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Any, Literal

from flwr.app import ArrayRecord

from neurofed.options.plan import RunPlan
from neurofed.options.standing import find_burst_start, is_standing
from neurofed.v1.control_pb2 import RunSpec
from server.rounds.evaluation import GlobalModel, NodeScores, Scores

Refusal = Literal["", "worse", "unfinished"]
"""Why a run refuses the model of a round; empty if it does not."""


class Round:
    """One round. Its `model` begins as the run's model, and the stages and the training replace it in turn.

    Attributes:
        number: the round, from 1.
        begins_cycle: whether it is the first round of a cycle.
        ends_cycle: whether it is the last one.
        ends_run: whether no round follows.
        is_scored: whether its model gets scores even if no decision needs them.
        config: entries that the stages add to the training tasks.
        previous: the run's model before this round.
        start: the model that the workers train.
        trained: the aggregate of their updates; None before that, and if an earlier process has trained the round.
        fallback: the model that the run keeps if it refuses `model`.
        worker_scores: the workers' scores of `model`, if a comparison has them already.
        refusal: why the run refuses `model`.
        refused_scores: the scores that have led to the refusal.
        is_undone: whether `model` is the start of the cycle again.
        history: the models of the round. The last one is `model`.
    """

    def __init__(self, run: RunSpec, plan: RunPlan, number: int, previous: GlobalModel) -> None:
        self.number = number
        self.began_s = time.monotonic()
        self.begins_cycle = number == (find_burst_start(run, number) if is_standing(run) else 1)
        self.ends_cycle = plan.ends_training(run, number)
        self.ends_run = number >= plan.rounds
        self.is_scored = plan.scores_round(run, number)
        self.config: dict[str, Any] = {}
        self.previous = self.start = self.fallback = previous
        self.trained: GlobalModel | None = None
        self.worker_scores: NodeScores = {}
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
        self.trained = replace(self.start, round_number=self.number, arrays=arrays, is_finished=True, other_code="")
        self.model = self.trained

    def refuse(self, scores: Scores) -> None:
        """Keep the fallback, because `model` is worse. It has these scores, unless a refusal has named some."""
        self.refusal = "worse"
        self.refused_scores = self.refused_scores or scores

    def make_last(self) -> None:
        """End the run after this round. Call it in `Stage.before_training`, so that all stages know it in time."""
        self.ends_cycle = self.ends_run = self.is_scored = True
