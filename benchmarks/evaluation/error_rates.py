"""How often the comparison with round 0 errs, for each kind of score, with five workers and drawn scores.

A classifier gets 80 % right, and training changes a tenth of its answers, or a third. The gains of other scores are
normal. A point is the score's smallest useful gain: one point of accuracy, 0.05 dB, or 1 % of the score.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import NamedTuple, cast

import numpy as np
from support.results import must

from benchmarks.evaluation.drawn_answers import create_judge
from benchmarks.support.ledger import Row
from neurofed import metrics
from neurofed.scoring.best import PSNR, is_fraction
from neurofed.scoring.paired import name_pair
from neurofed.scoring.scores import Evaluation, PairedSums
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ModelsCompared
from server.rounds.evaluation import WorkerScores
from worker.privacy.disclosure import disclose_scores

_WORKERS = 5
_MANY_EXAMPLES = 300
_LOST_POINTS = 7


class ScoreKind(NamedTuple):
    """A score's name and usual value, the standard deviation of an example's gain, and the size of a point."""

    name: str
    mean: float
    spread: float
    point: float


class ErrorCell(NamedTuple):
    """A row of the table. `examples` are those of one worker."""

    kind: ScoreKind
    masked: bool
    examples: int


_KINDS = (
    ScoreKind(metrics.ACCURACY, 0.8, 0.32, 0.01),
    ScoreKind(metrics.BALANCED_ACCURACY, 0.8, 0.57, 0.01),
    ScoreKind(PSNR, 27.0, 0.3, 0.05),
    ScoreKind(PSNR, 27.0, 1.0, 0.05),
    ScoreKind(metrics.TEXTURE, 6.0, 1.6, 0.05),
    ScoreKind(metrics.CIDER, 0.8, 0.6, 0.008),
    ScoreKind(metrics.LOSS, 1.0, 0.5, -0.01),
)
CELLS = tuple(itertools.starmap(ErrorCell, itertools.product(_KINDS, (False, True), (1, 2, 20, _MANY_EXAMPLES))))


def measure_cell(cell: ErrorCell, draws: int) -> Row:
    """The shares of the draws with each error."""
    equal = _compare_draws(cell, 0, draws)
    row: Row = {"score": cell.kind.name, "spread": cell.kind.spread, "masked": cell.masked, "examples": cell.examples}
    row["called_better"] = sum(one.verdict.startswith("better") for one in equal) / draws
    row["worker_called_worse"] = sum(bool(one.worse_workers) for one in equal) / draws
    if cell.examples == _MANY_EXAMPLES:
        row["worse_model_kept"] = sum(one.keeps_trained for one in _compare_draws(cell, -_LOST_POINTS, draws)) / draws
    return row


def list_targets(rows: Sequence[Row]) -> list[Row]:
    """The worst cell of each error."""
    limits = {"called_better": 0.06, "worker_called_worse": 0.06, "worse_model_kept": 0.05}
    return [
        must(f"error rates, worst cell: {name.replace('_', ' ')}", max(row.get(name, 0) for row in rows), "<=", limit)
        for name, limit in limits.items()
    ]


def _compare_draws(cell: ErrorCell, points: int, draws: int) -> list[ModelsCompared]:
    rng = np.random.default_rng(0)
    run = RunSpec(privacy="secure-aggregation" if cell.masked else "none", max_drop_metric=cell.kind.name)
    judge = create_judge(1, run)
    compared = []
    for _ in range(draws):
        before, after = zip(*(_draw_reports(cell, points, run, rng) for _ in range(_WORKERS)), strict=True)
        compared.append(judge.compare(dict(enumerate(before)), dict(enumerate(after)), 1))
    return compared


def _draw_reports(cell: ErrorCell, points: int, run: RunSpec, rng: np.random.Generator) -> list[WorkerScores]:
    """What the aggregator gets from one worker, for the first model and for the second."""
    kind, masked, examples = cell
    change = points * kind.point
    if is_fraction(kind.name):
        corrected = (kind.spread**2 + change) / 2
        spoiled = corrected - change
        position = rng.random(examples)
        before = 1.0 * (position < kind.mean)
        after = 1.0 * ((spoiled <= position) & (position < kind.mean + corrected))
    else:
        before = kind.mean * rng.uniform(0.8, 1.2, examples)
        after = before + rng.normal(change, kind.spread, examples)
    squares = float(np.square(after - before).sum())
    reports = []
    for values in (before, after):
        sent = disclose_scores(run, Evaluation({kind.name: values.mean()}), examples)
        scores = Evaluation({kind.name: cast(float, sent[kind.name])})
        if not masked and kind.name != metrics.LOSS:  # no workload has its loss by example
            scores.paired = {name_pair(kind.name, 0): PairedSums(examples, examples, squares, squares)}
        reports.append(WorkerScores(cast(int, sent[metrics.NUM_EXAMPLES]), scores))
    return reports
