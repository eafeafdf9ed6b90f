"""The plan of a run. `server.planning` decides it once, the log stores it, and all other code reads it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields
from typing import Literal, TypeAlias

from neurofed import metrics
from neurofed.compat.events import infer_plan
from neurofed.options.compatibility import find_sums_obstacle
from neurofed.options.standing import ends_burst, find_burst_start, is_standing
from neurofed.v1.control_pb2 import RunSpec, RunState
from neurofed.v1.monitor_pb2 import RunPlanned, Snapshot

Start: TypeAlias = Literal["random", "initial-body", "initial", "sums", "shipped"]
"""The origin of round 0. `initial-body` is `--initial` with a new last layer. `shipped` comes with the workload."""
Choice: TypeAlias = Literal["last", "compared", "best-score"]
"""Which model a run or a burst keeps. `compared` keeps its start if training is worse. `best-score` only explains
logs of version 0.4: there, the best reported score had to exceed that of the start by one standard error."""
ScoredData: TypeAlias = Literal["validation", "workers", "test", "reported"]
"""The aggregator's validation data, the workers' held-out examples, or the test data. `reported` means the test data
if there are any, and else the workers' examples."""
StageName: TypeAlias = Literal["head-refit", "selection"]
"""A feature that takes part in the rounds, see `server.rounds.stages`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RunPlan:
    """The course of a run.

    Attributes:
        start: the origin of the model of round 0.
        rounds: the number of training rounds; 0 if the sums set the whole model.
        sums_in_bursts: whether a burst begins with sums, if the workers' examples have changed.
        sums_after_training: whether the run or a burst ends with sums.
        validates_sums: whether sums end with a step on left-out examples.
        choice: which model the run or a burst keeps.
        choice_data: the examples that choose this model, and the best round.
        max_drop_data: the aggregator's examples, which can refuse a model that the workers' examples prefer.
    """

    start: Start = "random"
    rounds: int = 0
    sums_in_bursts: bool = False
    sums_after_training: bool = False
    validates_sums: bool = False
    choice: Choice = "last"
    choice_data: ScoredData = "reported"
    max_drop_data: ScoredData = "reported"

    @property
    def has_trained_start(self) -> bool:
        """Whether the model of round 0 can be used. It is then scored and guarded like any other."""
        return self.start in ("initial", "sums", "shipped")

    @property
    def skips_rounds(self) -> bool:
        """Whether the run ends with its round of sums."""
        return self.start == "sums" and not self.rounds

    def list_stages(self, run: RunSpec) -> list[StageName]:
        """The stages of the run's rounds, in their order. A plain run has none."""
        wanted: dict[StageName, bool] = {
            "head-refit": self.start == "sums" or self.sums_in_bursts or self.sums_after_training,
            "selection": self.stores_fallback(run) or self.guards_model(run) or bool(run.max_drop),
        }
        return [name for name, is_wanted in wanted.items() if is_wanted]

    def stores_fallback(self, run: RunSpec) -> bool:
        """Whether the model before a cycle is needed after later rounds have replaced it."""
        return self.choice != "last" or self.awaits_sums(run) or self.holds_back_models(run)

    def chooses_final_model(self, run: RunSpec) -> bool:
        """Whether the run ends with a choice between round 0 and later rounds. A standing run chooses in each burst."""
        return self.choice != "last" and not is_standing(run)

    def guards_model(self, run: RunSpec) -> bool:
        """Whether training may replace a model that is already in use: after `--initial`, and in each later cycle."""
        return self.start == "initial" or is_standing(run)

    def awaits_sums(self, run: RunSpec) -> bool:
        """Whether a trained model is unfinished until sums have refitted its head. Nobody gets it by default."""
        return self.sums_after_training and self.choice != "best-score" and not find_sums_obstacle(run)

    def ends_training(self, run: RunSpec, round_number: int) -> bool:
        """Whether this is the last round of the run or of a burst."""
        return round_number == self.rounds or ends_burst(run, round_number)

    def scores_round(self, run: RunSpec, round_number: int) -> bool:
        """Whether `score_every` lets this round have scores."""
        return round_number % (run.score_every or 1) == 0 or self.ends_training(run, round_number)

    def holds_back_models(self, run: RunSpec) -> bool:
        """Whether some rounds make models that boards must not get, because their comparison comes later."""
        compares_with_start = self.choice == "compared" and self.has_trained_start and not self.skips_rounds
        if not compares_with_start and not self.guards_model(run):
            return False
        return not is_standing(run) or max(run.burst, run.warm_up) > 1

    def holds_back(self, run: RunSpec, round_number: int) -> bool:
        """Whether the model after this round still awaits its comparison."""
        has_earlier_model = self.has_trained_start or find_burst_start(run, round_number) > 1
        is_within_cycle = round_number < self.rounds and not ends_burst(run, round_number)
        return self.holds_back_models(run) and has_earlier_model and is_within_cycle

    def select_choosing_scores(self, scores: Mapping[str, float]) -> Mapping[str, float]:
        """Those of a model's scores that rank it. Without any on `choice_data`, the reported ones must do."""
        if self.choice_data == "validation":
            return metrics.parts(scores, metrics.VALIDATION) or scores
        if self.choice_data == "workers":
            return metrics.parts(scores, metrics.WORKERS) or scores
        return scores

    def lacks_choosing_scores(self, scores: Mapping[str, float]) -> bool:
        """Whether `select_choosing_scores` must do with a model's reported scores."""
        return self.choice_data in ("validation", "workers") and self.select_choosing_scores(scores) is scores

    def to_event(self) -> RunPlanned:
        """The plan for the run's log."""
        return RunPlanned(**asdict(self))


def has_finished_model(snapshot: Snapshot) -> bool:
    """Whether a run has a model that can be used, that of `snapshot.model_round`."""
    return snapshot.model_round > 0 or read_plan(snapshot).has_trained_start


def keeps_earlier_model(snapshot: Snapshot) -> bool:
    """Whether a run has refused the model of its newest round, or the user has gone back to an earlier one."""
    if not snapshot.rounds or not snapshot.rounds[-1].checkpointed or snapshot.unfinished_round:
        return False
    return snapshot.model_round < snapshot.rounds[-1].round and has_finished_model(snapshot)


def has_final_model(snapshot: Snapshot) -> bool:
    """Whether a run is completed, and a resume would not change its model."""
    return snapshot.state == RunState.RUN_STATE_COMPLETED and not snapshot.unfinished_round


def needs_sums_at_stop(snapshot: Snapshot) -> bool:
    """Whether a stop first finishes the newest model. If that would have to beat an earlier one, the earlier stays."""
    if not snapshot.unfinished_round:
        return False
    plan = read_plan(snapshot)
    keeps_last = plan.choice == "last" and not snapshot.spec.max_drop and not plan.guards_model(snapshot.spec)
    return keeps_last or not has_finished_model(snapshot)


def read_plan(snapshot: Snapshot) -> RunPlan:
    """The plan of a run. For one of version 0.4 or earlier, it has what that version's log shows."""
    if snapshot.HasField("plan"):
        return RunPlan(**{field.name: getattr(snapshot.plan, field.name) for field in fields(RunPlan)})
    return RunPlan(**infer_plan(snapshot))
