"""The stage that shows how a continual run's model has aged since its last training cycle."""

from __future__ import annotations

from server.rounds.round import Round
from server.rounds.stages import Stage, StageContext


class Drift(Stage):
    """Lets the workers score the run's model on today's examples, before each cycle but the first."""

    def __init__(self, context: StageContext) -> None:
        self._scorer = context.scorer

    def after_selection(self, current: Round) -> None:
        """The scores reach the log with those of the round."""
        if current.begins_cycle and current.number > 1:
            self._scorer.score_fallback(current)
