"""Scores of a global model: on the aggregator's test data, and on the workers' held-out examples."""

from __future__ import annotations

import math
import time
import weakref
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from types import MappingProxyType, TracebackType
from typing import Any, NamedTuple, Self, TypeVar

from flwr.app import ArrayRecord
from google.protobuf.message import Message as Payload

from neurofed import flower, metrics
from neurofed.scoring.bursts import MAX_OLD_LABELS, NEW, OLD, OLD_LABELS
from neurofed.scoring.paired import unpack_pairs
from neurofed.scoring.score_counts import pack_counts, unpack_counts
from neurofed.scoring.scores import Evaluation, combine
from neurofed.scoring.scores import Scores as ClassifierScores
from neurofed.transport.record_names import OTHER_CODE
from neurofed.v1 import monitor_pb2
from server.aggregation.base import Model

MIN_WAIT_S = 30.0
"""The aggregator waits for the workers' scores as long as the round's training took, but at least this long."""
_MAX_SCORES, _MAX_NAME_CHARS = 64, 100
_MAX_SCORE = 1e100
"""Sums of larger scores could overflow."""
Scores = Mapping[str, float]
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class GlobalModel:
    """A global model.

    Attributes:
        round_number: the round that made it. Round 0 is the initial model.
        arrays: the tensors that travel in each round.
        unsent: the other tensors: constants, and the initial values of personal parts.
        entries: what a task's configuration needs, so that the worker finds the constants.
        is_finished: false while it awaits its last sums.
        other_code: the digest of the user's package that has trained it, if the run now has another version. The run
            cannot compute such a model's own answers, so it reports no scores of it.
    """

    round_number: int
    arrays: ArrayRecord
    unsent: Model = field(default_factory=dict)
    entries: Mapping[str, str] = field(default_factory=dict)
    is_finished: bool = True
    other_code: str = ""

    @property
    def task_entries(self) -> dict[str, str]:
        """What the configuration of each task with this model has."""
        return {**self.entries, **({OTHER_CODE: self.other_code} if self.other_code else {})}

    @property
    def identity(self) -> Hashable:
        """Equal for models that share their tensors. It holds only while this model exists."""
        return id(self.arrays), tuple(self.entries.items())

    @property
    def whole(self) -> Model:
        """All its tensors."""
        return {**flower.to_numpy(self.arrays), **self.unsent}


class Evaluator:
    """Scores models on the aggregator's test data.

    `test` loads each model into the same network. So only the evaluator has this function, and calls it only in its
    one thread: two evaluations cannot overlap.

    Args:
        test: computes the scores of a model. None if the aggregator has no test data.
        emit: writes an event to the run's log.
        thread: does the evaluations.
        validate: as `test`, on the validation data. Each model gets these scores too, as `validation/NAME`.
        show: publishes the samples of a model for the page.
        test_examples: their number, if the scores do not tell it.
    """

    def __init__(
        self,
        test: Callable[[GlobalModel], Scores] | None,
        emit: Callable[[Payload], object],
        thread: BackgroundThread,
        validate: Callable[[GlobalModel], WorkerScores] | None = None,
        *,
        show: Callable[[GlobalModel], None] = lambda _model: None,
        test_examples: int = 1,
    ) -> None:
        self._test = test
        self._emit = emit
        self.thread = thread
        self._validate = validate
        self._show = show
        self._test_examples = test_examples
        self._scored: list[_ScoredModel] = []

    @property
    def has_test_data(self) -> bool:
        """Whether models can be scored here."""
        return self._test is not None

    @property
    def has_validation_data(self) -> bool:
        """Whether there is a second set of examples for that."""
        return self._validate is not None

    def score(self, model: GlobalModel, *, shows_samples: bool = False) -> Scores:
        """Wait for the scores of a model. They are empty without test data."""
        return self.thread.submit(lambda: self._report(model, shows_samples=shows_samples)).result()

    def score_for_choice(self, model: GlobalModel, *, on_validation_data: bool) -> NodeScores:
        """Wait for the scores of a model on one set, as those of one node. An unknown number of examples is 1."""
        scored = self.thread.submit(lambda: self._score_once(model)).result()
        found = scored.validation if on_validation_data else scored.test
        return {0: found} if found.scores else {}

    def show_samples(self, model: GlobalModel) -> None:
        """Let the page and the report have the samples of an earlier model again."""
        if self._test and not model.other_code:
            self.thread.submit(partial(self._show, model)).result()

    def publish(self, model: GlobalModel, round_s: float, *, is_scored: bool = True) -> None:
        """Score a model and write the scores to the log, without waiting. `round_s` is the duration of its round."""

        def emit(scores: Scores, wall_s: float, evaluation_s: float) -> None:
            event = create_evaluated_event(model.round_number, scores, wall_s, evaluation_s)
            event.unfinished = not model.is_finished
            self._emit(event)

        def work() -> None:
            began_s = time.monotonic()
            scores = self._report(model, shows_samples=True)
            evaluation_s = time.monotonic() - began_s
            wall_s = round_s if model.round_number else evaluation_s
            emit(scores, wall_s, evaluation_s)

        if not is_scored:
            self.thread.wait()  # the scores of an earlier round come first
        if is_scored and self.has_test_data and not model.other_code:
            self.thread.submit(work)
        elif model.round_number:  # the event also ends the round in every view
            emit({}, round_s, 0.0)

    def _report(self, model: GlobalModel, *, shows_samples: bool) -> Scores:
        *_, test, validation = self._score_once(model)
        if shows_samples and self._test:
            self._show(model)
        named = {f"{metrics.VALIDATION}/{name}": score for name, score in validation.scores.items() if "/" not in name}
        return Evaluation({**test.scores, **named}, _get_counts(test.scores)) if named else test.scores

    def _score_once(self, model: GlobalModel) -> _ScoredModel:
        """The scores of the two models that were asked for last are kept: the current one, and a challenger."""
        key = model.identity, model.round_number
        scored = next((one for one in self._scored if one.arrays() is model.arrays and one.key == key), None)
        if scored is None:
            scores = self._test(model) if self._test else {}
            validation = self._validate(model) if self._validate else WorkerScores(1, {})
            test = WorkerScores(_count_examples(scores) or self._test_examples, scores)
            scored = _ScoredModel(weakref.ref(model.arrays), key, test, validation)
        self._scored = [*(one for one in self._scored if one is not scored), scored][-2:]
        return scored


def _count_examples(scores: Scores) -> int:
    """0 if the scores do not tell."""
    if counts := _get_counts(scores):
        return counts.examples
    return max(map(len, scores.by_example.values()), default=0) if isinstance(scores, Evaluation) else 0


def create_evaluated_event(
    round_number: int, scores: Scores, wall_s: float, evaluation_s: float, *, refused: bool = False
) -> monitor_pb2.ModelEvaluated:
    """The event with the scores of a model. The confusion matrix of a refused one is left out."""
    values = {name: float(score) for name, score in scores.items() if isinstance(score, int | float)}
    counts = pack_counts(_get_counts(scores), by_class=not refused)
    return monitor_pb2.ModelEvaluated(
        round=round_number,
        metrics=values,
        wall_s=wall_s,
        evaluation_s=evaluation_s,
        refused=refused,
        sums=counts.get(metrics.SUMS),
        confusion=counts.get(metrics.CONFUSION),
    )


def merge_scores(workers: Scores, test: Scores) -> Evaluation:
    """The scores of a model: those on the test data where there are any, and else the workers'."""
    return Evaluation({**workers, **test}, _get_counts(test or workers))


def _get_counts(scores: Scores) -> ClassifierScores | None:
    return scores.scores if isinstance(scores, Evaluation) else None


class GroupScore(NamedTuple):
    """The main score on a group of `neurofed.scoring.bursts`. Its size is 1 if it is hidden."""

    examples: int
    value: float


class WorkerScores(NamedTuple):
    """A worker's number of held-out examples, its scores by name, and its main score by group of examples."""

    examples: int
    scores: Scores
    groups: Mapping[str, GroupScore] = MappingProxyType({})


class _ScoredModel(NamedTuple):
    """The scores of a model. The reference is weak, so that the memory of an old model is freed."""

    arrays: weakref.ref[ArrayRecord]
    key: Hashable
    test: WorkerScores
    validation: WorkerScores


NodeScores = Mapping[int, WorkerScores]
"""A model's scores, by the node that has measured them."""


def filter_scores(reported: Mapping[str, Any]) -> dict[str, float]:
    """The single numbers among a worker's scores, without those that are too many, too large, or have long names."""
    return {
        name: float(value)
        for name, value in (reported.items() if len(reported) <= _MAX_SCORES else ())
        if name != metrics.NUM_EXAMPLES and len(name) <= _MAX_NAME_CHARS
        if isinstance(value, int | float) and abs(value) < _MAX_SCORE
    }


def read_scores(reported: Mapping[str, Any], classes: Sequence[str] = ()) -> WorkerScores | None:
    """Read the scores from a worker's metrics. None if it has no held-out examples.

    Raises:
        ValueError: if no examples of these classes can have such scores.
    """
    examples = reported.get(metrics.NUM_EXAMPLES, 0)
    if not isinstance(examples, int) or examples <= 0 or len(reported) > _MAX_SCORES:
        return None
    scores = metrics.omit_burst_scores(filter_scores(reported))
    for name in (metrics.ACCURACY, metrics.BALANCED_ACCURACY):
        if not 0 <= scores.get(name, 0) <= 1:
            raise ValueError(f"expected {name} from 0 to 1, got {scores[name]:g}")
    sums = reported.get(metrics.SUMS)
    cells = reported.get(metrics.CONFUSION, [])
    paired = unpack_pairs(reported, examples)
    groups = _read_groups(filter_scores(reported), examples)
    if not isinstance(sums, list) or not isinstance(cells, list):
        return WorkerScores(examples, Evaluation(scores, paired=paired), groups)
    counts = unpack_counts(sums, cells, scores.get(metrics.BALANCED_ACCURACY, math.nan), classes)
    if counts.examples != examples:
        raise ValueError(f"the counts are of {counts.examples} examples, not of {examples}")
    return WorkerScores(examples, Evaluation(scores, counts, paired=paired), groups)


def _read_groups(reported: Scores, examples: int) -> dict[str, GroupScore]:
    parts = metrics.parts(reported, metrics.BURST)
    # A relay reports for several workers, but not for more than it has held-out examples
    most = {OLD: examples, NEW: examples, OLD_LABELS: MAX_OLD_LABELS * examples}
    sizes = {group: parts.get(f"{group}/examples", 1) for group in most if group in parts}
    return {group: GroupScore(int(size), parts[group]) for group, size in sizes.items() if 1 <= size <= most[group]}


def combine_group(workers: Iterable[WorkerScores], group: str) -> GroupScore | None:
    """The score on all workers' examples of a group. None if they have none."""
    found = [worker.groups[group] for worker in workers if group in worker.groups]
    examples = sum(one.examples for one in found)
    return GroupScore(examples, math.fsum(n * value for n, value in found) / examples) if found else None


def pack_groups(workers: Collection[WorkerScores]) -> dict[str, float]:
    """The metrics with which one worker would report the groups of all these workers."""
    packed: dict[str, float] = {}
    for group in (OLD, NEW, OLD_LABELS):
        if total := combine_group(workers, group):
            packed |= {f"{metrics.BURST}/{group}": total.value, f"{metrics.BURST}/{group}/examples": total.examples}
    return packed


def omit_known_groups(scores: NodeScores) -> NodeScores:
    """The scores that may be shown. Those on examples of groups that also train may only choose a model."""
    return {node: one for node, one in scores.items() if metrics.KNOWN_GROUPS not in one.scores}


def combine_scores(workers: Iterable[WorkerScores]) -> Evaluation:
    """The mean of each score, weighted by the number of held-out examples, and the sums of a classifier's counts.

    If all workers send counts by class, the balanced accuracy is that of all their examples together.

    For each score, there are also `workers/SCORE`, `workers/SCORE/least` and `workers/SCORE/most`: its mean, lowest and
    highest value. The result does not depend on the order of the workers.
    """
    workers = sorted(workers, key=lambda worker: (worker.examples, sorted(worker.scores.items())))
    sent = [counts for _, scores, _ in workers if (counts := _get_counts(scores))]
    total = combine(sent) if len(sent) == len(workers) else None  # else it would be of other examples than the means
    means = {}
    ranges = {}
    for name in sorted({name for _, scores, _ in workers for name in scores}):
        known = [(examples, scores[name]) for examples, scores, _ in workers if name in scores]
        means[name] = math.fsum(n * score for n, score in known) / sum(n for n, _ in known)
        if total and name == metrics.BALANCED_ACCURACY:
            means[name] = total.balanced_accuracy
        if "/" in name:  # a part of another score: its mean is enough
            continue
        ranges[f"{metrics.WORKERS}/{name}"] = means[name]
        ranges[f"{metrics.WORKERS}/{name}/least"] = min(score for _, score in known)
        ranges[f"{metrics.WORKERS}/{name}/most"] = max(score for _, score in known)
    return Evaluation({**means, **ranges}, total)


def combine_common_scores(
    before: Mapping[int, WorkerScores], after: Mapping[int, WorkerScores]
) -> tuple[Evaluation, Evaluation]:
    """The scores of two models, each over the nodes that have scored both."""
    nodes = before.keys() & after.keys()
    return combine_scores(before[node] for node in nodes), combine_scores(after[node] for node in nodes)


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
        work = self._work
        self._work = None
        if work:
            work.result()


class InlineWork(BackgroundThread):
    """Does each piece of work at once, in the calling thread: a user's objects may not be safe for threads."""

    def submit(self, work: Callable[[], T]) -> Future[T]:
        """Do the work. An error in it is raised here."""
        done: Future[T] = Future()
        done.set_result(work())
        return done
