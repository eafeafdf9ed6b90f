"""The rounds of a run. `RoundLoop._run_round` has the stages of one round, in their order."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Protocol

from flwr.app import ConfigRecord
from flwr.serverapp import Grid
from google.protobuf.message import Message as Payload

from neurofed import flower
from neurofed.options.plan import RunPlan
from neurofed.options.spec import get_round_timeout_s
from neurofed.options.standing import ends_burst, find_burst_start, is_standing
from neurofed.transport.record_names import BURST_ROUND, CANDIDATE, MODEL_ROUND, PURPOSE, REFIT_COST, SUMS_OBSTACLE
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import RunNoted
from server.choice.comparison import ModelJudge
from server.choice.max_drop import ModelGate, ScoreComparison
from server.planning import describe_blind_choice
from server.rounds.burst_start import BurstStart
from server.rounds.checkpoint import MODEL_ROUND_KEY, UNFINISHED_KEY, Checkpoint
from server.rounds.evaluation import (
    MIN_WAIT_S,
    Evaluator,
    GlobalModel,
    Scores,
    WorkerScores,
    combine_scores,
    create_evaluated_event,
    have_same_examples,
    merge_scores,
)
from server.rounds.model_parts import ModelParts
from server.rounds.strategy import RuleStrategy


class Renewal(Protocol):
    """Recomputes parts of the model before and after training. `server.sums.renewal` does so by rounds of sums."""

    obstacle: str
    """Why the model keeps its earlier sums; empty if nothing prevents new ones."""
    is_awaited: bool
    """Whether a trained model is unfinished until `end_training` succeeds."""

    @property
    def state(self) -> dict[str, Any]:
        """The entries for a checkpoint's state."""

    @property
    def separates_cost(self) -> bool:
        """Whether the replies to a final refit carry its cost."""

    def restore(self, checkpoint: Checkpoint) -> None:
        """Continue after a checkpoint."""

    def begin_burst(self, in_use: GlobalModel, round_number: int) -> GlobalModel:
        """The model that a burst trains."""

    def end_training(self, trained: GlobalModel, *, may_wait: bool = True) -> GlobalModel:
        """The model of the last round of a run or a burst."""

    def forget_training(self) -> None:
        """Undo `end_training`."""

    def report_refusal(self, round_number: int) -> None:
        """Report that the run has refused the model of `begin_burst`."""


@dataclass(frozen=True, slots=True)
class LoopHooks:
    """How the rounds reach the rest of the aggregator.

    Attributes:
        emit: writes an event to the run's log.
        save: writes the checkpoint of a round.
        between_rounds: called before each round but the first. It raises an error if the run must stop or pause.
        finish: called once the last round has its scores, if its model is finished.
        keep_finished: keeps the checkpoint of a round, before unfinished ones follow it.
        load_finished: returns the checkpoint that was kept last, if there is one.
        save_finished: writes the finished model of a stopped run.
    """

    emit: Callable[[Payload], object]
    save: Callable[[Checkpoint], object]
    between_rounds: Callable[[], None] = lambda: None
    finish: Callable[[ModelJudge], None] = lambda _judge: None
    keep_finished: Callable[[int], None] = lambda _round_number: None
    load_finished: Callable[[], Checkpoint | None] = lambda: None
    save_finished: Callable[[Checkpoint], None] = lambda _checkpoint: None


class RoundLoop:
    """Runs rounds on any Flower `Grid`. Unlike Flower's own `Strategy.start`, it can begin at any round.

    Args:
        run: the options of the run.
        plan: its course.
        config: the configuration that each task carries.
        strategy: makes the tasks and aggregates the updates.
        grid: the workers.
        evaluator: scores models on the aggregator's test data.
        hooks: the log and the checkpoints.
        renewal: renews the model's sums; None if the task has none.
        parts: the tensors that do not travel in each round.
    """

    def __init__(
        self,
        run: RunSpec,
        plan: RunPlan,
        config: Mapping[str, Any],
        strategy: RuleStrategy,
        grid: Grid,
        evaluator: Evaluator,
        hooks: LoopHooks,
        renewal: Renewal | None = None,
        parts: ModelParts = ModelParts(),  # noqa: B008 (frozen)
    ) -> None:
        self._run = run
        self._config = config
        self._strategy = strategy
        self._grid = grid
        self._evaluator = evaluator
        self._hooks = hooks
        self._renewal = renewal
        self._awaits_sums = renewal is not None and renewal.is_awaited
        self._parts = parts
        self._plan = plan
        self._burst_start = BurstStart(plan, parts, hooks.emit)
        self._in_use: GlobalModel
        self._start_scores: tuple[int, Scores] = 0, {}
        """The round of the model that this round has started from, and the workers' new scores of it."""
        self._first_round = 1
        self._published_round = -1

    def start_at(self, checkpoint: Checkpoint, published_round: int = -1) -> None:
        """Continue after a checkpoint. `published_round` is the newest round whose scores are in the log."""
        self._strategy.restore(checkpoint.state, checkpoint.memory)
        if self._renewal:
            self._renewal.restore(checkpoint)
        self._burst_start.restore(checkpoint)
        model_round = checkpoint.model_round
        is_finished = checkpoint.is_finished
        if self._awaits_sums and model_round and UNFINISHED_KEY not in checkpoint.state:
            is_last = checkpoint.round_number == self._plan.rounds
            is_finished = is_last or self._plan.ends_training(self._run, model_round)
        self._in_use = replace(self._parts.divide(model_round, checkpoint.model), is_finished=is_finished)
        self._first_round = checkpoint.round_number + 1
        self._published_round = min(published_round, checkpoint.round_number)  # repeated rounds are scored again

    def run(self) -> None:
        """Run the rest of the plan's rounds, and wait for the last scores. Workers do not score a random start."""
        last_round = self._plan.rounds
        try:
            with self._evaluator.thread:
                is_unscored = self._first_round == 1 and self._published_round < 0
                if is_unscored and self._plan.has_trained_start and self._run.data and self._strategy.workers_evaluate:
                    self._score_start()
                self._publish(self._first_round - 1, 0.0)
                if self._first_round > last_round and not self._in_use.is_finished:
                    self._repeat_last_sums()
                for round_number in range(self._first_round, last_round + 1):
                    self._run_round(round_number)
                    if round_number < last_round:
                        self._hooks.between_rounds()
                self._evaluator.thread.wait()
                if self._in_use.is_finished:
                    self._hooks.finish(self._create_judge(last_round))
        finally:
            self._close()

    def finish_stopped_run(self) -> None:
        """Give the newest model its last sums. Its checkpoint stays, so a resumed run still gets the same weights."""
        assert self._renewal is not None
        round_number = self._first_round - 1
        try:
            with self._evaluator.thread:
                model = self._renewal.end_training(replace(self._in_use, round_number=round_number), may_wait=False)
                if not model.is_finished:
                    return
                if self._run.trace and not self._renewal.separates_cost:
                    self._hooks.emit(RunNoted(text="the modelled energy may lack the passes of the sums at a stop"))
                asks_workers = self._strategy.workers_evaluate
                by_node = self.score_at_workers(round_number, model, CANDIDATE) if asks_workers else {}
                scores = merge_scores(combine_scores(by_node.values()), self._evaluator.score(model))
                self._emit_scores(model, scores, 0.0, 0.0)
                self._hooks.save_finished(self._create_checkpoint(round_number, model))
                self._parts.discard([model], self._in_use)
        finally:
            self._close()

    def _close(self) -> None:
        self._strategy.close(self._grid)
        if self._strategy.bases:
            self._strategy.bases.remove_file()

    def score_at_workers(self, round_number: int, model: GlobalModel, purpose: str) -> Mapping[int, WorkerScores]:
        """Let the workers score any model on their held-out examples of a round. Returns the scores by node."""
        config = {**self._create_score_config(round_number, model), PURPOSE: purpose, MODEL_ROUND: model.round_number}
        return self._strategy.score_at_workers(round_number, model.arrays, config, self._grid)

    def _score_start(self) -> None:
        """Score round 0. If no worker has examples to choose on, tell the user before the training."""
        plan = self._plan
        found = self._score_everywhere(self._in_use, time.monotonic(), get_round_timeout_s(self._run))
        workers_choose = plan.chooses_final_model(self._run) and plan.choice_data == "workers"
        if workers_choose and plan.rounds and not found and not self._create_judge(0).score(self._in_use):
            self._hooks.emit(RunNoted(text=describe_blind_choice(plan)))

    def _run_round(self, round_number: int) -> None:
        began_s = time.monotonic()
        strategy = self._strategy
        grid = self._grid
        # Sum, if a burst begins
        start = self._in_use
        if is_standing(self._run) and find_burst_start(self._run, round_number) == round_number:
            start = self._begin_burst(round_number)
        # Train
        config = self._create_train_config(round_number, start)
        tasks = strategy.configure_train(round_number, start.arrays, config, grid)
        earlier = self._find_earlier_model(round_number)
        gate = self._create_gate(round_number, earlier)
        self._start_scores = earlier.round_number, gate.start_scores
        replies = strategy.send(round_number, tasks, grid)
        # Aggregate
        arrays, _ = strategy.aggregate_train(round_number, replies)
        trained = replace(start, round_number=round_number, arrays=arrays, is_finished=not self._awaits_sums)
        self._end_round(earlier, start, trained, gate, began_s)

    def _repeat_last_sums(self) -> None:
        """Continue a run that has all its rounds, but whose last sums have failed."""
        round_number = self._plan.rounds
        earlier = self._find_earlier_model(round_number)
        trained = replace(self._in_use, round_number=round_number)
        self._published_round = round_number - 1
        self._end_round(earlier, trained, trained, self._create_gate(round_number, earlier), time.monotonic())

    def _end_round(
        self, earlier: GlobalModel, start: GlobalModel, trained: GlobalModel, gate: ModelGate, began_s: float
    ) -> None:
        """The stages after `start` has become `trained`. If the result is refused, the run goes back to `earlier`."""
        round_number = trained.round_number
        previous = self._in_use
        is_last = self._plan.ends_training(self._run, round_number)
        # Sum, and compare with the burst's start, if a burst or the run ends
        candidate = self._end_training(trained) if is_last else trained
        # Evaluate, if the decision needs it
        lacks_sums = is_last and not candidate.is_finished and self._is_usable(earlier)
        comparison = None if lacks_sums else gate.compare(candidate)
        is_worse = comparison is not None and comparison.is_worse(self._run.max_drop)
        # Accept or refuse. A burst without its sums is refused too, because the next one needs a finished start
        is_refused = is_worse or (lacks_sums and round_number < self._plan.rounds)
        kept = earlier if is_refused else candidate
        if is_worse and candidate.is_finished:  # the earlier model has beaten the sums, so it awaits none
            kept = earlier if earlier.is_finished else replace(earlier, is_finished=True)
        if kept.arrays is not trained.arrays and kept.arrays is not start.arrays:
            self._send_whole(kept)
        self._parts.discard((previous, earlier, start, candidate), kept)
        self._in_use = kept
        if is_refused:
            self._refuse(candidate, comparison, began_s)
            if self._renewal and is_worse and start.entries != earlier.entries:
                self._renewal.report_refusal(round_number)
        else:
            self._accept(candidate, comparison, began_s)
        round_s = time.monotonic() - began_s
        # Checkpoint
        if self._is_usable(previous) and not kept.is_finished:
            self._hooks.keep_finished(round_number - 1)
        self._hooks.save(self._create_checkpoint(round_number, kept))
        # Publish
        self._publish(round_number, round_s)

    def _create_checkpoint(self, round_number: int, model: GlobalModel) -> Checkpoint:
        state = {**self._strategy.state, **self._burst_start.state}
        if self._renewal:
            state |= self._renewal.state
        if self._awaits_sums:
            state[UNFINISHED_KEY] = not model.is_finished
        if model.round_number != round_number:
            state[MODEL_ROUND_KEY] = model.round_number
        return Checkpoint(round_number, model.whole, state, self._strategy.arrays)

    def _is_usable(self, model: GlobalModel) -> bool:
        return model.is_finished and (model.round_number > 0 or self._plan.has_trained_start)

    def _judges_only_finished(self, round_number: int) -> bool:
        """A run from random weights has no finished model to compare with, until its first burst has ended."""
        follows_burst = is_standing(self._run) and find_burst_start(self._run, round_number) > 1
        return self._awaits_sums and (self._plan.has_trained_start or follows_burst)

    def _find_earlier_model(self, round_number: int) -> GlobalModel:
        """The model that stays if this round's is refused."""
        may_refuse = self._run.max_drop or is_standing(self._run)
        is_last = self._plan.ends_training(self._run, round_number)
        if self._in_use.is_finished or not (may_refuse and is_last and self._judges_only_finished(round_number)):
            return self._in_use
        finished = self._hooks.load_finished()
        return self._parts.divide(finished.model_round, finished.model) if finished else self._in_use

    def _begin_burst(self, round_number: int) -> GlobalModel:
        start = self._in_use
        if self._renewal:
            start = self._renewal.begin_burst(start, round_number)
        is_renewed = start is not self._in_use
        if is_renewed:
            self._send_whole(start)
        follows_first_sums = round_number == 1 and self._plan.start == "sums"
        self._burst_start.remember(start, has_new_sums=is_renewed or follows_first_sums)
        return start

    def _end_training(self, trained: GlobalModel) -> GlobalModel:
        candidate = self._renewal.end_training(trained) if self._renewal else trained
        if not candidate.is_finished:
            return candidate
        chosen = self._burst_start.choose(trained, candidate, self._create_judge(trained.round_number))
        if self._renewal and chosen is not candidate:
            self._renewal.forget_training()
            self._parts.discard([candidate], chosen)
        return chosen

    def _create_judge(self, round_number: int) -> ModelJudge:
        score_at_workers = partial(self.score_at_workers, round_number)
        workers = self._strategy.create_pool(self._grid).list_workers()
        return ModelJudge(self._run, self._plan, self._evaluator, score_at_workers, self._strategy.name_worker, workers)

    def _send_whole(self, model: GlobalModel) -> None:
        """Workers get all of a model that sums have set. A lossy codec would send its constants, but not its head."""
        self._strategy.start_from(flower.to_numpy(model.arrays))

    def _create_train_config(self, round_number: int, start: GlobalModel) -> ConfigRecord:
        older = {} if start.round_number == round_number - 1 else {MODEL_ROUND: start.round_number}
        config = ConfigRecord({**self._config, **start.entries, **older})
        if self._renewal and self._plan.sums_in_bursts and ends_burst(self._run, round_number - 1):
            config[SUMS_OBSTACLE] = self._renewal.obstacle
        if self._renewal and self._renewal.separates_cost:
            config[REFIT_COST] = round_number
        return config

    def _create_score_config(self, round_number: int, model: GlobalModel) -> dict[str, Any]:
        burst = {BURST_ROUND: find_burst_start(self._run, round_number)} if is_standing(self._run) else {}
        return {**self._config, **model.entries, **burst}

    def _create_gate(self, round_number: int, earlier: GlobalModel) -> ModelGate:
        score = partial(self.score_at_workers, round_number)
        is_judged = self._plan.ends_training(self._run, round_number) or not self._judges_only_finished(round_number)
        return ModelGate(self._run, self._plan, round_number, earlier, self._evaluator, score, is_judged=is_judged)

    def _refuse(self, model: GlobalModel, comparison: ScoreComparison | None, began_s: float) -> None:
        """The log gets the scores of a refused model, and the reason. Only an unfinished one has no comparison."""
        if model.round_number >= self._first_round:  # else an earlier process has aggregated it
            self._strategy.roll_back_round()
        scores = self._evaluator.score(model) or (comparison.candidate if comparison else {})
        self._emit_scores(model, scores, time.monotonic() - began_s, 0.0, refused=True)
        fault = "worse" if comparison else "unfinished"
        older = self._in_use.round_number
        self._emit_note(model.round_number, f"its model is {fault}, so the run continues from that of round {older}")

    def _accept(self, model: GlobalModel, comparison: ScoreComparison | None, began_s: float) -> None:
        """Use the new model. With private data the workers score it now, as they cannot while they train."""
        round_number = model.round_number
        if comparison and not comparison.has_both_scores:
            self._emit_note(round_number, "--max-drop cannot judge its model, because no held-out example was scored")
        elif comparison and self._run.max_drop_metric not in ("", comparison.compared_metric):
            wanted = self._run.max_drop_metric
            compared = comparison.compared_metric
            self._emit_note(round_number, f"--max-drop has compared {compared}, because no {wanted} was reported")
        if self._strategy.workers_evaluate:
            self._score_everywhere(model, began_s, max(MIN_WAIT_S, time.monotonic() - began_s))

    def _score_everywhere(self, model: GlobalModel, began_s: float, limit_s: float) -> Scores:
        """Write the scores of the run's model to the log: those on the test data, and the workers'. Returns these."""
        round_number = model.round_number
        evaluating_s = time.monotonic()
        tasks = self._strategy.configure_evaluate(
            round_number, model.arrays, ConfigRecord(self._create_score_config(round_number, model)), self._grid
        )
        workers = self._strategy.collect_scores(round_number, self._grid.send_and_receive(tasks, timeout=limit_s))
        scores = merge_scores(workers, self._evaluator.score(model))
        now_s = time.monotonic()
        self._emit_scores(model, scores, now_s - began_s, now_s - evaluating_s, workers=workers)
        return workers

    def _emit_scores(
        self,
        model: GlobalModel,
        scores: Scores,
        wall_s: float,
        evaluation_s: float,
        *,
        refused: bool = False,
        workers: Scores | None = None,
    ) -> None:
        round_number = model.round_number
        event = create_evaluated_event(round_number, scores, wall_s, evaluation_s, refused=refused)
        event.unfinished = not model.is_finished
        earlier_round, earlier = self._start_scores
        if ends_burst(self._run, round_number - 1) and have_same_examples(earlier, workers or scores):
            event.earlier_round = earlier_round
            event.earlier_metrics.update({name: score for name, score in earlier.items() if "/" not in name})
        self._hooks.emit(event)
        self._published_round = round_number

    def _publish(self, round_number: int, round_s: float) -> None:
        """Score the model of a round while the workers train the next, unless the log has its scores."""
        if self._published_round < round_number == self._in_use.round_number:
            self._evaluator.publish(self._in_use, round_s)

    def _emit_note(self, round_number: int, text: str) -> None:
        self._hooks.emit(RunNoted(text=f"round {round_number}: {text}"))
