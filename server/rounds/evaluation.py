"""Combines the scores that workers give the global model. Each worker evaluates it on its own held-out examples."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from neurofed import metrics

LEAST_S = 30.0
"""The aggregator waits for scores as long as the round's training took, but at least this long."""
_MOST_NUMBERS, _MOST_CHARS = 64, 100
Table = tuple[int, Mapping[str, float]]
"""A worker's number of held-out examples, and its scores by name."""


class Gate:
    """Refuses a global model that is worse than the last accepted one, on the same held-out examples.

    Args:
        max_drop: how much accuracy a model may lose, from 0 to 1. For workloads without accuracy, it is for the loss.
    """

    def __init__(self, max_drop: float) -> None:
        self._max_drop = max_drop
        self.round, self._score = 0, -math.inf

    @property
    def state(self) -> tuple[int, float]:
        """The round of the last accepted model, and its score. JSON-serialisable."""
        return self.round, self._score

    def restore(self, state: tuple[int, float]) -> None:
        """Load `state` from a checkpoint."""
        self.round, self._score = state

    def accepts(self, number: int, scores: Mapping[str, Any]) -> bool:
        """Whether the model of a round can be used. A model without a score always can."""
        score = _merit(scores)
        if score < self._score - self._max_drop:
            return False
        if math.isfinite(score):
            self.round, self._score = number, float(score)
        return True

    def tolerates(self, in_use: Mapping[int, Table], candidate: Mapping[int, Table]) -> bool:
        """Whether a model can be used, by the workers' scores of it and of the model in use, by node.

        Their examples change, so earlier scores do not count. Neither do workers that have scored only one model.
        """
        nodes = in_use.keys() & candidate.keys()
        old, new = (_merit(combined(found[node] for node in nodes)) for found in (in_use, candidate))
        return not new < old - self._max_drop  # also without scores


def _merit(scores: Mapping[str, Any]) -> float:
    return float(scores[metrics.ACCURACY] if metrics.ACCURACY in scores else -scores.get(metrics.LOSS, math.nan))


def tables(reported: Iterable[Mapping[str, Any]]) -> Iterator[Table]:
    """Read the scores from the numbers that workers have sent.

    Workers without held-out examples are left out, and so are scores that are not finite numbers.
    """
    for numbers in reported:
        examples = numbers.get(metrics.NUM_EXAMPLES, 0)
        if isinstance(examples, int) and examples > 0 and len(numbers) <= _MOST_NUMBERS:
            scores = {name: float(v) for name, v in numbers.items() if isinstance(v, int | float) and math.isfinite(v)}
            scores.pop(metrics.NUM_EXAMPLES)
            yield examples, {name: value for name, value in scores.items() if len(name) <= _MOST_CHARS}


def combined(found: Iterable[Table]) -> dict[str, float]:
    """The mean of each score, weighted by the number of held-out examples.

    For each score, there are also `workers/SCORE`, `workers/SCORE/least` and `workers/SCORE/most`: its mean, lowest and
    highest value. The result does not depend on the order of the tables.
    """
    found = sorted(found, key=lambda table: (table[0], sorted(table[1].items())))
    means, ranges = {}, {}
    for name in sorted({name for _, scores in found for name in scores}):
        known = [(examples, scores[name]) for examples, scores in found if name in scores]
        means[name] = math.fsum(n * score for n, score in known) / sum(n for n, _ in known)
        if "/" in name:  # a part of another score: its mean is enough
            continue
        ranges[f"{metrics.WORKERS}/{name}"] = means[name]
        ranges[f"{metrics.WORKERS}/{name}/least"] = min(score for _, score in known)
        ranges[f"{metrics.WORKERS}/{name}/most"] = max(score for _, score in known)
    return {**means, **ranges}
