"""The stage that decides which model a run keeps. Each decision is one of `neurofed.scoring.rule`.

Before a training cycle, it stores the run's usable model as the *fallback*. Users get that model while the newer ones
are unfinished or await their decision. A cycle may make two candidates, and the better one challenges the fallback:

    a continual run                  the head refit at the start of the cycle, and the trained model
    a run with a trained round 0     its best round, and its last one
    a run with `--initial`           its last round

The first and the last kind decide before the checkpoint of the cycle's last round, and store a refused model. The
second decides after that checkpoint, because the scores of all its rounds then name a best round.
With `--max-drop`, the model of each round also challenges that of the round before.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

import numpy as np

from neurofed import flower
from neurofed.events.log import read_evaluation
from neurofed.events.summary import EVALUATED_BY_WORKERS, find_evaluator
from neurofed.options.standing import is_standing
from neurofed.report.decision import state_decision
from neurofed.scoring.best import find_best_round, rate
from neurofed.scoring.rule import Trial
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.transport.record_names import IN_USE
from neurofed.transport.tensors import model_digest
from neurofed.v1.monitor_pb2 import ModelChosen, ModelEvaluated, ReplacementChecked, RunNoted, Snapshot
from server.choice.judge import ACCEPTED_KEY, OTHER_VERSION, Judge, find_accepted_round
from server.choice.trials import ScorePairs
from server.models.versions import load_versions, roll_back
from server.rounds.checkpoint import CYCLE_START_KEY, Checkpoint, CheckpointStore
from server.rounds.evaluation import GlobalModel, Scores, combine_common_scores, combine_scores, omit_known_groups
from server.rounds.round import Round
from server.rounds.stages import Stage, StageContext

_BEST_SCORE_KEY: Final = "best-score"
_MAX_NAMES: Final = 10


@dataclass(frozen=True, slots=True)
class _CycleStart:
    """Says that a head refit has begun the cycle, so that its result is a candidate too.

    Attributes:
        fallback_round: the round of the fallback that has the start's tensors.
        constants: the start's `entries`. The run may have gone back to a model with others.
        code_digest: identifies the code that has refitted it.
    """

    fallback_round: int
    constants: Mapping[str, str]
    code_digest: str = ""


@dataclass(frozen=True, slots=True)
class _BestScore:
    """The scores on the aggregator's data of the run's model, and of the best one that it has kept so far."""

    kept: float
    best: float


@dataclass(slots=True, kw_only=True)
class ModelSelection(Stage):
    """Keeps the run's model until a challenger has proved itself.

    Attributes:
        context: the run.
        store: its checkpoints.
        read_snapshot: returns its state.
        add_classes: gives a stored model the classes that the run has added since.
        advise: see `SumsMethod.advise_after_run`.
        fixed_state: entries that the state of each checkpoint has.
        name_deployed: see `AppServices`.
    """

    context: StageContext
    store: CheckpointStore
    read_snapshot: Callable[[], Snapshot]
    add_classes: Callable[[Checkpoint], Checkpoint] = lambda checkpoint: checkpoint
    advise: Callable[[Scores, Scores], str] | None = None
    fixed_state: Mapping[str, Any] | None = None
    name_deployed: Callable[[], str] = str
    _start: _CycleStart | None = None
    _best: _BestScore | None = None
    _accepted: Sequence[int] | None = None

    @property
    def state(self) -> dict[str, Any]:
        """What the next decisions need, as far as there is any."""
        entries = {CYCLE_START_KEY: self._start, _BEST_SCORE_KEY: self._best}
        state = {key: asdict(entry) for key, entry in entries.items() if entry}
        return {**state, ACCEPTED_KEY: self._accepted} if self._accepted else state

    def start_at(self, checkpoint: Checkpoint) -> None:
        """Continue the cycle that the checkpoint is in."""
        if start := checkpoint.state.get(CYCLE_START_KEY):
            self._start = _CycleStart(start["fallback_round"], start["constants"], start.get("code_digest", ""))
        if best := checkpoint.state.get(_BEST_SCORE_KEY):
            self._best = _BestScore(**best)
        self._accepted = checkpoint.state.get(ACCEPTED_KEY)

    # -- the fallback

    def before_training(self, current: Round) -> None:
        """Store the fallback before a usable model is left behind. Load it if this round's model may be refused."""
        context, run = self.context, self.context.run
        if current.begins_cycle:
            self._start = None
        if context.is_usable(current.previous):
            # Within a cycle, the user has chosen that model
            if context.plan.stores_fallback(run) and (current.begins_cycle or context.awaits_refit):
                self._save_fallback(current)
        elif current.ends_cycle and (run.max_drop or is_standing(run)) and context.judges_only_finished(current.number):
            current.fallback = self._load_fallback() or current.fallback

    def _save_fallback(self, current: Round) -> None:
        saved = self.store.newest()
        assert saved is not None, "a usable model has a checkpoint"
        before = flower.to_numpy(current.previous.arrays)
        start = flower.to_numpy(current.model.arrays)
        changed = {name: array for name, array in start.items() if not np.array_equal(array, before[name])}
        self.store.save_fallback(replace(saved, cycle_start=changed))

        plan = self.context.plan
        is_refitted = current.model is not current.previous or (current.number == 1 and plan.start == "sums")
        if is_refitted and is_standing(self.context.run) and plan.choice != "last":
            code_digest = current.model.other_code or self.context.code_digest
            self._start = _CycleStart(saved.round_number, current.model.entries, code_digest)

    def _load_fallback(self) -> GlobalModel | None:
        stored = self.store.load_fallback()
        return self.context.restore_model(self.add_classes(stored)) if stored else None

    def _load_earlier(self, current: Round) -> GlobalModel | None:
        """The model that the run protects at the end of this round. None if it has had no trained one."""
        if not (current.ends_cycle and self.context.plan.guards_model(self.context.run)):
            return None
        if current.begins_cycle and self.context.is_usable(current.previous):
            return current.previous
        return self._load_fallback()

    def _load_start(self, current: Round, earlier: GlobalModel) -> GlobalModel | None:
        """The start of the cycle, as a model of this round. None if the run has gone back to another one since."""
        if self._start is None or self._start.constants != current.start.entries:
            return None
        stored = self.store.load_fallback()
        if stored is None or stored.round_number != self._start.fallback_round:
            return None
        tensors = {**flower.to_numpy(earlier.arrays), **stored.cycle_start}
        arrays = flower.to_record(tensors) if stored.cycle_start else earlier.arrays
        other = self.context.find_other_code(self._start.code_digest)
        return replace(current.start, round_number=current.number, arrays=arrays, is_finished=True, other_code=other)

    # -- the decisions before a checkpoint

    def after_training(self, current: Round) -> None:
        """Decide with `--max-drop`, and at the end of a cycle that may replace a model in use."""
        context, run = self.context, self.context.run
        if current.ends_cycle and not current.model.is_finished and context.is_usable(current.fallback):
            # The next cycle needs a finished start. After the last round, a resume can still finish the model
            current.refusal = "" if current.ends_run else "unfinished"
            return
        earlier = self._load_earlier(current)
        accepted_round = find_accepted_round(self._accepted, earlier.round_number) if earlier else None
        judge = Judge(context, current.number, accepted_round)
        if earlier and is_standing(run) and run.data and not run.buffer:  # these scores also show the drift
            judge.score(earlier, "workers", IN_USE)
        is_judged_below = earlier and earlier.round_number == current.fallback.round_number and not judge.obstacle
        if run.max_drop and not is_judged_below:
            self._limit_drop(current, judge)
        if earlier and current.kept.is_finished:
            self._decide_cycle(current, judge, earlier)
            current.history.insert(0, earlier)  # so that the loop deletes its constants unless it stays
        if is_standing(run) and not judge.obstacle:
            current.worker_scores = judge.find_worker_scores(current.model)

    def _limit_drop(self, current: Round, judge: Judge) -> None:
        context, model = self.context, current.model
        has_trained_fallback = current.number > 1 or context.plan.has_trained_start
        if not has_trained_fallback or (context.judges_only_finished(current.number) and not current.ends_cycle):
            return
        pairs = judge.compare_on(judge.trusted_data, current.fallback, model)
        checked = self._describe(pairs, current.fallback, model)
        if checked.obstacle or not checked.replaces:
            self._note(checked)
        if not checked.replaces:
            current.refuse(pairs.means[1])
            # A fallback that has beaten a refitted model awaits no refit
            current.fallback = replace(current.fallback, is_finished=current.fallback.is_finished or model.is_finished)

    def _decide_cycle(self, current: Round, judge: Judge, earlier: GlobalModel) -> None:
        if judge.obstacle:
            checked = ReplacementChecked(replaces=True, obstacle=judge.obstacle)
            checked.round, checked.earlier_round = current.kept.round_number, earlier.round_number
        else:
            self._choose_candidate(current, judge, earlier)
            if current.kept.identity == earlier.identity:
                return
            checked = self._challenge(current, judge, earlier)
        if not checked.replaces or checked.obstacle not in ("", self.read_snapshot().replacement.obstacle):
            self._note(checked)
        self.context.emit(checked)

    def _choose_candidate(self, current: Round, judge: Judge, earlier: GlobalModel) -> None:
        """Continue with the refitted start of the cycle if training has made it worse."""
        start = self._load_start(current, earlier)
        if start is None or current.refusal:
            return
        checked = self._describe(judge.compare(start, current.model), start, current.model)
        if not checked.replaces:
            self._note(checked)
            self.context.emit(checked)
            current.model = start
            current.is_undone = True

    def _challenge(self, current: Round, judge: Judge, earlier: GlobalModel) -> ReplacementChecked:
        challenger = current.kept
        vetoes = self._list_vetoes(judge, earlier, challenger)
        pairs = judge.compare(earlier, challenger)
        checked = self._describe(pairs, earlier, challenger, vetoes)
        if not checked.replaces:
            newest = self.store.newest()
            state, memory = self.fixed_state or {}, newest.memory if newest else {}
            refused = Checkpoint(challenger.round_number, challenger.whole, state, memory)
            self.store.save_refused(refused.attribute_to(challenger.other_code))
            current.refuse(combine_scores(judge.find_worker_scores(current.model).values()))
            current.history.insert(0, current.fallback)
            current.fallback = earlier
            checked.deployed = self.name_deployed()
            return checked
        if not pairs.has_learned_new:  # their labels may be wrong, and must not outvote the old ones in the next cycle
            self._accepted = [challenger.round_number, judge.accepted_round or 0]
        for veto in vetoes:
            self._best = _BestScore(veto.after, max(veto.before, veto.after, key=lambda one: rate(veto.score, one)))
        if earlier.other_code:  # its weights were scored with today's code, which shows only whether training harms
            checked.obstacle = OTHER_VERSION
        return checked

    def _list_vetoes(self, judge: Judge, earlier: GlobalModel, challenger: GlobalModel) -> list[Trial]:
        """On the aggregator's data, the bar is the best model so far, so that small losses cannot add up."""
        if judge.trusted_data == "workers":
            return []
        trial = judge.compare_on(judge.trusted_data, earlier, challenger).main
        if not np.isfinite(trial.before):
            return []
        # Another score of the earlier model means other examples, or a model that the user has chosen
        if self._best and self._best.kept == trial.before != self._best.best:
            trial = trial._replace(data=f"best-{trial.data}", before=self._best.best)
        return [trial._replace(allowance=self.context.run.max_drop or trial.slack)]

    def after_decision(self, current: Round) -> None:
        """The dashboard and the report show the samples of the model that stays."""
        if current.refusal == "worse" and current.ends_cycle:
            self.context.scorer.evaluator.show_samples(current.kept)

    # -- the decision after the last checkpoint

    def after_last_round(self, round_number: int) -> None:
        """Let the newest checkpoint have the chosen model. This can be repeated after a crash."""
        context = self.context
        if not context.plan.chooses_final_model(context.run) or (snapshot := self.read_snapshot()).HasField(
            "hand_over"
        ):
            return
        stored = {number: saved for number, saved in load_versions(self.store).items() if saved.is_finished}
        if 0 not in stored:
            return
        chosen = ModelChosen(automatic=True, before=snapshot.initial_metrics, after=snapshot.initial_metrics)
        if max(stored):
            chosen = self._choose_final(Judge(context, round_number), snapshot, stored)
        kept = stored[chosen.model_round]
        roll_back(self.store, chosen.model_round)
        if chosen.model_round != max(stored):
            context.scorer.evaluator.show_samples(context.restore_model(kept))
        chosen.confusion.extend(self._read_evaluation(chosen.model_round).confusion)
        chosen.model_sha256 = model_digest(context.parts.select_shared(kept.model))
        if self.advise:
            chosen.advice = self.advise(chosen.before, chosen.after if chosen.model_round else chosen.before)
        context.emit(chosen)

    def _choose_final(self, judge: Judge, snapshot: Snapshot, stored: Mapping[int, Checkpoint]) -> ModelChosen:
        start, challenger = (self.context.restore_model(stored[number]) for number in (0, max(stored)))
        if (best_round := find_best_round(snapshot)) in stored.keys() - {0, max(stored)}:
            best = self.context.restore_model(stored[best_round or 0])
            challenger = challenger if judge.compare(best, challenger).decide().replaces else best
        checked = self._describe(judge.compare(start, challenger), start, challenger)
        self.context.emit(checked)
        before: Scores = snapshot.initial_metrics
        after: Scores = self._read_evaluation(checked.round).metrics
        if checked.score and find_evaluator(before) == EVALUATED_BY_WORKERS:  # these are of the same examples
            shown = omit_known_groups(judge.find_worker_scores(start))
            before, after = combine_common_scores(shown, judge.find_worker_scores(challenger))
        kept_round = checked.round if checked.replaces else 0
        return ModelChosen(
            automatic=True, model_round=kept_round, trained_round=checked.round, before=dict(before), after=dict(after)
        )

    def _read_evaluation(self, round_number: int) -> ModelEvaluated:
        return read_evaluation(self.store.folder.parent / EVENTS_FILE, round_number)

    # -- events

    def _describe(
        self, pairs: ScorePairs, earlier: GlobalModel, challenger: GlobalModel, vetoes: Sequence[Trial] = ()
    ) -> ReplacementChecked:
        checked = pairs.decide(vetoes)
        checked.replaces |= not pairs.is_scored  # a run without examples must still learn
        checked.round, checked.earlier_round = challenger.round_number, earlier.round_number
        if pairs.main.data == "workers" and pairs.nodes:
            scorer = self.context.scorer
            unscored = scorer.list_workers().difference(map(scorer.name_worker, pairs.nodes))
            checked.unscored_workers.extend(sorted(unscored)[:_MAX_NAMES])
        return checked

    def _note(self, checked: ReplacementChecked) -> None:
        self.context.emit(RunNoted(text=state_decision(checked)))
