"""Decides which alerts are active. The page shows them, and Prometheus reads them as the series `neurofed_alert`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from neurofed import units
from neurofed.events.summary import is_over, one_line
from neurofed.options.standing import is_standing
from neurofed.report.data import JsonObject
from neurofed.report.decision import describe_refused_model
from neurofed.revision import commit, version
from neurofed.security.expiry import CertificateExpiry
from neurofed.storage.disk import DiskSpace, find_mount_point, measure_disk
from neurofed.transport.peer_version import format_version
from neurofed.v1.control_pb2 import RunState
from neurofed.v1.monitor_pb2 import Snapshot
from server.runs.health import MissedRounds, StandingRunHealth, count_missed_rounds

_LOST_S: Final = 15.0
_AWAY_S: Final = 600.0
"""Time for the maintenance of a board that has stopped in an orderly way."""
_JOIN_S: Final = 10.0
"""A new run lacks all workers, also the connected ones, until it has been prepared."""
_SILENT_S: Final = 300.0
_HOT_C: Final = 80.0
_MIN_FREE_FRACTION: Final = 0.05
_MISSED_ROUNDS: Final = 2
_REPORTED_PROBLEMS: Final = {
    "NeuroFedWorkerCannotPredict": "serving_problem",
    "NeuroFedWorkerCannotSaveFrames": "frames_problem",
    "NeuroFedWorkerLacksModel": "model_problem",
}


class ActiveAlert(NamedTuple):
    """An alert of `alerts.yml` that applies. Its texts use `labels` and `value`. Only the page shows `detail`."""

    alert: str
    labels: Mapping[str, str]
    detail: str = ""
    value: float = 1.0


def evaluate_rules(
    boards: Sequence[JsonObject],
    run: Snapshot | None,
    folder: Path,
    standing: Sequence[StandingRunHealth],
    *,
    settled: bool,
    expiries: Sequence[CertificateExpiry],
    silent_s: float,
) -> Iterator[ActiveAlert]:
    """The active alerts, one for each worker, class or certificate that they concern.

    Args:
        boards: the workers, see `board_view`.
        run: the active run, or else the newest; None if there is none.
        folder: folder that holds the runs.
        standing: the standing runs.
        settled: False just after the start of the aggregator, while the workers are on their way back.
        expiries: when the certificates expire.
        silent_s: the time since the last event of `run`.
    """
    expected = [board for board in list_members(boards) if board["condition"] != "left"]
    connected = [board for board in expected if board["connected"]]
    settled = settled or len(connected) == len(expected)
    if run:
        yield from _check_run(run, silent_s)
    for board in expected:
        if board["refusal"]:
            labels = {"worker": board["name"], "version": format_version(board["version"])}
            yield ActiveAlert("NeuroFedWorkerRefused", labels, f"{board['name']} {board['refusal']}")
    yield from _check_participation(expected if settled else connected, run, standing)
    for board in connected:  # the last heartbeat of any other board is out of date
        yield from _check_heartbeat(board)
    yield from _check_disk(folder)
    for expiry in expiries:
        if expiry.is_near:
            yield ActiveAlert("NeuroFedCertificateExpiring", {"certificate": f"{expiry} ({expiry.expires:%F})"})
    for health in standing:
        yield from _check_standing_run(health, settled=settled)


def list_members(boards: Sequence[JsonObject]) -> list[JsonObject]:
    """All boards but those whose certificate an operator has revoked."""
    return [board for board in boards if board["condition"] != "removed"]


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


def _check_disk(folder: Path) -> Iterator[ActiveAlert]:
    space = measure_disk(folder)
    if not space.has_room():
        problem = "read-only" if space.is_read_only else "full"
        labels = {"disk": str(find_mount_point(folder)), "problem": problem}
        yield ActiveAlert("NeuroFedDiskUnwritable", labels, f"The runs are in {folder.absolute()}")
    elif _is_full(space):
        free = f"{units.data(space.free_bytes)} of {units.data(space.size_bytes)}"
        yield ActiveAlert("NeuroFedDiskFilling", {}, f"The disk at {find_mount_point(folder)} has {free} free")


def _check_run(run: Snapshot, silent_s: float) -> Iterator[ActiveAlert]:
    if run.state == RunState.RUN_STATE_RUNNING and silent_s > _SILENT_S:
        yield ActiveAlert("NeuroFedNoProgress", {}, value=silent_s)
    if run.state == RunState.RUN_STATE_FAILED:
        yield ActiveAlert("NeuroFedRunFailed", {"state": "failed"})
    if (missing := count_missing_workers(run)) and silent_s > _JOIN_S:
        yield ActiveAlert("NeuroFedRunWaits", {}, value=missing)


def _check_participation(
    boards: Sequence[JsonObject], run: Snapshot | None, standing: Sequence[StandingRunHealth]
) -> Iterator[ActiveAlert]:
    missed = find_missed_rounds(boards, run, standing)
    quarantined = list_quarantined(standing) | {board["name"] for board in boards if board["quarantined"]}
    for board in boards:
        name = board["name"]
        labels = {"worker": name}
        limit_s = _AWAY_S if board["condition"] == "away" else _LOST_S
        if not (board["connected"] or board["refusal"]) and board["heartbeat_age_s"] > limit_s:
            yield ActiveAlert("NeuroFedWorkerLost", labels)
        if name in quarantined:
            yield ActiveAlert("NeuroFedQuarantine", labels)
        if missed[name].rounds >= _MISSED_ROUNDS:
            yield ActiveAlert("NeuroFedWorkerMissesRounds", labels, one_line(f"{name}: {missed[name].reason}"))


def _check_heartbeat(board: JsonObject) -> Iterator[ActiveAlert]:
    name = board["name"]
    labels = {"worker": name}
    if board["condition"] == "resting" or (board["temperature_c"] or 0) > _HOT_C:
        yield ActiveAlert("NeuroFedWorkerHot", labels)
    if board["disk_size_bytes"] and _is_full(DiskSpace(board["disk_free_bytes"], board["disk_size_bytes"])):
        yield ActiveAlert("NeuroFedWorkerDiskFull", labels)
    if has_other_version(board):
        yield ActiveAlert("NeuroFedWorkerVersion", labels)
    for fault in board["data_faults"]:
        texts = {label: fault[label] for label in ("data", "problem", "remedy")}
        detail = f"{fault['extent']} on {name}" if fault["extent"] else ""
        yield ActiveAlert("NeuroFedWorkerLacksData", labels | texts, detail)
    if board["many_unknown"]:
        activity = board["activity"]
        detail = (
            f"{100 * activity['unknown_share']:.0f} % of the last {activity['answers']} answers of {name}, "
            "where 5 % are normal. The run's scores may not hold for what it sees now"
        )
        yield ActiveAlert("NeuroFedMostAnswersUnknown", labels, detail)
    for alert, key in _REPORTED_PROBLEMS.items():
        if board[key]:
            yield ActiveAlert(alert, labels, f"{name}: {board[key]}")


def _check_standing_run(health: StandingRunHealth, *, settled: bool) -> Iterator[ActiveAlert]:
    labels = {"run_id": health.snapshot.run_id}
    if health.obstacle and settled:
        yield ActiveAlert("NeuroFedStandingRunStalled", labels, health.obstacle)
    if refusal := describe_refused_model(health.snapshot):
        yield ActiveAlert("NeuroFedCycleRefused", labels, refusal)
    for worker in health.lost_folders:
        yield ActiveAlert("NeuroFedFolderLost", labels | {"worker": worker})
    for name in health.unused_classes:
        yield ActiveAlert("NeuroFedClassNotLearned", labels | {"class": name})


def _is_full(disk: DiskSpace) -> bool:
    return disk.free_bytes < _MIN_FREE_FRACTION * disk.size_bytes or not disk.has_room()
