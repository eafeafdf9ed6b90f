"""An event as one line of text. Control characters in names and reasons from the network are removed."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from neurofed import metrics, units
from neurofed.events.preparation import describe_download
from neurofed.events.summary import one_line, run_state_name
from neurofed.events.transfers import describe_transfer
from neurofed.events.upgrades import describe_changed_examples, describe_upgrade
from neurofed.options.standing import format_wait_condition
from neurofed.report.decision import state_decision
from neurofed.scoring.best import DECIBEL_SCORES, format_score, get_score_title
from neurofed.v1.monitor_pb2 import Event


def format_event(event: Event) -> str:
    """Describe an event, with its local time.

    Args:
        event: any event.

    Returns:
        One printable line; empty if this version does not know the kind of event.
    """
    kind = event.WhichOneof("payload")
    if kind is None:
        return ""
    formatter = _EVENT_FORMATTERS.get(kind, lambda payload: _format_other_event(kind, payload))
    clock = time.strftime("%H:%M:%S", time.localtime(min(max(event.time_unix_s, 0.0), 4e9)))
    return one_line(f"{clock} {formatter(getattr(event, kind))}")


def _format_other_event(kind: str, payload: Any) -> str:
    """Any other event: its kind, its worker or run, and its reason."""
    worker = getattr(payload, "worker", "") or getattr(payload, "name", "")
    return _append_reason(f"{kind.replace('_', ' ')} {worker}".rstrip(), getattr(payload, "reason", ""))


def _append_reason(text: str, reason: str) -> str:
    return f"{text}: {reason}" if reason else text


def _format_scores(scores: Mapping[str, float]) -> str:
    names = (name for name in (metrics.ACCURACY, metrics.CIDER, *DECIBEL_SCORES) if name in scores)
    shown = [f"{get_score_title(name)} {format_score(name, scores[name])}" for name in names]
    return ", ".join([*shown, *([f"loss {units.number(scores[metrics.LOSS])}"] if metrics.LOSS in scores else [])])


_EVENT_FORMATTERS: Final[Mapping[str, Callable[[Any], str]]] = {
    "run_submitted": lambda e: f"{e.run_id} submitted",
    "workers_awaited": lambda e: f"waiting for workers: {len(e.joined)} of {e.wanted}",
    "run_started": lambda e: f"starting at round {e.first_round} with {len(e.workers)} workers",
    "worker_joined": lambda e: (
        f"{e.name} {'rejoined' if e.rejoined else 'joined'}{' without the data of the run' if e.lacks_data else ''}"
    ),
    "worker_lost": lambda e: _append_reason(f"{e.name} lost", e.reason),
    "round_started": lambda e: f"round {e.round} started with {len(e.workers)} workers",
    "task_sent": lambda e: f"round {e.round}: {e.kind} sent to {e.worker}, {units.data(e.bytes_down)}",
    "task_progress": lambda e: (
        f"round {e.round}: {e.worker} " + (f"at step {e.step} of {e.steps}" if e.steps else "prepares features")
    ),
    "transfer_progress": lambda e: (
        f"round {e.round}: {e.worker} " + (describe_transfer(e.transfer) if e.transfer.size_bytes else "has its task")
    ),
    "result_received": lambda e: f"round {e.round}: update of {e.worker}, {units.data(e.bytes_up)}",
    "result_rejected": lambda e: _append_reason(f"round {e.round}: update of {e.worker} rejected", e.reason),
    "task_failed": lambda e: _append_reason(f"round {e.round}: {e.worker} failed", e.reason),
    "task_withdrawn": lambda e: _append_reason(f"round {e.round}: task of {e.worker} cancelled", e.reason),
    "workers_refused": lambda e: "; ".join(f"{one.name} {one.reason}" for one in e.workers) or "no worker is refused",
    "worker_drained": lambda e: _append_reason(f"{e.name} leaves", e.reason),
    "scores_received": lambda e: _append_reason(
        f"round {e.round}: {e.purpose} scores of {e.worker}", _format_scores(e.metrics)
    ),
    "data_agreed": lambda e: f"data {e.name} of {len(e.offers)} workers, {len(e.classes)} classes",
    "frozen_file_requested": lambda e: (
        f"downloading {describe_download(e)}" if e.download else f"downloading or converting the {e.setting}"
    ),
    "frozen_file_pinned": lambda e: f"{e.setting} is {e.value}, {units.data(e.size_bytes)}",
    "frozen_file_sent": lambda e: f"{e.worker} has {units.data(e.offset)} of {units.data(e.size_bytes)} frozen weights",
    "run_noted": lambda e: str(e.text),
    "predictions_counted": lambda e: f"round {e.round}: {e.examples} predictions counted",
    "samples_published": lambda e: f"round {e.round}: {len(e.samples)} samples published",
    "worker_quarantined": lambda e: _append_reason(f"{e.name} in quarantine", e.reason),
    "round_aggregated": lambda e: f"round {e.round} aggregated from {e.updates} updates",
    "model_evaluated": lambda e: _append_reason(f"round {e.round} evaluated", _format_scores(e.metrics)),
    "checkpoint_written": lambda e: f"round {e.round} saved",
    "checkpoint_skipped": lambda e: _append_reason(f"{e.file} is damaged and was skipped", e.reason),
    "pause_requested": lambda e: "will pause at the end of the round",
    "run_paused": lambda e: "; ".join(
        filter(None, (e.fault, f"waits {wait}" if (wait := format_wait_condition(e)) else "paused"))
    ),
    "burst_started": lambda e: f"a training cycle begins with round {e.round}",
    "model_chosen": lambda e: (
        f"the run {'keeps' if e.automatic else 'goes back to'} the model of round {e.model_round}"
    ),
    "hand_over_planned": lambda e: "no training rounds follow" if e.skips_rounds else "later rounds must beat round 0",
    "run_planned": lambda e: f"planned: {e.rounds} rounds, start: {e.start}",
    "sums_finished": lambda e: (
        f"round {e.round}: " + ("no head refit" if e.obstacle else f"head refit with {e.contributors} workers")
    ),
    "refit_cost_received": lambda e: f"round {e.round}: {e.worker} reported the cost of its head refit",
    "models_compared": lambda e: f"round {e.round} compared with its start: {e.verdict}",
    "replacement_checked": state_decision,
    "baselines_planned": lambda e: f"training {len(e.steps)} baselines",
    "baseline_evaluated": lambda e: _append_reason(f"baseline {e.name}, round {e.round}", _format_scores(e.metrics)),
    "run_upgraded": describe_upgrade,
    "examples_changed": lambda e: describe_changed_examples(e.first_round),
    "run_resumed": lambda e: f"resumed with --min-workers {e.min_workers}" if e.min_workers else "resumed",
    "run_finished": lambda e: _append_reason(run_state_name(e.state), e.reason),
}
