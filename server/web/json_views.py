"""The data of the web page: the same figures as in the report, in parts that can be sent separately."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from neuro_engine.nesting import parse_json
from neurofed import metrics
from neurofed.events.preparation import compute_fraction, describe_features, describe_preparation
from neurofed.events.summary import WORKER_SYMBOLS, find_worker_states, samples_per_s, steps_per_s, worker_condition
from neurofed.events.transfers import compute_transferred_fraction, describe_transfer
from neurofed.options.data_faults import find_data_faults
from neurofed.report.data import (
    JsonObject,
    find_final_round,
    headline,
    report_data,
    round_data,
    sum_metric_parts,
    summarize_rounds,
)
from neurofed.report.decision import NOT_DEPLOYED
from neurofed.report.gain import summarize_gain
from neurofed.report.in_use import list_board_models
from neurofed.report.links import summarize_links
from neurofed.report.own_data import summarize_private_data
from neurofed.report.privacy import summarize_guarantee
from neurofed.report.quality import assess_model, find_warnings
from neurofed.report.step import draw_step, find_step_round
from neurofed.report.summary import summarize_run
from neurofed.scoring.unknown_answers import has_many_unknown
from neurofed.system.commands import adapt_commands
from neurofed.v1.fleet_pb2 import BoardActivity
from neurofed.v1.monitor_pb2 import Event, RoundView, Snapshot, WorkerEntry, WorkerState
from server.models.deployments import read_round_in_use

_MAX_NOTES: Final = 50
_BREAKDOWNS: Final = {
    "energy_by_part": metrics.ENERGY_J,
    "dram_by_class": metrics.DRAM_BYTES,
    "cycles_by_engine": metrics.CYCLES,
    "ops_dense": metrics.OPS_DENSE,
    "ops_executed": metrics.OPS_EXECUTED,
}
"""Figures of a round with parts, such as `{"fp/mac": 1.5e-6}`, summed over its workers."""
_FIELDS_SENT_APART: Final = ("rounds", "samples", "undone", "confusion")
_OMITTED_KEYS: Final = frozenset(
    {"rounds", "final", "step", "fleet", "events", "spec", "provenance", "cycles_rule", "emulated_rule"}
)
"""Keys of a report that are not part of a run's view."""
_BULK_FIELDS: Final = frozenset({"sums", "confusion"})
"""Lists that are not part of an event's view."""


def _is_overridden(kind: str, snapshot: Snapshot, out: Path | None) -> bool:
    """An operator may have deployed a refused model, which the run's log does not say."""
    return kind == NOT_DEPLOYED and out is not None and read_round_in_use(out, snapshot) != -1


def run_view(snapshot: Snapshot, rounds: Mapping[int, JsonObject], out: Path | None = None) -> JsonObject:
    """The data of a run in the folder `out`, with its figures over the given rounds, but without rounds and workers."""
    # Only the fields that are set: an empty message would count as present
    fields = {field.name: value for field, value in snapshot.ListFields() if field.name not in _FIELDS_SENT_APART}
    identity = report_data(Snapshot(**fields))
    for name in _OMITTED_KEYS:
        identity.pop(name, None)
    identity["workers_wanted"] = identity.pop("workers")
    quality = assess_model(snapshot)
    view: JsonObject = {
        **identity,
        "figures": summarize_rounds(
            identity["initial"],
            [rounds[round_number] for round_number in sorted(rounds)],
            find_final_round(snapshot),
            snapshot.frozen_bytes_down,
        ),
        "gain": summarize_gain(snapshot),
        "links": summarize_links(snapshot),
        "headline": headline(snapshot),
        "reason": adapt_commands(snapshot.reason),
        "fault": adapt_commands(snapshot.fault),
        "preparation": describe_preparation(snapshot),
        "warnings": [
            warning._asdict() for warning in find_warnings(snapshot) if not _is_overridden(warning.kind, snapshot, out)
        ],
        "quality": quality.to_json(by_class=False) if quality else None,
        "data": summarize_private_data(snapshot),
        "guarantee": summarize_guarantee(snapshot),
        "notes": list(snapshot.notes[-_MAX_NOTES:]),
        "step_round": find_step_round(snapshot),
        "samples_round": snapshot.samples.round,
        "samples": [{"file": sample.file, "caption": sample.caption} for sample in snapshot.samples.samples],
    }
    return {**view, "summary": summarize_run(snapshot, view, view["figures"], out)}


def classes_view(snapshot: Snapshot) -> JsonObject:
    """The scores by class of the current model, and the cells of its confusion matrix that are not zero."""
    quality = assess_model(snapshot)
    confusion = quality.scores.confusion if quality and quality.scores else None
    return {
        "round": quality.round_number if quality else None,
        "by_class": [row._asdict() for row in confusion.by_class] if confusion else [],
        "cells": [[*cell, count] for cell, count in sorted(confusion.cells.items())] if confusion else [],
    }


@lru_cache(maxsize=8)
def draw_step_view(step_json: str) -> JsonObject:
    """The pictures of a report's `step`, which is given as JSON. All viewers ask for the same ones."""
    about, pictures, bottleneck = draw_step(parse_json(step_json))
    views = [
        {**picture._asdict(), "drawings": {screen: drawing.to_svg() for screen, drawing in picture.drawings.items()}}
        for picture in pictures
    ]
    return {"bottleneck": bottleneck, "about": about, "pictures": views}


def workers_view(snapshot: Snapshot) -> dict[str, JsonObject]:
    """The workers of the run, by name."""
    speeds, states = samples_per_s(snapshot), find_worker_states(snapshot)
    return {
        worker.name: {
            "state": states[worker.name],
            "symbol": WORKER_SYMBOLS.get(states[worker.name], ""),
            "chip": worker.chip,
            "cores": worker.cores,
            "version": worker.version,
            "present": worker.present,
            "refused": worker.refused,
            "quarantined": worker.quarantined,
            "drained": worker.drained,
            "lacks_data": worker.lacks_data,
            "samples_per_s": speeds.get(worker.name),
            "features": (
                {"done": compute_fraction(worker.features), "text": describe_features(worker.features)}
                if worker.HasField("features")
                else None
            ),
            "transfer": (
                {"done": compute_transferred_fraction(worker.transfer), "text": describe_transfer(worker.transfer)}
                if worker.HasField("transfer")
                else None
            ),
        }
        for worker in snapshot.workers
    }


def round_view(view: RoundView) -> JsonObject:
    """The figures of a round, as in the report. Figures with parts are summed over the workers."""
    data = round_data(view)
    for part, shown in zip(view.workers, data["workers"], strict=True):
        reported: dict[str, float] = shown.pop("metrics")
        shown["train_s"] = reported.get(metrics.TRAIN_S)
        shown["steps_per_s"] = steps_per_s(part)
        shown["core_busy"] = [value for _, value in sorted(metrics.parts(reported, metrics.CORE_BUSY).items())]
    parts = {name: sum_metric_parts((part.metrics for part in view.workers), key) for name, key in _BREAKDOWNS.items()}
    return {**data, **parts, "checkpointed": view.checkpointed}


def find_changed_rounds(
    snapshot: Snapshot, events: Iterable[Event], shown: Mapping[int, JsonObject]
) -> list[RoundView]:
    """The rounds of a snapshot that can differ from those `shown` before these events, which it already contains."""
    round_numbers = {snapshot.rounds[-1].round} if snapshot.rounds else set()
    for event in events:
        kind = str(event.WhichOneof("payload"))
        round_numbers.add(getattr(getattr(event, kind, None), "round", 0))
    return [
        view for view in snapshot.rounds if view.round in round_numbers or _is_outdated(shown.get(view.round), view)
    ]


def _is_outdated(shown: JsonObject | None, view: RoundView) -> bool:
    """A restart can mark a round as saved, and merging changes rounds. No event names those."""
    if shown is None:
        return True
    merged_rounds = shown["merged"]["rounds"] if "merged" in shown else 0
    return (shown["checkpointed"], merged_rounds) != (view.checkpointed, view.merged.rounds)


def event_view(event: Event) -> JsonObject:
    """An event without its metrics, which are in the figures of the round."""
    kind = str(event.WhichOneof("payload") or "")
    payload: Message | None = getattr(event, kind, None)
    fields: dict[str, Any] = MessageToDict(payload, preserving_proto_field_name=True) if payload else {}
    plain = {name: value for name, value in fields.items() if not isinstance(value, dict) and name not in _BULK_FIELDS}
    if kind == "transfer_progress":
        plain |= fields.get("transfer", {})
    return {**plain, "seq": event.seq, "time_unix_s": event.time_unix_s, "kind": kind}


def board_view(entry: WorkerEntry) -> JsonObject:
    """A worker's process and board, from its last heartbeat."""
    return {
        "name": entry.name,
        "condition": worker_condition(entry),
        "symbol": WORKER_SYMBOLS.get(worker_condition(entry), ""),
        "quarantined": entry.quarantined,
        "refusal": entry.refusal,
        "chip": entry.chip,
        "version": entry.version,
        "device": entry.device,
        "address": entry.address,
        "last_error": entry.last_error,
        "last_error_age_s": round(entry.last_error_age_s, 1) if entry.last_error else None,
        "connected": entry.state != WorkerState.WORKER_STATE_LOST,
        "heartbeat_age_s": round(entry.heartbeat_age_s, 1),
        "cpu_s": round(entry.cpu_s, 1) if entry.cpu_s else None,
        "rss_bytes": entry.rss_bytes or None,
        "temperature_c": entry.temperature_c if entry.HasField("temperature_c") else None,
        "disk_free_bytes": entry.storage.free_bytes if entry.storage.size_bytes else None,
        "disk_size_bytes": entry.storage.size_bytes or None,
        "rested_s": round(entry.rested_s, 1),
        "data": {offer.name: offer.examples for offer in entry.data},
        "data_kinds": {offer.name: offer.kind for offer in entry.data},
        "deleted": {offer.name: offer.deleted for offer in entry.data},
        "data_faults": [fault._asdict() for fault in find_data_faults(entry)],
        "serves": entry.serves,
        "serving_problem": entry.serving_problem,
        "frames_problem": entry.frames_problem,
        "model_problem": entry.model_problem,
        "models": list_board_models(entry),
        "many_unknown": has_many_unknown(entry.activity.unknown, entry.activity.answers),
        "activity": _activity_view(entry.activity) if entry.HasField("activity") else None,
    }


def _activity_view(activity: BoardActivity) -> JsonObject:
    """A board's recent answers. A figure that it does not report is None.

    The keys `last_*` describe its last prediction. `unknown_share` and `failed_share` are fractions of `answers`.
    `waiting_frames` wait for a label. `page_url` has only the scheme, host and port of the board's page.
    """
    answers = activity.answers
    return {
        "withheld": activity.withheld,
        "page_url": activity.page_url or None,
        "answers": None if activity.withheld else answers,
        "failed_share": activity.failed / answers if answers else None,
        "unknown_share": activity.unknown / answers if answers and activity.HasField("unknown") else None,
        "last_age_s": round(activity.last_age_s, 1) if activity.HasField("last_age_s") else None,
        "last_class": activity.last_class or None,
        "last_unknown": activity.last_unknown if activity.last_class else None,
        "waiting_frames": activity.waiting_frames if activity.HasField("waiting_frames") else None,
    }
