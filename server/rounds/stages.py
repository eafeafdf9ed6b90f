"""The stages that can take part in a round. A plain run has no stage."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from google.protobuf.message import Message as Payload

from neurofed.options.plan import RunPlan
from neurofed.options.standing import find_burst_start, is_standing
from neurofed.v1.control_pb2 import RunSpec
from server.rounds.checkpoint import Checkpoint
from server.rounds.evaluation import GlobalModel
from server.rounds.model_parts import ModelParts
from server.rounds.round import Round
from server.rounds.scoring import Scorer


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
        code_digest: identifies the code of the user's package that now trains the run.
        find_other_code: turns a stored model's digest into its `GlobalModel.other_code`.
    """

    run: RunSpec
    plan: RunPlan
    scorer: Scorer
    parts: ModelParts
    emit: Callable[[Payload], object]
    awaits_refit: bool = False
    code_digest: str = ""
    find_other_code: Callable[[str], str] = lambda _digest: ""

    def restore_model(self, checkpoint: Checkpoint) -> GlobalModel:
        """The model of a checkpoint. It keeps the code that has trained it. Errors as in `ModelParts.divide`."""
        model = self.parts.divide(checkpoint.model_round, checkpoint.model)
        return replace(model, other_code=self.find_other_code(checkpoint.code_digest))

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


class KeptModelStage(Stage):
    """Looks at the model that the run keeps at the end of each cycle, and changes nothing."""

    def __init__(self, context: StageContext) -> None:
        self._context = context
        self._last_model: GlobalModel | None = None

    def examine(self, model: GlobalModel, round_number: int) -> None:
        """The run keeps this model after this round. Today's code has trained it."""
        raise NotImplementedError

    def start_at(self, checkpoint: Checkpoint) -> None:
        if checkpoint.round_number >= self._context.plan.rounds:
            self._last_model = self._context.restore_model(checkpoint)

    def after_decision(self, current: Round) -> None:
        if current.ends_run:  # its checkpoint and its scores come first
            self._last_model = current.kept
        elif current.ends_cycle and current.kept.is_finished and not current.kept.other_code:
            self.examine(current.kept, current.number)

    def after_last_round(self, round_number: int) -> None:
        if self._last_model is not None and not self._last_model.other_code:
            self.examine(self._last_model, round_number)
