"""Merges the older rounds of a long run, so that its snapshot does not grow with its age.

A merged round is a `RoundView` too. Its costs are totals, so sums over a snapshot's rounds stay exact. Its scores are
those of one of its rounds, so curves only have fewer points. The event log still has every round.

Figures that need single rounds, such as the cycles of the slowest worker, are summed before the merge, in `costs`. The
log alone decides when rounds are merged, so the aggregator, a monitor and the cached snapshot agree to the bit. Code
that follows a run calls `advance` or `summarize_log`. Only code that needs every round calls `fold` or `fold_log`.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Collection, Hashable, Mapping, MutableMapping, Sequence
from typing import Final

from neurofed import metrics
from neurofed.events.costs import add_seconds, compute_round_costs, compute_worker_costs, list_awaited
from neurofed.events.summary import is_finished
from neurofed.v1.monitor_pb2 import (
    WORKER_STATE_DONE,
    Event,
    MergedRounds,
    ModelEvaluated,
    RoundView,
    Snapshot,
    WorkerRound,
)

RECENT_ROUNDS: Final = 50
"""At least so many rounds stay whole. The others are merged each time that as many have been added."""
OLDER_VIEWS: Final = 100
"""The older rounds are merged in groups of 2, 4, 8 or more, so that about so many views are left at most."""
WALL_LIMITS_S: Final = (1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3600.0)
"""The limits of `MergedRounds.wall_counts`."""
_MAX_UNDONE: Final = 32
_RECENT_UNDONE: Final = 8
"""So many interrupted rounds stay whole. The attempts at so many of the last rounds can still be counted."""
_ADDED_METRICS: Final = frozenset(
    {
        *(metrics.ENERGY_J, metrics.BACKBONE_J, metrics.DRAM_BYTES, metrics.CYCLES, metrics.CHIP_S),
        *(metrics.OPS_DENSE, metrics.OPS_EXECUTED, metrics.STEPS, metrics.REPEATED_STEPS, metrics.SKIPPED_STEPS),
        metrics.ESTIMATED_STEPS,
    }
)
"""These metrics of a worker and their parts add up. Any other one keeps its last value."""


def describe_rounds(view: RoundView) -> MergedRounds:
    """Which rounds a view stands for, whether it is merged or not. Only a merged one has `costs`."""
    if view.HasField("merged"):
        return view.merged
    finished = is_finished(view)
    return MergedRounds(
        first_round=view.round,
        last_round=view.round,
        rounds=1,
        finished_rounds=int(finished),
        wall_counts=[int(finished and view.wall_s <= limit_s) for limit_s in WALL_LIMITS_S],
    )


def count_finished_rounds(snapshot: Snapshot) -> int:
    """The number of rounds that have their new global model."""
    return sum(view.merged.finished_rounds or is_finished(view) for view in snapshot.rounds)


def has_merged_rounds(snapshot: Snapshot) -> bool:
    """Whether a run is so long that its snapshot lacks single rounds."""
    return any(view.HasField("merged") for view in snapshot.rounds)


def is_merge_due(snapshot: Snapshot, event: Event) -> bool:
    """Whether to merge after an event. It is decided by the log alone, so all readers get the same snapshot."""
    if not event.HasField("round_started"):
        return False
    earlier = event.round_started.round - 1
    is_long = earlier > RECENT_ROUNDS + OLDER_VIEWS
    return (is_long and earlier % RECENT_ROUNDS == 0) or len(snapshot.undone) >= _MAX_UNDONE


def merge_rounds(snapshot: Snapshot) -> Snapshot:
    """A new snapshot, in which the older rounds and the older interrupted rounds are merged."""
    newest = snapshot.rounds[-1].round if snapshot.rounds else 0
    late_rounds = snapshot.spec.max_staleness if snapshot.spec.buffer else 0  # their updates may still arrive
    last_old = ((newest - 1) // RECENT_ROUNDS - 1) * RECENT_ROUNDS - late_rounds
    width = 1 << (max(1, math.ceil(last_old / OLDER_VIEWS)) - 1).bit_length()
    needed = _list_needed_rounds(snapshot)

    def group_round(view: RoundView) -> Hashable:
        return view.round if view.round > last_old else ((view.round - 1) // width, bisect_left(needed, view.round))

    def group_undone(view: RoundView) -> Hashable:
        return view.round if view.round > newest - _RECENT_UNDONE else 0

    rounds = _merge_groups(snapshot.rounds, group_round, needed)
    undone = _merge_groups(snapshot.undone[:-_RECENT_UNDONE], group_undone, ()) + snapshot.undone[-_RECENT_UNDONE:]
    fields = {field.name: value for field, value in snapshot.ListFields()}
    return Snapshot(**{**fields, "rounds": rounds, "undone": undone})


def show_round(snapshot: Snapshot, round_number: int, evaluation: ModelEvaluated) -> None:
    """Let the merged view that contains a round have that round's scores."""
    for view in snapshot.rounds:
        if view.merged.first_round <= round_number <= view.merged.last_round and 0 < round_number != view.round:
            for field in ("metrics", "train_metrics", "sums", "model_sha256"):
                view.ClearField(field)
            for worker in view.workers:
                worker.ClearField("scores")
            view.round, view.unfinished = round_number, evaluation.unfinished
            view.metrics.update(evaluation.metrics)
            view.sums.extend(evaluation.sums)


def _list_needed_rounds(snapshot: Snapshot) -> list[int]:
    """The rounds whose scores or training step the views of a run show, however old they are."""
    described = [view.round for view in snapshot.rounds if f"{metrics.STEP}/batch" in view.train_metrics]
    best = [best.round for best in snapshot.best_rounds]
    return sorted({snapshot.model_round, snapshot.scored_round, *best, *described[-1:]})


def _merge_groups(
    views: Sequence[RoundView], find_group: Callable[[RoundView], Hashable], needed: Collection[int]
) -> list[RoundView]:
    groups: dict[Hashable, list[RoundView]] = {}
    for view in views:
        groups.setdefault(find_group(view), []).append(view)
    return [_merge_views(group, needed) if len(group) > 1 else group[0] for group in groups.values()]


def _merge_views(views: Sequence[RoundView], needed: Collection[int]) -> RoundView:
    shown = max(reversed(views), key=lambda view: (view.round in needed, bool(view.metrics), not view.unfinished))
    parts = [describe_rounds(view) for view in views]
    total = RoundView(
        round=shown.round,
        metrics=shown.metrics,
        train_metrics=shown.train_metrics,
        sums=shown.sums,
        model_sha256=shown.model_sha256,
        unfinished=shown.unfinished,
        workers=_merge_workers(views, shown),
        updates=sum(view.updates for view in views),
        wall_s=sum(view.wall_s for view in views if is_finished(view)),
        checkpointed=any(view.checkpointed for view in views),
        evaluated=any(map(is_finished, views)),
        started_unix_s=views[0].started_unix_s,
        started_seq=views[0].started_seq,
        merged=MergedRounds(
            first_round=min(part.first_round for part in parts),
            last_round=max(part.last_round for part in parts),
            rounds=sum(part.rounds for part in parts),
            finished_rounds=sum(part.finished_rounds for part in parts),
            wall_counts=map(sum, zip(*(part.wall_counts for part in parts), strict=True)),
        ),
    )
    for view in views:
        _add_costs(total.merged.costs, compute_round_costs(view))
    return total


def _merge_workers(views: Sequence[RoundView], shown: RoundView) -> list[WorkerRound]:
    totals: dict[str, WorkerRound] = {}
    reported: dict[str, dict[str, float]] = {}
    for view in views:
        for worker in view.workers:
            _add_worker(totals.setdefault(worker.name, WorkerRound(name=worker.name)), worker, view.round)
            _add_metrics(reported.setdefault(worker.name, {}), worker.metrics)
        for name, awaited in list_awaited(view).items():
            totals[name].merged.awaited_rounds += awaited.awaited_rounds
            add_seconds(totals[name].merged.awaited_seconds, awaited.awaited_seconds)
    for name, total in totals.items():
        total.metrics.update(reported[name])
    for worker in shown.workers:
        totals[worker.name].held_out = worker.held_out
        totals[worker.name].scores.update(worker.scores)
    return list(totals.values())


def _add_worker(total: WorkerRound, worker: WorkerRound, round_number: int) -> None:
    hides_examples = any(one.state == WORKER_STATE_DONE and not one.examples for one in (total, worker))
    total.examples = 0 if hides_examples else total.examples + worker.examples
    total.state = WORKER_STATE_DONE if total.state == WORKER_STATE_DONE else worker.state
    total.reason = worker.reason or total.reason
    total.bytes_up += worker.bytes_up
    total.bytes_down += worker.bytes_down
    if worker.HasField("seconds"):
        add_seconds(total.seconds, worker.seconds)
    total.merged.SetInParent()
    _add_costs(total.merged.costs, compute_worker_costs(worker))
    if worker.state == WORKER_STATE_DONE:
        total.merged.done_rounds += worker.merged.done_rounds or 1
        total.merged.last_done_round = worker.merged.last_done_round or round_number


def _add_metrics(totals: dict[str, float], reported: Mapping[str, float]) -> None:
    for name in reported:
        if math.isfinite(value := reported[name]):
            totals[name] = totals.get(name, 0.0) + value if name.partition("/")[0] in _ADDED_METRICS else value


def _add_costs(totals: MutableMapping[str, float], costs: Mapping[str, float | None]) -> None:
    for name, value in costs.items():
        if value is not None:
            totals[name] = totals.get(name, 0.0) + value
