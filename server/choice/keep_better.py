"""The stage that decides which model a run keeps.

Before a training cycle, it stores the run's usable model as the *fallback*. Users get that model while the newer ones
are unfinished. After the cycle:

    the head refit has failed        the fallback stays the run's model
    training has not beaten it       the run keeps the start of the cycle: the fallback, after any refit at that start
    otherwise                        the run keeps the trained model

A continual run decides before the checkpoint of a cycle's last round, because the next cycle trains the result. Any
other run is one cycle. It decides after that checkpoint, because the scores of all its rounds then name a best round.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any, NamedTuple

import numpy as np

from neurofed import flower, metrics
from neurofed.events.log import read_evaluation
from neurofed.events.summary import EVALUATED_BY_WORKERS, find_evaluator
from neurofed.options.standing import is_standing
from neurofed.report.gain import describe_comparison
from neurofed.scoring.best import find_best_round
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.transport.tensors import model_digest
from neurofed.v1.monitor_pb2 import ModelChosen, ModelEvaluated, ModelsCompared, RunNoted, Snapshot
from server.choice.comparison import ModelJudge
from server.models.versions import load_versions, roll_back
from server.rounds.checkpoint import CYCLE_START_KEY, Checkpoint, CheckpointStore
from server.rounds.evaluation import GlobalModel, NodeScores, Scores, combine_common_scores
from server.rounds.round import Round
from server.rounds.stages import Stage, StageContext


@dataclass(frozen=True, slots=True)
class _CycleStart:
    """Says that a continual run will compare the end of its cycle with the start.

    Attributes:
        fallback_round: the round of the fallback that has the start's tensors.
        constants: the start's `entries`. The run may have gone back to a model with others.
        lacks_examples: whether its head is older than the cycle, so that only training learns the new examples.
        code_digest: identifies the code that has trained or refitted it.
    """

    fallback_round: int
    constants: Mapping[str, str]
    lacks_examples: bool = False
    code_digest: str = ""


class Outcome(NamedTuple):
    """The round that was compared with round 0, whether it is kept, and the reported scores of both."""

    trained_round: int
    keeps_trained: bool
    before: Scores
    after: Scores


class KeepBetter(Stage):
    """Keeps the start of each training cycle, unless training has made a better model.

    Args:
        context: the run.
        store: its checkpoints.
        read_snapshot: returns its state.
        add_classes: gives a stored model the classes that the run has added since.
        advise: see `SumsMethod.advise_after_run`.
    """

    def __init__(
        self,
        context: StageContext,
        store: CheckpointStore,
        read_snapshot: Callable[[], Snapshot],
        add_classes: Callable[[Checkpoint], Checkpoint] = lambda checkpoint: checkpoint,
        advise: Callable[[Scores, Scores], str] | None = None,
    ) -> None:
        self._context = context
        self._run = context.run
        self._plan = context.plan
        self._store = store
        self._read_snapshot = read_snapshot
        self._add_classes = add_classes
        self._advise = advise
        self._start: _CycleStart | None = None

    @property
    def state(self) -> dict[str, Any]:
        """The start of the cycle, if it will be compared."""
        return {CYCLE_START_KEY: asdict(self._start)} if self._start else {}

    def start_at(self, checkpoint: Checkpoint) -> None:
        """Continue the cycle that the checkpoint is in."""
        if stored := checkpoint.state.get(CYCLE_START_KEY):
            self._start = _CycleStart(**stored)

    def after_first_scores(self, model: GlobalModel, workers: Scores) -> None:
        """If no worker has examples to choose on, tell the user before the training."""
        plan = self._plan
        workers_choose = plan.chooses_final_model(self._run) and plan.choice_data == "workers"
        if not workers_choose or not plan.rounds or workers or self._create_judge(0).score(model):
            return
        kept = "round 0, whatever the training gains"
        if plan.trusts_training:
            kept = "its last model, even if that is worse"
        text = (
            f"no worker has scored a held-out example, so the run will keep {kept}: give the workers more examples, or "
            "the aggregator a folder `val`"
        )
        self._context.emit(RunNoted(text=text))

    # -- the fallback

    def before_training(self, current: Round) -> None:
        """Store the fallback before a usable model is left behind. Load it if this round's model may be refused."""
        context = self._context
        if current.begins_cycle:
            self._start = None
        if context.is_usable(current.previous):
            if current.begins_cycle or context.awaits_refit:  # within a cycle, the user has chosen that model
                self._save_fallback(current)
            return
        may_refuse = current.ends_cycle and (self._run.max_drop or is_standing(self._run))
        if may_refuse and context.judges_only_finished(current.number) and (stored := self._store.load_fallback()):
            current.fallback = context.restore_model(self._add_classes(stored))

    def _save_fallback(self, current: Round) -> None:
        saved = self._store.newest()
        assert saved is not None, "a usable model has a checkpoint"
        before = flower.to_numpy(current.previous.arrays)
        start = flower.to_numpy(current.model.arrays)
        changed = {name: array for name, array in start.items() if not np.array_equal(array, before[name])}
        self._store.save_fallback(replace(saved, cycle_start=changed))

        plan = self._plan
        is_refitted = current.model is not current.previous or (current.number == 1 and plan.start == "sums")
        is_comparable = is_refitted or (plan.choice == "compared" and plan.has_trained_start)
        if current.begins_cycle and is_standing(self._run) and plan.choice != "last" and is_comparable:
            lacks_examples = plan.start == "sums" and not is_refitted
            code_digest = current.model.other_code or self._context.code_digest
            self._start = _CycleStart(saved.round_number, current.model.entries, lacks_examples, code_digest)

    def _load_start(self, current: Round) -> GlobalModel | None:
        """The start of the cycle, as a model of this round. None if the run has gone back to another one since."""
        if self._start is None or self._start.constants != current.start.entries:
            return None
        stored = self._store.load_fallback()
        if stored is None or stored.round_number != self._start.fallback_round:
            return None
        tensors = {**self._add_classes(stored).model, **stored.cycle_start}
        arrays = flower.to_record({name: tensors[name] for name in current.start.arrays})
        other = self._context.find_other_code(self._start.code_digest)
        return replace(current.start, round_number=current.number, arrays=arrays, is_finished=True, other_code=other)

    # -- the decision

    def after_training(self, current: Round) -> None:
        """Decide at the end of a continual run's cycle."""
        if not current.ends_cycle:
            return
        if not current.model.is_finished:
            # The next cycle needs a finished start. After the last round, a resume can still finish the model
            if self._context.is_usable(current.fallback) and not current.ends_run:
                current.refusal = "unfinished"
            return
        if (start := self._load_start(current)) is None:
            return
        judge = self._create_judge(current.number)
        compared = self._compare_cycle(judge, judge.score(start), judge.score(current.model, 1), current.number)
        self._context.emit(compared)
        if not compared.keeps_trained:
            text = describe_comparison(compared, self._plan, of_burst=True)
            self._context.emit(RunNoted(text=f"round {current.number}: {text}"))
            current.model = start
            current.is_undone = True

    def after_last_round(self, round_number: int) -> None:
        """Let the newest checkpoint of any other run have the chosen model. This can be repeated after a crash."""
        snapshot = self._read_snapshot()
        if not self._plan.chooses_final_model(self._run) or snapshot.HasField("hand_over"):
            return
        stored = {number: saved for number, saved in load_versions(self._store).items() if saved.is_finished}
        if 0 not in stored:
            return
        outcome = Outcome(0, False, snapshot.initial_metrics, snapshot.initial_metrics)
        if max(stored):
            outcome = self._compare_run(self._create_judge(round_number), snapshot, stored)
        chosen = outcome.trained_round if outcome.keeps_trained else 0
        roll_back(self._store, chosen)
        parts = self._context.parts
        model = self._context.restore_model(stored[chosen])
        if chosen != max(stored):
            self._context.scorer.evaluator.show_samples(model)
        kept_scores = outcome.after if chosen else outcome.before
        self._context.emit(
            ModelChosen(
                model_round=chosen,
                confusion=self._read_evaluation(chosen).confusion,
                automatic=True,
                model_sha256=model_digest(parts.select_shared(stored[chosen].model)),
                trained_round=outcome.trained_round,
                before=dict(outcome.before),
                after=dict(outcome.after),
                advice=self._advise(outcome.before, kept_scores) if self._advise else "",
            )
        )

    def _compare_cycle(self, judge: ModelJudge, before: NodeScores, after: NodeScores, number: int) -> ModelsCompared:
        compared = judge.compare(before, after, number)
        if compared.verdict == "undecided" and self._start and self._start.lacks_examples:
            compared.keeps_trained = True
        return compared

    def _compare_run(self, judge: ModelJudge, snapshot: Snapshot, stored: Mapping[int, Checkpoint]) -> Outcome:
        score_round = functools.cache(lambda number: self._score_stored(judge, stored[number], number))
        best = find_best_round(snapshot)
        best_scores = self._plan.select_choosing_scores(self._read_evaluation(best or 0).metrics)
        compared = judge.compare_rounds(score_round, max(stored), best if best in stored else None, best_scores)
        self._context.emit(compared)
        before: Scores = snapshot.initial_metrics
        after: Scores = self._read_evaluation(compared.round).metrics
        if compared.score and find_evaluator(before) == EVALUATED_BY_WORKERS:  # these are of the same examples
            shown = {node: one for node, one in score_round(0).items() if metrics.KNOWN_GROUPS not in one.scores}
            before, after = combine_common_scores(shown, score_round(compared.round))
        return Outcome(compared.round, compared.keeps_trained, before, after)

    def _create_judge(self, round_number: int) -> ModelJudge:
        scorer = self._context.scorer
        at_workers = functools.partial(scorer.score_at_workers, round_number)
        return ModelJudge(
            self._run, self._plan, scorer.evaluator, at_workers, scorer.name_worker, scorer.list_workers()
        )

    def _score_stored(self, judge: ModelJudge, checkpoint: Checkpoint, number: int = 0) -> NodeScores:
        return judge.score(self._context.restore_model(checkpoint), number)

    def _read_evaluation(self, round_number: int) -> ModelEvaluated:
        return read_evaluation(self._store.folder.parent / EVENTS_FILE, round_number)
