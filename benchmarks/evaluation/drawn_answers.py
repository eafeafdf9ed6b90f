"""What the comparison with round 0 decides, for drawn answers of two models. The first gets 80 % right."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, NamedTuple

import numpy as np
from support.results import must

from benchmarks.support.ledger import Row
from neurofed import metrics
from neurofed.options.plan import RunPlan
from neurofed.scoring.scores import Evaluation
from neurofed.v1.control_pb2 import RunSpec
from server.choice.comparison import ModelJudge
from server.rounds.evaluation import Evaluator, InlineWork, WorkerScores

_ACCURACY = 0.8
_EQUAL_WORKERS = (20,) * 5
_FALSE_GAIN = (1000, 0, 0, 0)


class Situation(NamedTuple):
    """The fractions of the answers that training corrects and spoils, each worker's examples, and the target."""

    title: str
    corrected: float
    spoiled: float
    figure: Literal["called_better", "kept"]
    op: Literal["<=", ">="]
    limit: float
    sizes: Sequence[int] = _EQUAL_WORKERS
    has_false_worker: bool = False


SITUATIONS = (
    Situation("corrects 10 % and spoils 1 %", 0.10, 0.01, "called_better", ">=", 0.80),
    Situation("20 points worse, workers with 300, 1 and 1 examples", 0.02, 0.22, "kept", "<=", 0.02, (300, 1, 1)),
    Situation("20 points worse, one false gain", 0.02, 0.22, "kept", "<=", 0.05, has_false_worker=True),
    Situation("equally good", 0.05, 0.05, "called_better", "<=", 0.06),
)


def create_judge(rounds: int, run: RunSpec | None = None) -> ModelJudge:
    """The judge of a run whose workers choose, and which keeps its trained model when in doubt."""
    plan = RunPlan(start="sums", rounds=rounds, choice="compared", choice_data="workers")
    return ModelJudge(run or RunSpec(), plan, Evaluator(None, print, InlineWork()), lambda _model, _purpose: {})


def score_answers(is_correct: Sequence[float]) -> WorkerScores:
    """A worker's scores, from which the judge computes the sums that the worker would report."""
    scores = {metrics.ACCURACY: sum(is_correct) / len(is_correct)}
    return WorkerScores(len(is_correct), Evaluation(scores, by_example={metrics.ACCURACY: is_correct}))


def measure_situation(situation: Situation, draws: int) -> tuple[Row, Row]:
    """The row and its target. A gain that only one worker shows counts as `called_better` too."""
    rng = np.random.default_rng(0)
    judge = create_judge(1)
    corrected, spoiled = situation.corrected, situation.spoiled
    shares = [corrected, spoiled, _ACCURACY - spoiled, 1 - _ACCURACY - corrected]
    called_better = kept = 0
    for _ in range(draws):
        counts = [rng.multinomial(size, shares) for size in situation.sizes]
        if situation.has_false_worker:
            counts[0] = np.array(_FALSE_GAIN)
        before, after = (
            {node: score_answers(np.repeat(answers, own).tolist()) for node, own in enumerate(counts)}
            for answers in ((0, 1, 1, 0), (1, 0, 1, 0))
        )
        compared = judge.compare(before, after, 1)
        called_better += compared.verdict in ("better", "better-for-one")
        kept += compared.keeps_trained
    figures = {"called_better": called_better / draws, "kept": kept / draws}
    name = f"drawn answers, {situation.title}: {situation.figure.replace('_', ' ')}"
    target = must(name, figures[situation.figure], situation.op, situation.limit)
    return {"trained_model": situation.title, "draws": draws, **figures}, target
