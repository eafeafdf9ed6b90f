"""Warnings about workers and training steps that are missing from a run's model."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from neurofed import metrics
from neurofed.events.summary import is_over, one_line
from neurofed.options.data_faults import MAX_UNREADABLE_FRACTION
from neurofed.options.standing import is_standing
from neurofed.v1.monitor_pb2 import WORKER_STATE_DONE, RoundView, Snapshot

_LIVE_ROUNDS: Final = 50
"""While a run goes on, only so many rounds are looked at, because live views ask at each event."""
_MISSED_ROUNDS: Final = 3
"""A worker that has missed so many rounds in a row counts as missing."""
_NAMES_SHOWN: Final = 3


def find_lost_work(snapshot: Snapshot) -> dict[str, str]:
    """The text of each warning about lost work, by its kind; empty if it does not hold."""
    has_ended = is_over(snapshot.state) and not is_standing(snapshot.spec)
    rounds = [view for view in snapshot.rounds[0 if has_ended else -_LIVE_ROUNDS :] if view.updates]
    quarantined = {worker.name: worker.quarantined for worker in snapshot.workers if worker.quarantined}
    missing = {name: why for name, why in _find_missing(snapshot, rounds, has_ended).items() if name not in quarantined}
    return {
        "quarantine": _describe_workers("In quarantine, so the model no longer learns from their data", quarantined),
        "missing-workers": _describe_workers("The model lacks the updates of these workers", missing),
        "unreadable-data": _describe_unreadable(rounds),
        "skipped-steps": _describe_skipped_steps(rounds),
    }


def _find_missing(snapshot: Snapshot, rounds: Sequence[RoundView], has_ended: bool) -> dict[str, str]:
    """The reason for each worker that keeps failing, has never sent an update in a run that has ended, or is lost."""
    updated: dict[str, int] = {}
    missed, reasons, relays = Counter[str](), dict[str, str](), dict[str, float]()
    for view in rounds:
        for worker in view.workers:
            if worker.state == WORKER_STATE_DONE:
                updated[worker.name], missed[worker.name] = worker.merged.last_done_round or view.round, 0
                relays[worker.name] = worker.metrics.get(metrics.MISSING_WORKERS, 0)
            elif worker.reason:
                missed[worker.name] += 1
                reasons[worker.name] = worker.reason
    missing = {name: f"{count:.0f} of this relay's workers had none" for name, count in relays.items() if count > 0}
    for worker_view in snapshot.workers:
        name = worker_view.name
        if worker_view.drained or (name not in updated and name not in reasons):
            continue
        if name in updated:
            since = f"none since round {updated[name]}"
        elif has_ended:
            since = "none at all"
        else:
            since = "none"
        if missed[name] >= _MISSED_ROUNDS or (has_ended and name not in updated):
            missing[name] = f"{since}: {reasons[name]}"
        elif not worker_view.present and updated.get(name) != rounds[-1].round:
            missing[name] = f"{since}: it is not connected"
    return missing


def _describe_workers(problem: str, reasons: Mapping[str, str]) -> str:
    if not reasons:
        return ""
    shown = [f"{name} ({one_line(reasons[name], 220)})" for name in sorted(reasons)[:_NAMES_SHOWN]]
    more = len(reasons) - len(shown)
    return f"{problem}: {', '.join(shown)}{f' and {more} more' if more else ''}."


def _describe_unreadable(rounds: Sequence[RoundView]) -> str:
    """Only training finds damaged files, so the workers report them with their updates."""
    newest = {w.name: w.metrics for view in rounds for w in view.workers if w.state == WORKER_STATE_DONE}
    extents = {}
    for name, reported in newest.items():
        unreadable, trained, held_out = (
            reported.get(f"{metrics.OWN}/{part}", 0) for part in ("unreadable", "examples", "held-out")
        )
        if unreadable > MAX_UNREADABLE_FRACTION * (trained + held_out):
            extents[name] = f"at least {unreadable:.0f} of {trained + held_out:.0f}"
    if not extents:
        return ""
    found = _describe_workers("The model lacks examples that these workers cannot read", extents)
    return f"{found} Their logs name the files and the reasons."


def _describe_skipped_steps(rounds: Sequence[RoundView]) -> str:
    steps, skipped = 0.0, dict[str, float]()
    for worker in (worker for view in rounds for worker in view.workers if worker.state == WORKER_STATE_DONE):
        steps += worker.metrics.get(metrics.STEPS, 0)
        if (count := worker.metrics.get(metrics.SKIPPED_STEPS, 0)) > 0:
            skipped[worker.name] = skipped.get(worker.name, 0) + count
    if not skipped:
        return ""
    first_round = rounds[0].merged.first_round or rounds[0].round
    return (
        f"{sum(skipped.values()):.0f} of {steps:.0f} training steps since round {first_round} were skipped, most "
        f"by {max(sorted(skipped), key=skipped.__getitem__)}: their loss or gradients were not finite. Check the data "
        "for NaN, scale inputs and targets down, lower the learning rate, or set the precision to fp32."
    )
