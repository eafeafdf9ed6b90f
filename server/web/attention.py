"""What needs care in the fleet: the alerts of `load_alerts.yml` that the aggregator can judge by itself.

Prometheus reads the same file, so the page and the alerts have the same words.
"""

from __future__ import annotations

import functools
import json
import re
import shutil
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from neurofed import units
from neurofed.report.data import JsonObject
from neurofed.revision import commit, version
from neurofed.security.expiry import CertificateExpiry
from neurofed.v1.control_pb2 import RunState
from neurofed.v1.monitor_pb2 import Snapshot

ALERTS_FILE: Final = Path(__file__).with_name("alerts.yml")
_ALERT_PATTERN: Final = re.compile(
    r'- alert: (\w+)\n.*?severity: (\w+)}.*?summary: (".*?")\n +action: (".*?")\n', re.DOTALL
)
_PLACEHOLDER: Final = re.compile(r"{{.*?}}")
_MAX_NAMES: Final = 5
_LOST_S, _HOT_C, _SILENT_S, _MIN_FREE_FRACTION = 15.0, 80.0, 300.0, 0.05
"""The limits of the alerts."""
_AWAY_S: Final = 600.0
"""Time for the maintenance of a board that has left in an orderly way."""


class Alert(NamedTuple):
    """The texts of an alert. In `summary`, a place between double braces stands for a worker or a value."""

    severity: str
    summary: str
    action: str


@functools.cache
def load_alerts() -> dict[str, Alert]:
    """The alerts by name."""
    found = _ALERT_PATTERN.findall(ALERTS_FILE.read_text("utf-8"))
    return {name: Alert(severity, json.loads(summary), json.loads(action)) for name, severity, summary, action in found}


def find_alerts(
    boards: Sequence[JsonObject],
    run: Snapshot | None,
    folder: Path,
    *,
    settled: bool = True,
    expiries: Sequence[CertificateExpiry] = (),
) -> list[JsonObject]:
    """What needs care, the most urgent first.

    Args:
        boards: the workers, see `board_view`.
        run: the active run, or else the newest; None if there is none.
        folder: folder that holds the runs.
        settled: False just after the start of the aggregator, while the workers are on their way back.
        expiries: when the certificates expire.
    """
    if not settled:
        boards = [board for board in boards if board["connected"]]
    found = (
        [*_run_alerts(run), *_board_alerts(boards), *_disk_alerts(folder)]
        if run
        else [*_board_alerts(boards), *_disk_alerts(folder)]
    )
    found += _certificate_alerts(expiries)
    lines = [
        {
            "alert": name,
            "severity": alert.severity,
            "summary": _PLACEHOLDER.sub(subject, alert.summary),
            "action": alert.action,
        }
        for name, subject in found
        for alert in [load_alerts()[name]]
    ]
    return sorted(lines, key=lambda line: line["severity"] != "critical")


def has_other_version(board: JsonObject) -> bool:
    """Whether a worker runs another version than this aggregator. Of one commit, only some builds have its number."""
    theirs = str(board["version"])
    same = theirs == version() or ("+g" in theirs and theirs.partition("+g")[2] == commit())
    return bool(theirs) and not same


def count_missing_workers(run: Snapshot) -> int:
    """The number of workers that a waiting run lacks."""
    present = sum(worker.present for worker in run.workers)
    return max(0, run.spec.workers - present) if run.state == RunState.RUN_STATE_WAITING else 0


def _board_alerts(boards: Sequence[JsonObject]) -> Iterator[tuple[str, str]]:
    found = {
        "NeuroFedWorkerLost": [
            b
            for b in boards
            if not b["connected"] and b["heartbeat_age_s"] > (_AWAY_S if b["condition"] == "away" else _LOST_S)
        ],
        "NeuroFedQuarantine": [b for b in boards if b["condition"] == "quarantined"],
        "NeuroFedWorkerHot": [
            b for b in boards if b["connected"] and (b["condition"] == "resting" or (b["temperature_c"] or 0) > _HOT_C)
        ],
        "NeuroFedWorkerVersion": [b for b in boards if b["connected"] and has_other_version(b)],
    }
    for alert, concerned in found.items():
        if concerned:
            names = sorted((board["name"] for board in concerned), key=_natural_sort_key)
            more = len(names) - _MAX_NAMES
            yield alert, ", ".join(names[:_MAX_NAMES]) + (f" and {more} more" if more > 0 else "")


def _natural_sort_key(name: str) -> list[str]:
    """A key that sorts board-2 before board-10."""
    return [part.zfill(64) if part.isdecimal() else part for part in re.split(r"(\d+)", name)]


def _run_alerts(run: Snapshot) -> Iterator[tuple[str, str]]:
    silent_s = time.time() - run.updated_unix_s
    if run.state == RunState.RUN_STATE_RUNNING and silent_s > _SILENT_S:
        yield "NeuroFedNoProgress", units.duration(silent_s)
    if run.state == RunState.RUN_STATE_FAILED:
        yield "NeuroFedRunFailed", ""
    if missing := count_missing_workers(run):
        yield "NeuroFedRunWaits", str(missing)


def _certificate_alerts(expiries: Sequence[CertificateExpiry]) -> Iterator[tuple[str, str]]:
    if near := [f"{expiry} ({expiry.expires:%F})" for expiry in expiries if expiry.is_near]:
        more = f" and {len(near) - _MAX_NAMES} more" if len(near) > _MAX_NAMES else ""
        yield "NeuroFedCertificateExpiring", ", ".join(near[:_MAX_NAMES]) + more


def _disk_alerts(folder: Path) -> Iterator[tuple[str, str]]:
    disk = shutil.disk_usage(folder)
    if disk.free < _MIN_FREE_FRACTION * disk.total:
        yield "NeuroFedDiskFilling", ""
