"""The stage that compares a run's model with the deployed model of another run, which it would replace.

That model may have another preset or workload, so it is scored with its own network. The result goes into the run's
log, and the boards switch only when the log allows it. So a restart in between repeats the comparison.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from neurofed import flower, metrics
from neurofed.errors import CheckpointError, ConfigError, DataError
from neurofed.events.summary import one_line
from neurofed.options.compatibility import adds_noise
from neurofed.options.standing import is_standing
from neurofed.report.replacement import describe_scores
from neurofed.scoring.best import balances_classes
from neurofed.transport.record_names import COMPARED, UNSEEN_BY
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ReplacementChecked, RunNoted, Snapshot
from server.choice.comparison import ModelJudge
from server.choice.replacement import OTHER_VERSION, UNCOVERED_CHOICE, check_replacement, create_judge, find_obstacle
from server.models.deployments import RunModel
from server.models.lineage import Lineage
from server.models.versions import load_version
from server.rounds.aggregator_data import AggregatorData
from server.rounds.checkpoint import Checkpoint
from server.rounds.evaluation import GlobalModel, InlineWork, NodeScores, combine_common_scores
from server.rounds.round import Round
from server.rounds.stages import Stage, StageContext
from server.stored_run import StoredRun
from workloads import registry
from workloads.task import as_task
from workloads.trained_code import get_training_digest
from workloads.training import device
from workloads.training.personal import personal_names
from workloads.traits import describe_settings

_OTHER_EXAMPLES: Final = "the two models are not scored on the same examples"


class _IncomparableError(Exception):
    """Says why the two models cannot be compared."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Deployment(Stage):
    """Decides whether the boards may switch to this run, at its end or at the end of each training cycle.

    Attributes:
        context: the run.
        classes: the names of its model's outputs.
        class_digest: see `Lineage`.
        test_folder: the aggregator's test data.
        read_snapshot: returns the run's state.
        find_rival: given a round of this run, returns the deployed model of another run that its model would replace.
    """

    context: StageContext
    classes: tuple[str, ...]
    class_digest: str | None
    test_folder: Path | None
    read_snapshot: Callable[[], Snapshot]
    find_rival: Callable[[int], RunModel | None]

    def after_decision(self, current: Round) -> None:
        """A continual run offers the model of each cycle."""
        if not (is_standing(self.context.run) and current.ends_cycle and self.context.is_usable(current.kept)):
            return
        if rival := self.find_rival(current.kept.round_number):
            self._decide(rival, current.kept, current.number)

    def after_last_round(self, round_number: int) -> None:
        """Any other run offers the model that it has chosen."""
        if is_standing(self.context.run):
            return
        model_round = self.read_snapshot().model_round
        if (rival := self.find_rival(model_round)) and (kept := load_version(self.context.parts.folder)):
            self._decide(rival, self.context.restore_model(kept), round_number)

    def _decide(self, rival: RunModel, model: GlobalModel, round_number: int) -> None:
        try:
            checked = self._compare(rival, model, round_number)
        except _IncomparableError as error:
            checked = ReplacementChecked(obstacle=str(error))
        except CheckpointError as error:  # a lost model is worth nothing to a new board
            checked = ReplacementChecked(replaces=True, obstacle=one_line(str(error)))
        checked.round = model.round_number
        checked.earlier_run = rival.run_id
        checked.earlier_round = rival.round_number
        if checked.replaces:
            reason = checked.obstacle or describe_scores(checked)
            self.context.emit(RunNoted(text=f"this run's model replaces that of run {rival.run_id}: {reason}"))
        self.context.emit(checked)

    def _compare(self, rival: RunModel, model: GlobalModel, round_number: int) -> ReplacementChecked:
        stored = StoredRun(self.context.parts.folder.parent / rival.run_id)
        checkpoint = stored.load_checkpoint(rival.round_number)
        origin = Lineage.read(stored.beginning.spec, checkpoint)
        rival_run = origin.set_classes(stored.beginning.spec)
        judge = create_judge(self.context, round_number)
        if balances_classes(rival_run):  # else a model that ignores the rare classes would win
            judge = replace(judge, run=copy.copy(self.context.run))
            judge.run.max_drop_metric = judge.run.max_drop_metric or metrics.BALANCED_ACCURACY
        try:
            if stored.find_code(checkpoint).digest not in ("", get_training_digest(rival_run.workload)):
                raise _IncomparableError(OTHER_VERSION)
            if model.other_code:
                raise _IncomparableError("another version of the package has trained this run's model")
            before = self._score_rival(judge, rival, rival_run, checkpoint, round_number)
        except (ConfigError, DataError) as error:
            raise _IncomparableError(f"that model cannot be scored here ({one_line(str(error))})") from None
        after = judge.score(replace(model, entries={**model.entries, UNSEEN_BY: rival.run_id}), 1)
        same = {node: one for node, one in before.items() if node in after and one.examples == after[node].examples}
        if before.keys() & after.keys() and not (same and _have_same_references(same, after)):
            raise _IncomparableError(_OTHER_EXAMPLES)
        return check_replacement(judge, same or before, after)

    def _score_rival(
        self, judge: ModelJudge, rival: RunModel, run: RunSpec, checkpoint: Checkpoint, round_number: int
    ) -> NodeScores:
        settings = registry.read_settings(run)
        task = as_task(registry.load(run.workload).prepare(settings, run.seed))
        self._require_same_task(run, settings, Lineage.read(run, checkpoint).classes or task.classes)
        if self.class_digest and Lineage.read(run, checkpoint).class_digest not in (None, "", self.class_digest):
            raise _IncomparableError("they have other classes")
        if obstacle := find_obstacle(self.context):
            raise _IncomparableError(obstacle)
        data = AggregatorData(run, settings, task, self.test_folder)
        network = task.build_model()
        if personal_names(task, network):
            raise _IncomparableError("that model has personal layers")
        model = GlobalModel(rival.round_number, flower.to_record(checkpoint.model), is_shown=False)
        if judge.plan.choice_data == "workers":
            if adds_noise(run):
                raise _IncomparableError(UNCOVERED_CHOICE)
            config = {**self._create_rival_config(run), UNSEEN_BY: rival.run_id, COMPARED: "0"}
            return self.context.scorer.score_foreign_model(round_number, model, config)
        device.place(network)
        evaluator = data.create_evaluator(
            self.context.plan, network, self.context.parts.folder, self.context.emit, InlineWork()
        )
        return replace(judge, evaluator=evaluator).score(model)

    def _require_same_task(self, rival_run: RunSpec, rival_settings: object, classes: tuple[str, ...]) -> None:
        theirs, ours = describe_settings(rival_settings), describe_settings(registry.read_settings(self.context.run))
        is_same_workload = rival_run.workload == self.context.run.workload
        are_classifiers = theirs.classes is not None and ours.classes is not None
        if not is_same_workload and not (are_classifiers and self.context.run.data):
            raise _IncomparableError(f"that is a model of the workload {rival_run.workload}")
        if not self.context.run.data and (theirs.data, theirs.folder) != (ours.data, ours.folder):
            raise _IncomparableError(_OTHER_EXAMPLES)
        if are_classifiers and (others := sorted(set(classes) ^ set(self.classes))):
            raise _IncomparableError(f"they have other classes ({one_line(', '.join(others), 100)})")

    def _create_rival_config(self, rival_run: RunSpec) -> dict[str, Any]:
        """This run's options with the rival's network. So this run's privacy and relays apply to both scores."""
        run = copy.copy(self.context.run)
        for name in ("settings", "resolved_settings", "late_layers", "replay", "new_classes"):
            run.ClearField(name)
        run.workload, run.preset, run.seed = rival_run.workload, rival_run.preset, rival_run.seed
        run.settings.update(rival_run.settings)
        run.resolved_settings.update(rival_run.resolved_settings)
        return Lineage(class_digest=self.class_digest).task_config(run, self.read_snapshot().started_unix_s)


def _have_same_references(before: NodeScores, after: NodeScores) -> bool:
    """A method that needs no run scores the same on the same examples. It does not at another scale, for example."""
    first, second = combine_common_scores(before, after)
    names = (name for name in first.keys() & second.keys() if name.endswith(f"/{metrics.BICUBIC}"))
    return all(math.isclose(first[name], second[name], rel_tol=1e-3) for name in names)
