"""Compares the models before and after a burst of a standing run, on the same held-out examples."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

from neurofed import metrics
from neurofed.scoring.best import choose_score
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import BurstScores, GroupScore, ScoresReceived, Snapshot, WorkerRound

OLD, NEW, ALL = "old", "new", "all"
"""Groups of held-out examples. A report without the sizes of its groups counts as `ALL`."""
LABELS: Final = "labels"
"""All new examples, also those for training. Only the model before the burst has seen none of them."""
OLD_LABELS: Final = "old-labels"
"""A sample of all examples, also those for training, that had their label when the current model was accepted."""
MAX_OLD_LABELS: Final = 64
"""Of each worker."""
CONFIDENCE: Final = "confidence"
"""The score of `OLD_LABELS`: the mean confidence of the answers, where a wrong answer counts as 0.

A model can memorise labels that contradict each other, and then keeps its accuracy on them. But it loses its
confidence, above all after a head refit, which calibrates the confidence on examples that it leaves out.
"""
_REMEMBERED_BURSTS: Final = 10
_MAX_LABELS: Final = 1 << 31


def choose_burst_score(run: RunSpec, scores: Mapping[str, float]) -> str:
    """The score that a burst shows. Unlike the balanced accuracy, it is a mean over examples."""
    return metrics.ACCURACY if metrics.ACCURACY in scores else choose_score(run, scores)


def read_groups(run: RunSpec, event: ScoresReceived) -> dict[str, GroupScore]:
    """A worker's score on each group of examples that it has."""
    values, found = event.metrics, {}
    for group in (OLD, NEW):
        key = f"{metrics.BURST}/{group}"
        if key in values and 0 < values.get(f"{key}/examples", 0) <= event.examples:
            found[group] = GroupScore(examples=int(values[f"{key}/examples"]), value=values[key])
    if not found and event.examples > 0 and (name := choose_burst_score(run, values)) in values:
        found[ALL] = GroupScore(examples=event.examples, value=values[name])
    key = f"{metrics.BURST}/{LABELS}"
    if key in values and 1 <= values.get(f"{key}/examples", 0) <= _MAX_LABELS:
        found[LABELS] = GroupScore(examples=int(values[f"{key}/examples"]), value=values[key])
    return {group: score for group, score in found.items() if math.isfinite(score.value)}


def record_burst_scores(snapshot: Snapshot, round_number: int, workers: list[WorkerRound]) -> None:
    """Compare the model of an accepted round with that before its burst. A worker whose files differ is left out."""
    earlier = {worker.name: worker.burst_start for worker in snapshot.workers}
    name = next((choose_burst_score(snapshot.spec, worker.scores) for worker in workers if worker.scores), "")
    name = name or metrics.ACCURACY  # nothing is held out, so there are only new labels
    burst = BurstScores(first_round=snapshot.burst.round, round=round_number, score=name)
    for group in (OLD, NEW, ALL):
        pairs = [
            (earlier[worker.name][group], worker.groups[group])
            for worker in workers
            if group in worker.groups and group in earlier.get(worker.name, ())
            if earlier[worker.name][group].examples == worker.groups[group].examples
        ]
        if examples := sum(before.examples for before, _ in pairs):
            before, after = (
                sum(one.examples * one.value for one in side) / examples for side in zip(*pairs, strict=True)
            )
            burst.groups.add(name=group, examples=examples, before=before, after=after)
    if labels := [groups[LABELS] for groups in earlier.values() if LABELS in groups]:
        burst.new_labels.examples = sum(score.examples for score in labels)
        burst.new_labels.value = sum(score.examples * score.value for score in labels) / burst.new_labels.examples
    del snapshot.bursts[sum(known.first_round < burst.first_round for known in snapshot.bursts) :]
    if burst.groups or labels:
        snapshot.bursts.append(burst)
    del snapshot.bursts[:-_REMEMBERED_BURSTS]
