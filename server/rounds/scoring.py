"""Scores the models of a run, on the aggregator's data and at the workers, and writes the scores to the log."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any

from flwr.app import ConfigRecord, RecordDict
from flwr.serverapp import Grid
from google.protobuf.message import Message as Payload

from neurofed.options.compatibility import is_masked
from neurofed.options.spec import get_round_timeout_s
from neurofed.options.standing import find_burst_start, is_standing
from neurofed.transport.record_names import BURST_ROUND, CANDIDATE, MODEL_ROUND, PURPOSE
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ModelEvaluated, RunNoted, ScoresReceived
from server.rounds.evaluation import (
    MIN_WAIT_S,
    Evaluator,
    GlobalModel,
    NodeScores,
    Scores,
    combine_scores,
    create_evaluated_event,
    merge_scores,
    omit_known_groups,
    pack_groups,
)
from server.rounds.round import Round
from server.rounds.strategy import RuleStrategy


class Scorer:
    """Scores the models of one run.

    Args:
        run: the options of the run.
        config: the configuration that each task carries.
        strategy: makes the tasks.
        grid: the workers.
        evaluator: scores models on the aggregator's data.
        emit: writes an event to the run's log.

    Attributes:
        published_round: the newest round whose scores are in the log; -1 if there is none.
    """

    def __init__(
        self,
        run: RunSpec,
        config: Mapping[str, Any],
        strategy: RuleStrategy,
        grid: Grid,
        evaluator: Evaluator,
        emit: Callable[[Payload], object],
    ) -> None:
        self._run = run
        self._config = config
        self._strategy = strategy
        self._grid = grid
        self._emit = emit
        self.evaluator = evaluator
        self.published_round = -1

    # -- scores for decisions

    def name_worker(self, node_id: int) -> str:
        """The name of a node's worker."""
        return self._strategy.name_worker(node_id)

    def list_workers(self) -> set[str]:
        """The workers that the run counts on, also those that are away."""
        return self._strategy.create_pool(self._grid).list_workers()

    def score_at_workers(self, round_number: int, model: GlobalModel, purpose: str) -> NodeScores:
        """Let the workers score any model on their held-out examples of a round."""
        config = {**self._create_config(round_number, model), PURPOSE: purpose, MODEL_ROUND: model.round_number}
        return self._strategy.score_at_workers(round_number, model.arrays, config, self._grid)

    def ask_workers(
        self, round_number: int, model: GlobalModel, purpose: str, entries: Mapping[str, Any]
    ) -> list[tuple[str, RecordDict]]:
        """As `score_at_workers`, but it returns the name and the reply of each worker that has answered."""
        if not self._strategy.workers_evaluate:
            return []
        config = {**self._create_config(round_number, model), PURPOSE: purpose, MODEL_ROUND: model.round_number}
        replies = self._strategy.send_model(round_number, model.arrays, {**config, **entries}, self._grid)
        return [(self.name_worker(one.metadata.src_node_id), one.content) for one in replies if not one.has_error()]

    def score_foreign_model(self, round_number: int, model: GlobalModel, config: Mapping[str, Any]) -> NodeScores:
        """As `score_at_workers`, for the model of another run. `config` describes its network."""
        config = {**config, PURPOSE: CANDIDATE, MODEL_ROUND: model.round_number}
        return self._strategy.score_at_workers(round_number, model.arrays, config, self._grid, is_foreign=True)

    # -- scores for the log

    def report_first(self, model: GlobalModel) -> None:
        """Score round 0 everywhere."""
        self._report(self._score_everywhere(model, time.monotonic(), get_round_timeout_s(self._run)))

    def report_round(self, current: Round) -> None:
        """Log the scores that cannot wait. Those of the workers cannot, because they do not score while they train."""
        model = current.model
        if current.refusal:
            scores = self.evaluator.score(model) or current.refused_scores
            self._report(_describe(model, scores, current.elapsed_s, 0.0, refused=True))
        elif current.worker_scores and not model.other_code:
            self._report_compared(current)
        elif current.is_scored and self._strategy.workers_evaluate and not model.other_code:
            self._report(self._score_everywhere(model, current.began_s, max(MIN_WAIT_S, current.elapsed_s)))
        if current.refusal == "unfinished":
            text = f"its model is unfinished, so the run continues from that of round {current.fallback.round_number}"
            self._emit(RunNoted(text=f"round {current.number}: {text}"))

    def _report_compared(self, current: Round) -> None:
        """Log the scores of a comparison as those of the round, so that no worker scores its model twice."""
        shown = omit_known_groups(current.worker_scores)
        for node, one in shown.items():
            reported = {**one.scores, **({} if is_masked(self._run) else pack_groups([one]))}
            worker = self.name_worker(node)
            self._emit(ScoresReceived(worker=worker, round=current.number, examples=one.examples, metrics=reported))
        test = self.evaluator.score(current.model, shows_samples=True)
        scores = merge_scores(combine_scores(shown.values()), test)
        self._report(_describe(current.model, scores, current.elapsed_s, 0.0))

    def report_at_stop(self, model: GlobalModel) -> None:
        """Score a model that was finished after its round."""
        asks_workers = self._strategy.workers_evaluate
        by_node = self.score_at_workers(model.round_number, model, CANDIDATE) if asks_workers else {}
        scores = merge_scores(combine_scores(by_node.values()), self.evaluator.score(model, shows_samples=True))
        self._report(_describe(model, scores, 0.0, 0.0))

    def publish(self, round_number: int, model: GlobalModel, round_s: float, *, is_scored: bool = True) -> None:
        """Score the model of a round while the workers train the next, unless the log has its scores."""
        if self.published_round < round_number == model.round_number:
            self.evaluator.publish(model, round_s, is_scored=is_scored)

    def _score_everywhere(self, model: GlobalModel, began_s: float, limit_s: float) -> ModelEvaluated:
        """The event with the scores on the test data and the workers' scores."""
        round_number = model.round_number
        evaluating_s = time.monotonic()
        config = ConfigRecord(self._create_config(round_number, model))
        tasks = self._strategy.configure_evaluate(round_number, model.arrays, config, self._grid)
        workers = self._strategy.collect_scores(round_number, self._grid.send_and_receive(tasks, timeout=limit_s))
        scores = merge_scores(workers, self.evaluator.score(model, shows_samples=True))
        now_s = time.monotonic()
        return _describe(model, scores, now_s - began_s, now_s - evaluating_s)

    def _create_config(self, round_number: int, model: GlobalModel) -> dict[str, Any]:
        cycle = {BURST_ROUND: find_burst_start(self._run, round_number)} if is_standing(self._run) else {}
        return {**self._config, **model.task_entries, **cycle}

    def _report(self, event: ModelEvaluated) -> None:
        self._emit(event)
        self.published_round = event.round


def _describe(
    model: GlobalModel, scores: Scores, wall_s: float, evaluation_s: float, *, refused: bool = False
) -> ModelEvaluated:
    event = create_evaluated_event(model.round_number, scores, wall_s, evaluation_s, refused=refused)
    event.unfinished = not model.is_finished
    return event
