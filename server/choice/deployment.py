"""The stage that compares a run's model with the deployed model of another run, which it would replace.

That model may have another preset or workload, so it is scored with its own network. The result goes into the run's
log, and the boards switch only when the log allows it. So a restart in between repeats the comparison.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from neurofed import flower, metrics
from neurofed.errors import CheckpointError, ConfigError, DataError
from neurofed.events.summary import one_line
from neurofed.options.compatibility import adds_noise
from neurofed.options.standing import is_standing
from neurofed.report.decision import state_decision
from neurofed.scoring.best import balances_classes
from neurofed.scoring.rule import MIN_EXAMPLES_ACROSS_RUNS
from neurofed.transport.record_names import ACCEPTED_ROUND, CANDIDATE, COMPARED, UNSEEN_BY
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ReplacementChecked, RunNoted, Snapshot
from server.choice.judge import ACCEPTED_KEY, OTHER_VERSION, UNCOVERED_CHOICE, Judge, find_accepted_round
from server.choice.trials import ScorePairs
from server.models.deployments import RunModel
from server.models.lineage import Lineage
from server.models.versions import load_version
from server.rounds.aggregator_data import AggregatorData
from server.rounds.checkpoint import Checkpoint
from server.rounds.evaluation import GlobalModel, InlineWork, NodeScores, Scores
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
        name_deployed: see `AppServices`.
    """

    context: StageContext
    classes: tuple[str, ...]
    class_digest: str | None
    test_folder: Path | None
    read_snapshot: Callable[[], Snapshot]
    find_rival: Callable[[int], RunModel | None]
    name_deployed: Callable[[], str]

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
        checked.deployed = "" if checked.replaces else self.name_deployed()
        self.context.emit(RunNoted(text=state_decision(checked)))
        self.context.emit(checked)

    def _compare(self, rival: RunModel, model: GlobalModel, round_number: int) -> ReplacementChecked:
        stored = StoredRun(self.context.parts.folder.parent / rival.run_id)
        checkpoint = stored.load_checkpoint(rival.round_number)
        rival_run = Lineage.read(stored.beginning.spec, checkpoint).set_classes(stored.beginning.spec)
        judge = Judge(self.context, round_number)
        accepted_round = find_accepted_round(checkpoint.state.get(ACCEPTED_KEY), rival.round_number)
        entries = {UNSEEN_BY: rival.run_id, ACCEPTED_ROUND: str(accepted_round)}
        try:
            if stored.find_code(checkpoint).digest not in ("", get_training_digest(rival_run.workload)):
                raise _IncomparableError(OTHER_VERSION)
            if model.other_code:
                raise _IncomparableError("another version of the package has trained this run's model")
            before = self._score_rival(judge, rival_run, checkpoint, round_number, entries)
        except (ConfigError, DataError) as error:
            raise _IncomparableError(f"that model cannot be scored here ({one_line(str(error))})") from None
        if judge.trusted_data == "workers":
            model = replace(model, entries={**model.entries, **entries, COMPARED: "1"})
            after = self.context.scorer.score_at_workers(round_number, model, CANDIDATE)
        else:
            after = judge.score(model, judge.trusted_data)
        run = copy.copy(self.context.run)
        if balances_classes(rival_run):  # else a model that ignores the rare classes would win
            run.max_drop_metric = run.max_drop_metric or metrics.BALANCED_ACCURACY
        pairs = ScorePairs(run, judge.trusted_data, before, after)
        if not _have_same_references(*pairs.means):
            raise _IncomparableError(_OTHER_EXAMPLES)
        checked = pairs.decide()
        if checked.replaces and _are_too_few(pairs):
            checked.replaces, checked.are_too_few = False, True
        return checked

    def _score_rival(
        self, judge: Judge, run: RunSpec, checkpoint: Checkpoint, round_number: int, entries: Mapping[str, str]
    ) -> NodeScores:
        settings = registry.read_settings(run)
        task = as_task(registry.load(run.workload).prepare(settings, run.seed))
        self._require_same_task(run, settings, Lineage.read(run, checkpoint).classes or task.classes)
        if self.class_digest and Lineage.read(run, checkpoint).class_digest not in (None, "", self.class_digest):
            raise _IncomparableError("they have other classes")
        if judge.obstacle:
            raise _IncomparableError(judge.obstacle)
        data = AggregatorData(run, settings, task, self.test_folder)
        network = task.build_model()
        if personal_names(task, network):
            raise _IncomparableError("that model has personal layers")
        model = GlobalModel(checkpoint.model_round, flower.to_record(checkpoint.model))
        if judge.trusted_data == "workers":
            if adds_noise(run):
                raise _IncomparableError(UNCOVERED_CHOICE)
            config = {**self._create_rival_config(run), **entries, COMPARED: "0"}
            return self.context.scorer.score_foreign_model(round_number, model, config)
        device.place(network)
        evaluator = data.create_evaluator(
            self.context.plan, network, self.context.parts.folder, self.context.emit, InlineWork()
        )
        return evaluator.score_for_choice(model, on_validation_data=judge.trusted_data == "validation")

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


def _are_too_few(pairs: ScorePairs) -> bool:
    """A worker that hides its number of examples has at least one. A test set of unknown size is the user's choice."""
    examples = pairs.main.examples or len(pairs.nodes)
    is_known = pairs.main.data == "workers" or examples > 1
    return is_known and examples < MIN_EXAMPLES_ACROSS_RUNS


def _have_same_references(first: Scores, second: Scores) -> bool:
    """A method that needs no run scores the same on the same examples. It does not at another scale, for example."""
    names = (name for name in first.keys() & second.keys() if name.endswith(f"/{metrics.BICUBIC}"))
    return all(math.isclose(first[name], second[name], rel_tol=1e-3) for name in names)
