"""What a run does before it can train, in the words of all views: backbone, features and the round of sums."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from neurofed import units
from neurofed.events.summary import MAX_MESSAGE_CHARS, one_line
from neurofed.events.transfers import describe_transfer
from neurofed.options.standing import MIN_NEW_EXAMPLES, is_standing
from neurofed.v1.monitor_pb2 import FeatureView, FrozenFileRequested, Snapshot, SumsFinished

RANDOM_START: Final = "starts from random weights, without a round of sums: "
_MAX_NAMES: Final = 4
_NAME_CHARS: Final = 24


def describe_preparation(snapshot: Snapshot) -> str:
    """The preparation or the long transfer that the run waits for, as one line; empty if there is none."""
    if snapshot.preparing_file:
        purpose = snapshot.preparing_file.replace("_", " ")
        if snapshot.preparing_download:
            return f"the aggregator downloads {snapshot.preparing_download}, and converts it to the {purpose}"
        return f"the aggregator downloads or converts the {purpose}"
    workers = [worker for worker in snapshot.workers if worker.HasField("features")]
    if workers:
        slowest = max(workers, key=lambda one: (estimate_left_s(one.features) or 0, -compute_fraction(one.features)))
        activity = describe_features(slowest.features)
    elif workers := [worker for worker in snapshot.workers if worker.HasField("transfer")]:
        slowest = max(workers, key=lambda one: one.transfer.size_bytes - one.transfer.done_bytes)
        activity = describe_transfer(slowest.transfer)
    else:
        return ""
    others = f" (the slowest of {len(workers)} workers)" if len(workers) > 1 else ""
    return f"{one_line(slowest.name, _NAME_CHARS)} {activity}{others}"


def describe_download(event: FrozenFileRequested) -> str:
    """The name and the size of the file whose download an event announces; empty if there is none."""
    return one_line(event.download) + (f" ({units.data(event.size_bytes)})" if event.size_bytes else "")


def describe_features(features: FeatureView) -> str:
    """A worker's progress, such as `prepares features: 40 %, about 3 min 20 s left`."""
    share = f": {100 * compute_fraction(features):.0f} %" if features.total else ""
    left_s = estimate_left_s(features)
    return f"prepares features{share}" + (f", about {units.duration(max(1, round(left_s)))} left" if left_s else "")


def compute_fraction(features: FeatureView) -> float:
    """The fraction of a worker's examples that have features; 0 if it is not known."""
    return features.done / features.total if features.total else 0.0


def estimate_left_s(features: FeatureView) -> float | None:
    """The time that a worker still needs at its pace so far; None before its position has changed."""
    elapsed_s, examples = features.moved_unix_s - features.began_unix_s, features.done - features.began_done
    return (features.total - features.done) * elapsed_s / examples if elapsed_s > 0 and examples > 0 else None


def describe_sums(sums: SumsFinished) -> str:
    """The outcome of a round of sums, as a note."""
    if sums.obstacle and not sums.round:
        return RANDOM_START + sums.obstacle
    if sums.obstacle and sums.only_head:
        return f"round {sums.round}: no head refit, so the last layer stays as it was trained: {sums.obstacle}"
    if sums.obstacle:
        return (
            f"round {sums.round}: no head refit, so the head and the detector of unknown inputs are not updated: "
            f"{sums.obstacle}"
        )
    if sums.only_head:
        text = (
            f"round {sums.round}: the totals of {sums.contributors} workers' feature statistics have refitted the "
            "last layer"
        )
    elif sums.round:
        text = (
            f"round {sums.round}: the totals of {sums.contributors} workers' feature statistics have refitted the "
            "head and the detector of unknown inputs"
        )
    else:
        text = f"round 0: the totals of {sums.contributors} workers' feature statistics have set the initial model"
    if sums.absent:
        text += f"; they lack {join_names(sums.absent)}"
    if sums.lost_classes:
        text += f"; {_describe_lost_classes(sums)}"
    return text


def _describe_lost_classes(sums: SumsFinished) -> str:
    classes = one_line(", ".join(sums.lost_classes), MAX_MESSAGE_CHARS)
    return f"the removal of {join_names(sums.removed)} has given up the classes {classes}"


def join_names(names: Sequence[str], most: int = _MAX_NAMES) -> str:
    """The first few names of workers, for a note."""
    text = ", ".join(names[:most])
    if len(names) > most:
        text += ", ..."
    return text


def find_sums_warnings(snapshot: Snapshot) -> dict[str, str]:
    """The warnings about sums that were left out, lack workers, or lack changes, by their kind."""
    warnings = _warn_of_missing_sums(snapshot)
    if snapshot.sums.lost_classes:
        warnings["lost-classes"] = f"The model may never predict some classes: {_describe_lost_classes(snapshot.sums)}."
    if is_standing(snapshot.spec) and (pending := _describe_pending(snapshot.renewal)):
        warnings["pending-sums"] = pending
    return warnings


def _describe_pending(renewal: SumsFinished) -> str:
    if renewal.obstacle and not renewal.unchanged:
        obstacle = one_line(renewal.obstacle)
        return (
            f"Changes to workers and files are pending, because the last training cycle had no head refit: {obstacle}."
        )
    if not renewal.waiting:
        return ""
    return (
        f"Changes on {renewal.waiting} of the workers are pending. A worker waits for {MIN_NEW_EXAMPLES} changes, so "
        "that its feature statistics reveal no single example. The board's page counts the changes. Label more "
        "examples, or start the worker with --trust-aggregator."
    )


def _warn_of_missing_sums(snapshot: Snapshot) -> dict[str, str]:
    sums = snapshot.sums
    if sums.obstacle:
        return {
            "random-start": "The run started from random weights, without a head refit: "
            f"{one_line(sums.obstacle)}. So it needs more rounds, and its model marks nothing as unknown. "
            "To avoid this, remove the cause and start a new run."
        }
    if absent := join_names(snapshot.renewal.absent if snapshot.renewal.unchanged else sums.absent):
        if sums.only_head:
            return {
                "partial-sums": f"The head refit lacks {absent}, so the last layer fits only the other workers' "
                "examples."
            }
        return {
            "partial-sums": f"The head refit lacks {absent}. So the model may mark their examples as unknown. Start a "
            "new run when all workers are ready. A continual run adds these workers in the next "
            "training cycle that they take part in. With --privacy, it does so only if they have "
            "--trust-aggregator."
        }
    return {}
