"""Writes the course of a run to Flower's log, which `flwr run --stream` and `flwr log` show."""

from __future__ import annotations

import logging

from neuro_engine.nesting import parse_json
from neurofed.events.fold import fold
from neurofed.report.lines import SnapshotChanges, format_round
from neurofed.report.summary import list_summary_lines
from neurofed.storage.run_folder import REPORT_FILE
from neurofed.v1.monitor_pb2 import Event
from server.runs.run import Run

_LOG = logging.getLogger("flwr")


def log_progress(run: Run) -> None:
    """From now on, log the run's notes and each of its rounds."""
    snapshot, changes = run.snapshot, SnapshotChanges()

    def follow(event: Event) -> None:
        fold(snapshot, event)
        lines = changes.notes(snapshot)
        if event.HasField("workers_awaited"):
            lines.append(f"{len(event.workers_awaited.joined)} of {event.workers_awaited.wanted} nodes have joined")
        if event.WhichOneof("payload") in ("model_evaluated", "run_finished"):
            lines += changes.start(snapshot)
            lines += [format_round(snapshot, view) for view in changes.rounds(snapshot)]
        for line in lines:
            _LOG.info("%s", line)

    run.log.subscribe(follow)


def log_summary(run: Run) -> None:
    """Log the result of a run that has ended, and where its report is."""
    path = run.folder / REPORT_FILE
    if not path.is_file():  # the disk is full
        return
    summary = parse_json(path.read_bytes())["summary"]
    for line in list_summary_lines(summary):
        _LOG.info("%s", line)
    for warning in summary["warnings"]:
        _LOG.warning("%s", warning["text"])
    _LOG.info("report: %s", path.resolve())
