"""Scores of a global model: on the aggregator's test data, and on the workers' held-out examples."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from types import TracebackType
from typing import Any, NamedTuple, Self, TypeVar

from flwr.app import ArrayRecord
from google.protobuf.message import Message as Payload

from neurofed import metrics
from neurofed.v1 import monitor_pb2

MIN_WAIT_S = 30.0
"""The aggregator waits for the workers' scores as long as the round's training took, but at least this long."""
_MAX_SCORES, _MAX_NAME_CHARS = 64, 100
Scores = Mapping[str, float]
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class GlobalModel:
    """A global model, and the round that made it. Round 0 is the initial model."""

    round_number: int
    arrays: ArrayRecord


class Evaluator:
    """Scores models on the aggregator's test data.

    `test` loads each model into the same network. So only the evaluator has this function, and calls it only in its
    one thread: two evaluations cannot overlap.

    Args:
        test: computes the scores of a model. None if the aggregator has no test data.
        emit: writes an event to the run's log.
        thread: does the evaluations.
    """

    def __init__(
        self, test: Callable[[GlobalModel], Scores] | None, emit: Callable[[Payload], object], thread: BackgroundThread
    ) -> None:
        self._test, self._emit, self.thread = test, emit, thread
        self._scores: dict[int, Scores] = {}

    @property
    def has_test_data(self) -> bool:
        """Whether models can be scored here."""
        return self._test is not None

    def score(self, model: GlobalModel) -> Scores:
        """Wait for the scores of a model. They are empty without test data."""
        return self.thread.submit(lambda: self._score_once(model)).result()

    def publish(self, model: GlobalModel, round_s: float) -> None:
        """Score a model and write the scores to the log, without waiting. `round_s` is the duration of its round."""

        def work() -> None:
            began_s = time.monotonic()
            scores, evaluation_s = self._score_once(model), time.monotonic() - began_s
            wall_s = round_s if model.round_number else evaluation_s
            self._emit(create_evaluated_event(model.round_number, scores, wall_s, evaluation_s))

        if self.has_test_data:
            self.thread.submit(work)

    def _score_once(self, model: GlobalModel) -> Scores:
        """The scores of the two models that were asked for last are kept: the one in use, and a candidate."""
        scores = self._scores.pop(model.round_number, None)
        if scores is None:
            scores = self._test(model) if self._test else {}
        self._scores = dict([*self._scores.items(), (model.round_number, scores)][-2:])
        return scores


def create_evaluated_event(round_number: int, scores: Scores, wall_s: float, evaluation_s: float) -> Payload:
    """The event with the scores of a model."""
    values = {name: float(score) for name, score in scores.items() if isinstance(score, int | float)}
    return monitor_pb2.ModelEvaluated(round=round_number, metrics=values, wall_s=wall_s, evaluation_s=evaluation_s)


class WorkerScores(NamedTuple):
    """A worker's number of held-out examples, and its scores by name."""

    examples: int
    scores: Scores


def read_scores(reported: Mapping[str, Any]) -> WorkerScores | None:
    """Read the finite scores from a worker's metrics. None if it has no held-out examples."""
    examples = reported.get(metrics.NUM_EXAMPLES, 0)
    if not isinstance(examples, int) or examples <= 0 or len(reported) > _MAX_SCORES:
        return None
    scores = {name: float(v) for name, v in reported.items() if isinstance(v, int | float) and math.isfinite(v)}
    del scores[metrics.NUM_EXAMPLES]
    return WorkerScores(examples, {name: value for name, value in scores.items() if len(name) <= _MAX_NAME_CHARS})


def combine_scores(workers: Iterable[WorkerScores]) -> dict[str, float]:
    """The mean of each score, weighted by the number of held-out examples.

    For each score, there are also `workers/SCORE`, `workers/SCORE/least` and `workers/SCORE/most`: its mean, lowest and
    highest value. The result does not depend on the order of the workers.
    """
    workers = sorted(workers, key=lambda worker: (worker.examples, sorted(worker.scores.items())))
    means, ranges = {}, {}
    for name in sorted({name for _, scores in workers for name in scores}):
        known = [(examples, scores[name]) for examples, scores in workers if name in scores]
        means[name] = math.fsum(n * score for n, score in known) / sum(n for n, _ in known)
        if "/" in name:  # a part of another score: its mean is enough
            continue
        ranges[f"{metrics.WORKERS}/{name}"] = means[name]
        ranges[f"{metrics.WORKERS}/{name}/least"] = min(score for _, score in known)
        ranges[f"{metrics.WORKERS}/{name}/most"] = max(score for _, score in known)
    return {**means, **ranges}


class BackgroundThread:
    """Does one piece of work at a time. Leaving the context waits for its end."""

    def __init__(self) -> None:
        self._executor = ThreadPoolExecutor(1, "background")
        self._work: Future[Any] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        try:
            if error is None:
                self.wait()
        finally:
            self._executor.shutdown()

    def submit(self, work: Callable[[], T]) -> Future[T]:
        """Start work. If earlier work is not done yet, wait for it first: it must not fall behind the rounds."""
        self.wait()
        self._work = future = self._executor.submit(work)
        return future

    def wait(self) -> None:
        """Wait until the work is done. An error in it is raised here."""
        work, self._work = self._work, None
        if work:
            work.result()
