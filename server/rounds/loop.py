"""The rounds of a run: select, send, aggregate, save, publish. Everything else is a `Stage`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from flwr.app import ConfigRecord
from flwr.serverapp import Grid

from neurofed import flower
from neurofed.transport.record_names import MODEL_ROUND
from server.rounds.checkpoint import MODEL_ROUND_KEY, UNFINISHED_KEY, Checkpoint
from server.rounds.evaluation import GlobalModel
from server.rounds.round import Round
from server.rounds.stages import Stage, StageContext
from server.rounds.strategy import RuleStrategy


@dataclass(slots=True)
class RoundLoop:
    """Runs rounds on any Flower `Grid`. Unlike Flower's own `Strategy.start`, it can begin at any round.

    Attributes:
        context: the run, its plan and its scorer.
        config: the configuration that each task carries.
        strategy: makes the tasks and aggregates the updates.
        grid: the workers.
        save: writes the checkpoint of a round.
        stages: the features of the rounds, in their order.
        between_rounds: called before each round but the first. It raises an error if the run must stop or pause.
        fixed_state: entries that the state of each checkpoint has.
    """

    context: StageContext
    config: Mapping[str, Any]
    strategy: RuleStrategy
    grid: Grid
    save: Callable[[Checkpoint], object]
    stages: Sequence[Stage] = ()
    between_rounds: Callable[[], None] = lambda: None
    fixed_state: Mapping[str, Any] = field(default_factory=dict)
    _model: GlobalModel = field(init=False)
    _saved_round: int = field(init=False, default=0)

    def start_at(self, checkpoint: Checkpoint, published_round: int = -1) -> None:
        """Continue after a checkpoint. `published_round` is the newest round whose scores are in the log."""
        self.strategy.restore(checkpoint.state, checkpoint.memory)
        for stage in self.stages:
            stage.start_at(checkpoint)
        self._model = replace(self.context.restore_model(checkpoint), is_finished=checkpoint.is_finished)
        self._saved_round = checkpoint.round_number
        self.context.scorer.published_round = min(published_round, self._saved_round)  # repeats are scored again

    def run(self) -> None:
        """Run the rest of the plan's rounds, and wait for the last scores."""
        scorer = self.context.scorer
        with self._working():
            self._publish_start()
            has_ended = self._saved_round >= self.context.plan.rounds
            if has_ended and not self._model.is_finished:
                self._repeat_end()
            while not has_ended:
                has_ended = self._run_round(self._saved_round + 1)
                if not has_ended:
                    self.between_rounds()
            scorer.evaluator.thread.wait()
            for stage in self.stages if self._model.is_finished else ():
                stage.after_last_round(self._saved_round)

    def _run_round(self, number: int) -> bool:
        """Returns whether it was the last round."""
        current = Round(self.context.run, self.context.plan, number, self._model)
        for stage in self.stages:
            stage.before_training(current)
        current.start = current.model
        self._send_whole(current.start, unless=[current.previous])

        # Select
        tasks = self.strategy.configure_train(number, current.start.arrays, self._create_config(current), self.grid)
        for stage in self.stages:
            stage.after_selection(current)

        # Send and aggregate
        replies = self.strategy.send(number, tasks, self.grid)
        arrays, _ = self.strategy.aggregate_train(number, replies)
        current.set_trained(arrays)

        self._end_round(current)
        return current.ends_run

    def _end_round(self, current: Round) -> None:
        scorer = self.context.scorer
        for stage in self.stages:
            stage.after_training(current)
        self._keep(current)
        scorer.report_round(current)
        for stage in self.stages:
            stage.after_decision(current)
        round_s = current.elapsed_s

        # Save and publish
        self.save(self._create_checkpoint(current.number, self._model))
        self._saved_round = current.number
        scorer.publish(current.number, self._model, round_s, is_scored=current.is_scored)

    def _keep(self, current: Round) -> None:
        """Continue with the round's model, or with its fallback."""
        self._model = current.kept
        if current.refusal and current.trained:
            self.strategy.roll_back_round()
        self._send_whole(current.kept, unless=[current.start, current.trained or current.start])
        self.context.parts.discard([*current.history, current.fallback], current.kept)

    def _publish_start(self) -> None:
        """Workers do not score a random start."""
        context = self.context
        needs_scores = not self._saved_round and context.scorer.published_round < 0 and not self._model.other_code
        if needs_scores and context.plan.has_trained_start and context.run.data and self.strategy.workers_evaluate:
            context.scorer.report_first(self._model)
        is_scored = context.plan.scores_round(context.run, self._saved_round)
        context.scorer.publish(self._saved_round, self._model, 0.0, is_scored=is_scored)

    def _repeat_end(self) -> None:
        """The last round is trained, but its model is unfinished. The stages try again, without any training."""
        current = Round(self.context.run, self.context.plan, self._saved_round, self._model)
        current.begins_cycle = False
        current.model = replace(self._model, round_number=current.number)
        self.context.scorer.published_round = current.number - 1
        for stage in self.stages:
            stage.before_training(current)
        for stage in self.stages:
            stage.after_selection(current)
        self._end_round(current)

    def finish_stopped_run(self) -> Checkpoint | None:
        """The newest model, if the stages can finish it. Its own checkpoint stays, so a resume gives the same bits."""
        with self._working():
            model = replace(self._model, round_number=self._saved_round)
            for stage in self.stages:
                model = stage.finish_at_stop(model)
            if not model.is_finished:
                return None
            self.context.scorer.report_at_stop(model)
            self.context.parts.discard([model], self._model)
            return self._create_checkpoint(self._saved_round, model)

    @contextmanager
    def _working(self) -> Iterator[None]:
        try:
            with self.context.scorer.evaluator.thread:
                yield
        finally:
            self.strategy.close(self.grid)
            if self.strategy.bases:
                self.strategy.bases.remove_file()

    def _send_whole(self, model: GlobalModel, unless: Iterable[GlobalModel]) -> None:
        """Workers get all of a model that a stage has set. A lossy codec would send its constants, but not its head."""
        if all(model.arrays is not known.arrays for known in unless):
            self.strategy.start_from(flower.to_numpy(model.arrays))

    def _create_config(self, current: Round) -> ConfigRecord:
        start = current.start
        older = {} if start.round_number == current.number - 1 else {MODEL_ROUND: start.round_number}
        return ConfigRecord({**self.config, **start.task_entries, **older, **current.config})

    def _create_checkpoint(self, round_number: int, model: GlobalModel) -> Checkpoint:
        state = {**self.strategy.state, **self.fixed_state, UNFINISHED_KEY: not model.is_finished}
        for stage in self.stages:
            state |= stage.state
        if model.round_number != round_number:
            state[MODEL_ROUND_KEY] = model.round_number
        return Checkpoint(round_number, model.whole, state, self.strategy.arrays).attribute_to(model.other_code)
