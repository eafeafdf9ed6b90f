"""What needs care in the fleet: the alerts of `alerts.yml` that the aggregator can judge by itself.

Prometheus reads the same file, so the page and the alerts have the same words.
"""

from __future__ import annotations

import functools
import json
import re
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from neurofed import units
from neurofed.events.summary import is_over, one_line
from neurofed.options.standing import is_standing
from neurofed.report.data import JsonObject
from neurofed.revision import commit, version
from neurofed.security.expiry import CertificateExpiry
from neurofed.storage.disk import DiskSpace, measure_disk
from neurofed.v1.control_pb2 import RunState
from neurofed.v1.monitor_pb2 import Snapshot
from server.runs.health import MissedRounds, StandingRunHealth, count_missed_rounds

ALERTS_FILE: Final = Path(__file__).with_name("alerts.yml")
_ALERT_PATTERN: Final = re.compile(
    r'- alert: (\w+)\n.*?severity: (\w+)}.*?summary: (".*?")\n +action: (".*?")\n', re.DOTALL
)
_PLACEHOLDER: Final = re.compile(r"{{.*?}}")
_MAX_NAMES: Final = 5
_LOST_S, _HOT_C, _SILENT_S, _MIN_FREE_FRACTION, _MISSED_ROUNDS = 15.0, 80.0, 300.0, 0.05, 2
"""The limits of the alerts."""
_AWAY_S: Final = 600.0
"""Time for the maintenance of a board that has left in an orderly way."""
_JOIN_S: Final = 10.0
"""A new run lacks all workers, also the connected ones, until it has been prepared."""


class Alert(NamedTuple):
    """The texts of an alert. A place between double braces stands for a worker, a value or a remedy."""

    severity: str
    summary: str
    action: str


@functools.cache
def load_alerts() -> dict[str, Alert]:
    """The alerts by name."""
    found = _ALERT_PATTERN.findall(ALERTS_FILE.read_text("utf-8"))
    return {name: Alert(severity, json.loads(summary), json.loads(action)) for name, severity, summary, action in found}


class ActiveAlert(NamedTuple):
    """An alert that applies: its name, the values of its texts' places in their order, and a reason for the page."""

    alert: str
    values: Sequence[str] = ()
    detail: str = ""


def find_alerts(
    boards: Sequence[JsonObject],
    run: Snapshot | None,
    folder: Path,
    standing: Sequence[StandingRunHealth] = (),
    *,
    settled: bool = True,
    expiries: Sequence[CertificateExpiry] = (),
) -> list[JsonObject]:
    """What needs care, the most urgent first.

    Args:
        boards: the workers, see `board_view`.
        run: the active run, or else the newest; None if there is none.
        folder: folder that holds the runs.
        standing: the standing runs.
        settled: False just after the start of the aggregator, while the workers are on their way back.
        expiries: when the certificates expire.
    """
    boards = list_members(boards)
    absent = [board for board in boards if not board["connected"]]
    if not settled:
        boards = [board for board in boards if board["connected"]]
    simple = [
        *(_run_alerts(run) if run else ()),
        *_board_alerts(boards, list_quarantined(standing)),
        *_disk_alerts(folder),
        *_certificate_alerts(expiries),
    ]
    found = [
        *(ActiveAlert(name, [subject]) for name, subject in simple),
        *_data_alerts(boards),
        *_unknown_alerts(boards),
        *_prediction_alerts(boards),
        *_missed_round_alerts(find_missed_rounds(boards, run, standing)),
        *(finding for health in standing for finding in _standing_alerts(health, settled=settled or not absent)),
    ]
    return sorted(map(_describe_finding, found), key=lambda line: line["severity"] != "critical")


def list_members(boards: Sequence[JsonObject]) -> list[JsonObject]:
    """The boards that can raise an alert: all but those whose certificate an operator has revoked."""
    return [board for board in boards if board["condition"] != "removed"]


def _describe_finding(finding: ActiveAlert) -> JsonObject:
    alert, values = load_alerts()[finding.alert], iter(finding.values)
    summary, action = (_PLACEHOLDER.sub(lambda _: next(values), text) for text in (alert.summary, alert.action))
    return {"alert": finding.alert, **alert._asdict(), "summary": summary, "action": action, "detail": finding.detail}


def find_missed_rounds(
    boards: Sequence[JsonObject], run: Snapshot | None, standing: Sequence[StandingRunHealth]
) -> dict[str, MissedRounds]:
    """The rounds that each board has missed in a row, in the active run or a standing one, unless it has ended."""
    active = [run] if run and not is_over(run.state) else []
    missed = count_missed_rounds([*active, *(health.snapshot for health in standing)])
    return {board["name"]: missed.get(board["name"], MissedRounds(0, "")) for board in boards}


def list_quarantined(standing: Sequence[StandingRunHealth]) -> set[str]:
    """The workers that a standing run has in quarantine. The fleet knows only those of the last run that trained."""
    return {worker.name for health in standing for worker in health.snapshot.workers if worker.quarantined}


def has_other_version(board: JsonObject) -> bool:
    """Whether a worker runs another version than this aggregator. Of one commit, only some builds have its number."""
    theirs = str(board["version"])
    same = theirs == version() or ("+g" in theirs and theirs.partition("+g")[2] == commit())
    return bool(theirs) and not same


def cannot_predict(board: JsonObject) -> bool:
    """Whether a connected worker reports that its predictions fail."""
    return bool(board["connected"] and board["serving_problem"])


def count_missing_workers(run: Snapshot) -> int:
    """The number of workers that a waiting run lacks. A standing run that has begun trains without them."""
    if run.preparing_file or (is_standing(run.spec) and run.model_since_unix_s):
        return 0
    present = sum(worker.present for worker in run.workers)
    return max(0, run.spec.workers - present) if run.state == RunState.RUN_STATE_WAITING else 0


def _board_alerts(boards: Sequence[JsonObject], quarantined: Collection[str]) -> Iterator[tuple[str, str]]:
    found = {
        "NeuroFedWorkerLost": [
            b
            for b in boards
            if not b["connected"] and b["heartbeat_age_s"] > (_AWAY_S if b["condition"] == "away" else _LOST_S)
        ],
        "NeuroFedQuarantine": [b for b in boards if b["condition"] == "quarantined" or b["name"] in quarantined],
        "NeuroFedWorkerHot": [
            b for b in boards if b["connected"] and (b["condition"] == "resting" or (b["temperature_c"] or 0) > _HOT_C)
        ],
        "NeuroFedWorkerDiskFull": [
            b
            for b in boards
            if b["disk_size_bytes"] and _is_full(DiskSpace(b["disk_free_bytes"], b["disk_size_bytes"]))
        ],
        "NeuroFedWorkerVersion": [b for b in boards if b["connected"] and has_other_version(b)],
    }
    for alert, concerned in found.items():
        if concerned:
            yield alert, _join_names(board["name"] for board in concerned)


def _data_alerts(boards: Sequence[JsonObject]) -> Iterator[ActiveAlert]:
    alike: dict[tuple[str, str, str], list[JsonObject]] = {}
    for fault in (fault for board in boards for fault in board["data_faults"]):
        alike.setdefault((fault["data"], fault["problem"], fault["remedy"]), []).append(fault)
    for (data, problem, remedy), faults in alike.items():
        detail = next((f"{fault['extent']} on {fault['worker']}" for fault in faults if fault["extent"]), "")
        names = _join_names(fault["worker"] for fault in faults)
        yield ActiveAlert("NeuroFedWorkerLacksData", [data, problem, names, remedy], detail)


def _unknown_alerts(boards: Sequence[JsonObject]) -> Iterator[ActiveAlert]:
    if found := [board for board in boards if board["connected"] and board["many_unknown"]]:
        activity = found[0]["activity"]
        detail = (
            f"{100 * activity['unknown_share']:.0f} % of the last {activity['answers']} answers of {found[0]['name']}, "
            "where 5 % are normal. The run's scores may not hold for what it sees now"
        )
        yield ActiveAlert("NeuroFedMostAnswersUnknown", [_join_names(board["name"] for board in found)], detail)


def _prediction_alerts(boards: Sequence[JsonObject]) -> Iterator[ActiveAlert]:
    if failing := list(filter(cannot_predict, boards)):
        detail = f"{failing[0]['name']}: {failing[0]['serving_problem']}"
        yield ActiveAlert("NeuroFedWorkerCannotPredict", [_join_names(board["name"] for board in failing)], detail)


def _missed_round_alerts(missed: Mapping[str, MissedRounds]) -> Iterator[ActiveAlert]:
    if names := [name for name in missed if missed[name].rounds >= _MISSED_ROUNDS]:
        detail = one_line(f"{names[0]}: {missed[names[0]].reason}")
        yield ActiveAlert("NeuroFedWorkerMissesRounds", [_join_names(names)], detail)


def _standing_alerts(health: StandingRunHealth, *, settled: bool) -> Iterator[ActiveAlert]:
    run = health.snapshot
    if health.obstacle and settled:
        yield ActiveAlert("NeuroFedStandingRunStalled", [run.run_id], health.obstacle)
    if health.lost_folders:
        yield ActiveAlert("NeuroFedFolderLost", [run.run_id, _join_names(health.lost_folders)])
    if health.unused_classes:
        yield ActiveAlert("NeuroFedClassNotLearned", [run.run_id, _join_names(health.unused_classes)])


def _join_names(names: Iterable[str]) -> str:
    ordered = sorted(names, key=_natural_sort_key)
    more = len(ordered) - _MAX_NAMES
    return ", ".join(ordered[:_MAX_NAMES]) + (f" and {more} more" if more > 0 else "")


def _natural_sort_key(name: str) -> list[str]:
    """A key that sorts board-2 before board-10."""
    return [part.zfill(64) if part.isdecimal() else part for part in re.split(r"(\d+)", name)]


def _run_alerts(run: Snapshot) -> Iterator[tuple[str, str]]:
    silent_s = time.time() - run.updated_unix_s
    if run.state == RunState.RUN_STATE_RUNNING and silent_s > _SILENT_S:
        yield "NeuroFedNoProgress", units.duration(silent_s)
    if run.state == RunState.RUN_STATE_FAILED:
        yield "NeuroFedRunFailed", ""
    if (missing := count_missing_workers(run)) and silent_s > _JOIN_S:
        yield "NeuroFedRunWaits", str(missing)


def _certificate_alerts(expiries: Sequence[CertificateExpiry]) -> Iterator[tuple[str, str]]:
    if near := [f"{expiry} ({expiry.expires:%F})" for expiry in expiries if expiry.is_near]:
        more = f" and {len(near) - _MAX_NAMES} more" if len(near) > _MAX_NAMES else ""
        yield "NeuroFedCertificateExpiring", ", ".join(near[:_MAX_NAMES]) + more


def _disk_alerts(folder: Path) -> Iterator[tuple[str, str]]:
    if _is_full(measure_disk(folder)):
        yield "NeuroFedDiskFilling", ""


def _is_full(disk: DiskSpace) -> bool:
    return disk.free_bytes < _MIN_FREE_FRACTION * disk.size_bytes or not disk.has_room()
