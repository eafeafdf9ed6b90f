"""Scores the models that a run compares after one round, each only once on each set of examples."""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from neurofed.options.compatibility import adds_noise
from neurofed.options.plan import ScoredData
from neurofed.transport.record_names import ACCEPTED_ROUND, CANDIDATE, COMPARED
from server.choice.trials import ScorePairs
from server.rounds.evaluation import GlobalModel, NodeScores
from server.rounds.stages import StageContext

UNCOVERED_CHOICE: Final = (
    "epsilon would not cover a choice on the workers' examples, and the aggregator has no test data"
)
OTHER_VERSION: Final = "another version of the package has trained that model"
ACCEPTED_KEY: Final = "accepted-by"
"""In the state of a checkpoint: the round of the run's model, and that whose held-out examples have accepted it."""


def find_accepted_round(accepted: Sequence[int] | None, model_round: int) -> int:
    """The round whose held-out examples have accepted a model. `accepted` is the entry `ACCEPTED_KEY`."""
    return accepted[1] if accepted and accepted[0] == model_round else model_round


class Judge:
    """Has the scores of one round's comparisons.

    Args:
        context: the run.
        round_number: the workers use their files of this round.
        accepted_round: see `find_accepted_round`, for the model that the run protects. Workers then
            tell old examples from new ones.
    """

    def __init__(self, context: StageContext, round_number: int, accepted_round: int | None = None) -> None:
        self._context = context
        self._round_number = round_number
        self.accepted_round = accepted_round
        self._entries: Mapping[str, Any] = {} if accepted_round is None else {ACCEPTED_ROUND: str(accepted_round)}
        self._at_workers: dict[Hashable, tuple[GlobalModel, NodeScores]] = {}
        """It keeps each model, so that no other one gets the `id` in its key."""

    @property
    def trusted_data(self) -> ScoredData:
        """The aggregator's examples if it has any, because only they show wrong labels on the workers."""
        evaluator = self._context.scorer.evaluator
        if evaluator.has_validation_data:
            return "validation"
        return "test" if evaluator.has_test_data else "workers"

    @property
    def obstacle(self) -> str:
        """Why the run may not compare models; empty if it may."""
        if self._context.parts.personal:
            return "personal layers suit only the newest model"
        return UNCOVERED_CHOICE if adds_noise(self._context.run) and self.trusted_data == "workers" else ""

    def compare(self, current: GlobalModel, challenger: GlobalModel) -> ScorePairs:
        """The scores on the examples that the run's plan names, or on the aggregator's if no worker has any."""
        if self._context.plan.choice_data == "workers":
            pairs = self.compare_on("workers", current, challenger)
            if pairs.is_scored:
                return pairs
        return self.compare_on(self.trusted_data, current, challenger)

    def compare_on(self, data: ScoredData, current: GlobalModel, challenger: GlobalModel) -> ScorePairs:
        """The scores on one set of examples."""
        return ScorePairs(self._context.run, data, self.score(current, data), self.score(challenger, data))

    def score(self, model: GlobalModel, data: ScoredData, purpose: str = CANDIDATE) -> NodeScores:
        """Workers pair each model with those that they have scored before it."""
        scorer = self._context.scorer
        if data != "workers":
            return scorer.evaluator.score_for_choice(model, on_validation_data=data == "validation")
        if model.identity not in self._at_workers:
            entries = {**model.entries, **self._entries, COMPARED: str(len(self._at_workers))}
            scores = scorer.score_at_workers(self._round_number, replace(model, entries=entries), purpose)
            self._at_workers[model.identity] = model, scores
        return self._at_workers[model.identity][1]

    def find_worker_scores(self, model: GlobalModel) -> NodeScores:
        """The scores that the workers have given a model already; empty if they were not asked."""
        return self._at_workers.get(model.identity, (model, {}))[1]
